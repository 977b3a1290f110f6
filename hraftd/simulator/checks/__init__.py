"""
The properties that the servers and their responses to clients must satisfy.

:mod:`~hraftd.simulator.checks.monitor` sees each event and passes it to the
:mod:`~hraftd.simulator.checks.observer`, which checks Raft's invariants. The invariants
about disks and messages are in :mod:`~hraftd.simulator.checks.observed_disks`.
:mod:`~hraftd.simulator.checks.histories` compares the clients' requests with the log.
"""
