"""
Real node processes under every kind of fault.

Each run (:mod:`tests.faults.run`) starts a cluster of installed ``hraftd`` processes
whose links (:mod:`tests.faults.wires`), disks (:mod:`tests.faults.disks`) and wall
clocks are controlled by the test. While faults come and go (:mod:`tests.faults.kinds`),
clients (:mod:`tests.faults.clients`) write, delete and read through all nodes, and
record the responses. Finally all faults are healed. The nodes must then converge, and
the history must be linearizable: every write that got a 200 is present, and no declined
write is. Clients of etcd's API (:mod:`tests.faults.etcd_clients`) have their own run
and checker (:mod:`tests.faults.etcd_model`).

A seed determines the faults, the nodes they hit, and the clients' requests. It does not
determine how the system schedules processes, so a run can be repeated but not replayed
exactly. Use :mod:`hraftd.simulator` for that.

``pytest tests/faults`` takes about four minutes. Its seeds come from
:mod:`tests.tools.seeds`, and ``HRAFTD_FAULTS_SECONDS`` sets how long each run injects
faults. For a longer test, run::

    python -m tests.faults --seconds 3600 --seed 7

Tests that cannot run on a machine are skipped, with a line that says what is missing.
Full disks need unshare and the right to mount in a private namespace, slow and hung
disks need a C compiler, and clocks need libfaketime.
"""
