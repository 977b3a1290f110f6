"""
The routes for operating a node: health, readiness, metrics and the API's description.

:mod:`hraftd.node.gateway.readiness` decides what healthy and ready mean.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from hraftd.node.web.app import new_app
from hraftd.node.web.openapi.document import description_as_json
from hraftd.node.web.parsing.target import query
from hraftd.node.web.responses import answer, raw_answer

if TYPE_CHECKING:
    from twisted.internet.defer import Deferred

    from hraftd.node.gateway.readiness import Readiness
    from hraftd.node.web.connections.request import Request
    from hraftd.node.web.monitoring.metrics import Metrics


class OperationsAPI:
    """The routes for supervisors, load balancers and Prometheus."""

    app = new_app()

    def __init__(self, readiness: Readiness, metrics: Metrics) -> None:
        self._readiness = readiness
        self._metrics = metrics

    @app.route("/healthz", methods=["GET"])
    def healthz(self, request: Request) -> bytes:
        """Report whether the process is healthy or needs a restart."""
        query(request)
        self._readiness.check_alive()
        return answer(request, 200, {"alive": True})

    @app.route("/readyz", methods=["GET"])
    def readyz(self, request: Request) -> Deferred[bytes]:
        """Report whether a load balancer should send requests to this node."""
        query(request)
        return self._readiness.until_ready().addCallback(
            lambda _: answer(request, 200, {"ready": True})
        )

    @app.route("/metrics", methods=["GET"])
    def metrics(self, request: Request) -> bytes:
        """Respond with all metrics, in the format that ``Accept`` selects."""
        query(request)
        accept = request.getHeader(b"accept") or b""
        kind, body = self._metrics.exposition(accept.decode("ascii", "replace"))
        return raw_answer(request, 200, kind.encode("ascii"), body)

    @app.route("/openapi.json", methods=["GET"])
    def openapi(self, request: Request) -> bytes:
        query(request)
        return raw_answer(request, 200, b"application/json", description_as_json())
