"""
The checks that the simulator runs on servers and on their responses to clients.

:mod:`~hraftd.simulator.checks.monitor` sees each event and passes it to the
:mod:`~hraftd.simulator.checks.observer`, which checks Raft's invariants. The invariants
about disks and messages are in :mod:`~hraftd.simulator.checks.observed_disks`.
:mod:`~hraftd.simulator.checks.histories` compares the clients' requests with the log,
using a :mod:`~hraftd.simulator.checks.model` of the store and the check for
:mod:`~hraftd.simulator.checks.linearizability`.
"""
