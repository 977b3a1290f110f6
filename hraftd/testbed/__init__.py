"""
Raft servers on a simulated clock, network and disks, with faults and checks.

Both :mod:`hraftd.simulator` and :mod:`hraftd.replicated.testing` run their clusters on
it. Read :mod:`~hraftd.testbed.clock` first, then :mod:`~hraftd.testbed.machines`,
:mod:`~hraftd.testbed.network` and :mod:`~hraftd.testbed.storage`.
:mod:`~hraftd.testbed.faults` breaks them, :mod:`~hraftd.testbed.checks` has the
properties that must hold, and :mod:`~hraftd.testbed.trace` writes a history as text.
"""
