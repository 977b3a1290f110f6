"""
The programs that use the cluster.

A :class:`~.user.User` is a program with one real client, which several *tasks* share.
:mod:`.keys` reads and writes through that client, and :mod:`.pipelining` sends the same
:mod:`.actions`, and those of :mod:`.etcd`, over connections of its own. The other tasks
are in :mod:`.locks`, :mod:`.holders`, :mod:`.watches`, :mod:`.windows`,
:mod:`.plain_reads`, :mod:`.replicated` and :mod:`.conformance`.

:mod:`.guestbook` is the replicated class, which a :mod:`.member` hosts, and
:mod:`.odd_calls` and :mod:`.raw_calls` call it in unusual ways. :mod:`.connection` is a
plain HTTP connection, and :mod:`.balancer` is a load balancer.
"""
