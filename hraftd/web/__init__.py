"""
The HTTP API of a node.

Begin with the plain path, which can serve every request:

1. :mod:`~hraftd.web.site` makes the connections, and limits how many there are.
2. :mod:`~hraftd.web.channel` is one connection, and :mod:`~hraftd.web.request` a
   request on it: twisted.web parses HTTP, within limits for size and time.
3. :mod:`~hraftd.web.root` finds the route for a path. :mod:`~hraftd.web.routes` has a
   method for each route, from ``GET /key/{key}`` to ``POST /join``.
4. :mod:`~hraftd.web.parsing` reads what a client has sent, and refuses what is unclear.
5. :mod:`~hraftd.web.responses` writes every response: JSON, or an error in JSON;
   :mod:`~hraftd.web.key_responses` those about keys.

Two modules decide before a route does: :mod:`~hraftd.web.origin_checks` refuses
requests that a web page of a stranger may have sent, and :mod:`~hraftd.web.permissions`
what a user of a secure cluster may not do.

Some routes need more than one method: :mod:`~hraftd.web.watchers` sends changes to
clients that watch keys, :mod:`~hraftd.web.http_metrics` and :mod:`~hraftd.web.metrics`
count for Prometheus, and :mod:`~hraftd.web.openapi` describes the API for programs.

Read :mod:`~hraftd.web.fast_lane` last. It takes plain requests for keys to the same
routes without twisted.web, several times as fast and with the same answers.
``HttpSite(..., fast_lane=False)`` does without it.
"""
