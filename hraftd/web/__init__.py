"""
The HTTP API of a node.

Start with the standard path, which can serve every request:

1. :mod:`~hraftd.web.site` accepts connections and limits their number.
2. :mod:`~hraftd.web.channel` handles one connection, and :mod:`~hraftd.web.request`
   handles one request. twisted.web parses HTTP, and these two modules add size limits
   and timeouts.
3. :mod:`~hraftd.web.root` finds the route for a path. :mod:`~hraftd.web.routes` has a
   method for each route, from ``GET /key/{key}`` to ``POST /join``.
4. :mod:`~hraftd.web.parsing` parses the request and rejects anything ambiguous.
5. :mod:`~hraftd.web.responses` builds responses and errors as JSON, and
   :mod:`~hraftd.web.key_responses` builds the responses about keys.

Two checks run before any route. :mod:`~hraftd.web.origin_checks` rejects requests that
an untrusted web page may have sent, and :mod:`~hraftd.web.permissions` rejects requests
that a user of a secure cluster is not allowed to make.

Some routes have supporting modules: :mod:`~hraftd.web.watchers` streams changes to
clients that watch keys, :mod:`~hraftd.web.http_metrics` and :mod:`~hraftd.web.metrics`
collect metrics for Prometheus, and :mod:`~hraftd.web.openapi` provides a
machine-readable description of the API. :mod:`hraftd.etcd_api` adds etcd's API to the
same port.

Read :mod:`~hraftd.web.fast_path` last. It dispatches simple key requests to the same
routes without going through twisted.web, which is faster and gives identical responses.
``HttpSite(..., fast_path=False)`` turns it off.
"""
