"""
Raft servers on a simulated clock, network and disks, with faults and checks.

Both :mod:`hraftd.simulator` and :mod:`hraftd.replicated.testing` run their clusters on
it. Read :mod:`~hraftd.testing.testbed.clock` first, then
:mod:`~hraftd.testing.testbed.machines`, :mod:`~hraftd.testing.testbed.network`,
:mod:`~hraftd.testing.testbed.peers` and :mod:`~hraftd.testing.testbed.storage`.
:mod:`~hraftd.testing.testbed.faults` breaks them, :mod:`~hraftd.testing.testbed.checks`
has the properties that must hold, and :mod:`~hraftd.testing.testbed.trace` writes a
history as text.

Servers, stores, snapshots and message encoding use the production code. The following
are simulated:

- **Clocks** run at between half and twice the normal speed. With ``--clock-drift 300``,
  they drift apart faster than a leader's read lease can tolerate, so ``lease`` reads
  are sometimes stale.
- **The network** blocks links in one direction or both, and delays, loses, duplicates
  and reorders messages. It also aims at the messages of a leadership transfer.
- **Disks** fail, fill up or slow down, and an arbitrary number of their pending writes
  survive a crash.
- **Servers** are killed, stopped and paused, even while the others elect another
  leader.
- **Operators** add, remove and replace servers, move them to new addresses, and
  transfer leadership.
- **Clients** send writes, compare-and-set requests, deletes and reads at every
  consistency level to any server, and retry them. In a quarter of the schedules, all
  clients send their requests at the same moment, so that their writes are batched.

Each seed disables a random subset of the fault types, since some bugs appear only when
the cluster is mostly healthy.

The following must be true:

- *After each event*: the properties in figure 3 of the paper hold
  (``hraftd.raft.invariants``, ``hraftd.testing.testbed.checks.observer``), and no
  message acknowledges state that is not yet on disk
  (``hraftd.testing.testbed.checks.observed_disks``).
- *After each command and snapshot*: key-value stores that have applied the log up to
  the same entry have the same contents (``hraftd.testing.testbed.checks.monitor``).
- *At the end*: acknowledged writes are in the log, refused writes are not, no write was
  applied twice, no key expired early, and all responses are linearizable
  (``hraftd.testing.testbed.checks.histories``). The cluster has a leader, all logs are
  identical, and every client has received its response.
"""
