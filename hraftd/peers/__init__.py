"""
How servers talk to each other: AMP over TCP.

In AMP a *Command* describes a question and its answer, and each is a *box* of keys and
values. Twisted's are the Commands with their arguments, results and errors, the form of
the boxes, and the connections. A program with :class:`twisted.protocols.amp.AMP` could
talk to a server of hraftd. Ours is what stands between Commands and connections, in its
place:

- Limits. A peer decides neither how much memory its boxes need nor how long an answer
  takes: :mod:`~hraftd.peers.boxes`, :mod:`~hraftd.peers.outbound`.
- Speed. :mod:`~hraftd.peers.schema` and :mod:`~hraftd.peers.boxes` write and read the
  same bytes as Twisted, in fewer steps. Three nodes on one machine carry out 1.16 times
  as many writes of a single client as with Twisted's own functions for that, and 1.17
  times as many of 32 clients.

To learn how it is used, read in this order:

1. What is said: :mod:`~hraftd.peers.commands` has one Command for each RPC of the
   paper. :mod:`~hraftd.peers.hello` has the first Command of each connection, and
   :mod:`~hraftd.peers.client_commands` what a follower asks the leader for its clients.
2. The caller: :mod:`~hraftd.peers.links` keeps one :mod:`~hraftd.peers.link` to each
   other member, which connects again whenever the connection is lost.
   :mod:`~hraftd.peers.outbound` is one such connection.
3. The server that is called: :mod:`~hraftd.peers.inbound` accepts connections, checks
   what arrives, and hands it to the server.

The rest can wait: :mod:`~hraftd.peers.arguments` has the types of arguments, and
:mod:`~hraftd.common.log_throttle` keeps strangers from filling the log.
"""
