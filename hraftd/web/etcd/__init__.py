"""
etcd's JSON API over HTTP, on every node.

:mod:`.api` defines the paths and checks limits and permissions, :mod:`.wire` reads and
writes the JSON, and :mod:`.watching` streams changes. The semantics of the requests are
in :mod:`hraftd.etcd`.

A node imports this package when it receives its first etcd request.
"""
