"""
etcd's JSON API over HTTP, on every node.

:mod:`.api` has the paths and checks limits and rights, :mod:`.wire` reads and writes
the JSON, and :mod:`.watching` sends changes. What requests do is in :mod:`hraftd.etcd`.

A node imports this package for the first such request.
"""
