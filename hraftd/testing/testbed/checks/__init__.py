"""
The checks that the simulator runs on servers and on their responses to clients.

:mod:`~hraftd.testing.testbed.checks.monitor` sees each event and passes it to the
:mod:`~hraftd.testing.testbed.checks.observer`, which checks Raft's invariants. The
invariants about disks and messages are in
:mod:`~hraftd.testing.testbed.checks.observed_disks`.
:mod:`~hraftd.testing.testbed.checks.histories` compares the clients' requests with the
log, using a :mod:`~hraftd.testing.testbed.checks.model` of the store and the check for
:mod:`~hraftd.testing.testbed.checks.linearizability`.

:mod:`~hraftd.testing.testbed.checks.liveness` checks progress while a minority is slow,
:mod:`~hraftd.testing.testbed.checks.vote_rules` checks promotions and demotions, and
:mod:`~hraftd.testing.testbed.checks.lease_rules` checks leases during leadership
transfers.
"""
