"""
Runs whole clusters in one thread, in a world that a seed determines.

``python -m hraftd.simulator`` runs *schedules*: histories of some seconds of virtual
time. In each, real :class:`~hraftd.server.raft_server.RaftServer` objects with the real
algorithm, store and :class:`~hraftd.gateway.client_requests.Gateway` run on a
simulated clock, network and disks, which do everything that real ones may do, and
nothing else. The invariants are checked after each event, and the answers to clients at
the end. The same seed is the same history, in any process, and a schedule that fails
prints the command that repeats it.

To read, in this order:

1. :mod:`hraftd.simulator.schedule`: one history, from its seed to its end.
2. :mod:`~hraftd.simulator.world`: :mod:`~hraftd.simulator.world.clock` first, then
   :mod:`~hraftd.simulator.world.machines`, :mod:`~hraftd.simulator.world.network` and
   :mod:`~hraftd.simulator.world.storage`.
3. :mod:`~hraftd.simulator.events`: what happens in the world, by
   :mod:`~hraftd.simulator.events.faults` and :mod:`~hraftd.simulator.events.operators`.
   :mod:`~hraftd.simulator.clients` sends requests.
4. :mod:`~hraftd.simulator.checks`: what must be true.

:mod:`hraftd.simulator.trace` writes a history down in lines. Of a
:mod:`~hraftd.simulator.recording`, :mod:`hraftd.simulator.diagram` makes a picture and
:mod:`hraftd.simulator.page` a page. How to use them: ``docs/simulator.rst``.

What is not simulated:

- SQLite: the storage in memory, which has the same rules, keeps the content of disks.
  Torn files and flipped bits are tested with the real storage. Reading from a disk
  never fails.
- AMP and HTTP: the arguments and results of messages are encoded and decoded, but not
  put into boxes, and clients call a node's methods directly. So connections have no
  limits on what is buffered or in flight.
- Joining by ``--join`` over HTTP: operators start new servers and add them, or these
  ask for it by calls. A machine loses its disk only when its server is no member any
  more, and no two clusters meet.
- Threads: disk and reactor take turns in an order that the seed determines.
"""
