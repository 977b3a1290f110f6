"""
etcd's JSON API over HTTP, on every node.

:mod:`.api` routes each request to a service: :mod:`.keys`, :mod:`.leases`,
:mod:`.watches`, :mod:`.locks` or :mod:`.cluster`. These check limits and
:mod:`.rights`, and share a :mod:`.backend`. :mod:`.wire` reads and writes the JSON, and
:mod:`.watching` streams changes. The requests' semantics are in :mod:`hraftd.etcd`.

A node imports this package when it receives its first etcd request.
"""
