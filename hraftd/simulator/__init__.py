"""
Deterministic simulation of whole clusters in a single thread.

``python -m hraftd.simulator`` runs *schedules*. A schedule is one simulated history of
a cluster, lasting a few seconds of virtual time. In each schedule, real
:class:`~hraftd.server.raft_server.RaftServer` objects, with the real algorithm, store
and :class:`~hraftd.node.gateway.gateway.Gateway`, run on a simulated clock, network
and disks. The simulated parts misbehave in every way that real ones can, and in no
other way. The invariants are checked after each event, and the responses to clients are
checked at the end. The same seed produces the same history in any process, and a
schedule that fails prints the command that reproduces it.

Suggested reading order:

1. :mod:`hraftd.simulator.schedule`: how one schedule is built from a seed and run.
2. :mod:`hraftd.testing.testbed`: the simulated world, its faults, and the checks.
3. :mod:`~hraftd.simulator.events`: the actions of
   :mod:`~hraftd.simulator.events.operators`. :mod:`~hraftd.simulator.clients` sends
   requests.

From a :mod:`~hraftd.simulator.recording`, :mod:`hraftd.simulator.diagram` draws an SVG
diagram and :mod:`hraftd.simulator.page` builds an interactive page. See
``docs/learning/simulator.rst`` for how to use them.

:mod:`~hraftd.simulator.runs` runs many schedules, :mod:`~hraftd.simulator.summary`
totals them, and :mod:`~hraftd.simulator.failures` and :mod:`~hraftd.simulator.version`
say how to reproduce a failure. :mod:`~hraftd.simulator.story` describes a recording in
words, :mod:`~hraftd.simulator.puzzles` plants bugs for students to find, and
:mod:`~hraftd.simulator.specification` records traces for the TLA+ specification.

With ``--whole``, the command runs :mod:`hraftd.simulator.whole` instead: complete nodes
and clients on a simulated operating system. That level covers SQLite, AMP, HTTP and
joining. The first level does not simulate:

- SQLite: disk contents are kept in the in-memory storage, which follows the same rules.
  Torn files and flipped bits are tested against the real storage. Disk reads never
  fail.
- AMP and HTTP: the arguments and results of messages are encoded and decoded, but no
  protocol runs, and clients call a node's methods directly. Connections therefore have
  no limits on buffered or in-flight data.
- Joining with ``--join`` over HTTP: operators start new servers and add them, or the
  servers ask to join through method calls. A machine loses its disk only after its
  server has been removed from the cluster, and two clusters never meet.
- Threads: disk operations and reactor events are interleaved in an order that the seed
  determines.
"""
