"""
How servers talk to each other: AMP over TCP.

In AMP, a *Command* describes a request and its response, each of which is sent as a
*box* of keys and values. hraftd uses Twisted's Command declarations, box format and
connections, so a program built on :class:`twisted.protocols.amp.AMP` could talk to an
hraftd server. However, hraftd replaces Twisted's layer between Commands and
connections, for two reasons:

- Limits. A peer cannot dictate how much memory its boxes use or how long a response
  takes: see :mod:`~hraftd.peers.boxes` and :mod:`~hraftd.peers.outbound`.
- Speed. :mod:`~hraftd.peers.schema` and :mod:`~hraftd.peers.boxes` write and read the
  same bytes as Twisted with fewer function calls, which measurably raises write
  throughput.

Read the modules in this order:

1. The messages: :mod:`~hraftd.peers.commands` has one Command for each RPC in the
   paper. :mod:`~hraftd.peers.hello` has the first Command of each connection, and
   :mod:`~hraftd.peers.client_commands` has the client requests that a follower forwards
   to the leader.
2. The calling side: :mod:`~hraftd.peers.links` keeps one :mod:`~hraftd.peers.link` to
   each other member, which reconnects whenever its connection is lost.
   :mod:`~hraftd.peers.outbound` implements one such connection, and
   :mod:`~hraftd.peers.floor_checks` makes sure that it leads to the real voter.
3. The receiving side: :mod:`~hraftd.peers.inbound` accepts connections, validates
   requests and passes them to the server.

The rest can wait: :mod:`~hraftd.peers.arguments` defines the argument types,
:mod:`~hraftd.peers.etcd_access` decides who is served once etcd's users exist, and
:mod:`~hraftd.common.log_throttle` keeps unknown peers from flooding the log.
"""
