"""
The HTTP API of a node.

Start with the standard path, which can serve every request:

1. :mod:`~hraftd.node.web.site` accepts connections and limits their number.
2. :mod:`~hraftd.node.web.connections` handles each connection and its requests.
   twisted.web parses HTTP, and these modules add size limits, timeouts and
   backpressure.
3. :mod:`~hraftd.node.web.root` finds the route for a path.
   :mod:`~hraftd.node.web.routes` has a method for each route, from ``GET /key/{key}``
   to ``POST /join``.
4. :mod:`~hraftd.node.web.parsing` parses the request and rejects anything ambiguous.
5. :mod:`~hraftd.node.web.responses` builds responses and errors as JSON, and
   :mod:`~hraftd.node.web.key_responses` builds the responses about keys.

Before any route, :mod:`~hraftd.node.web.access` rejects requests that an untrusted web
page may have sent, and those that a user of a secure cluster is not allowed to make.
:mod:`~hraftd.node.web.admission` says which requests go first or last on a busy node.

Some routes have supporting packages: :mod:`~hraftd.node.web.watching` streams changes
to clients, :mod:`~hraftd.node.web.monitoring` collects metrics for Prometheus, and
:mod:`~hraftd.node.web.openapi` provides a machine-readable description of the API.
:mod:`hraftd.node.etcd_api` adds etcd's API to the same port.

:mod:`~hraftd.node.web.app`, :mod:`~hraftd.node.web.context` and
:mod:`~hraftd.node.web.any_request` are what the routes have in common.
:mod:`~hraftd.node.web.page_files` locates the status page, and
:mod:`~hraftd.node.web.restricted` serves a few routes on other ports.

Read :mod:`~hraftd.node.web.fast_path` last. It dispatches simple key requests to the
same routes without going through twisted.web, which is faster and gives identical
responses. ``SiteOptions(..., fast_path=False)`` turns it off.
"""
