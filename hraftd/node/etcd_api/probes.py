"""etcd's ``/livez`` and ``/readyz``, which report named checks as plain text."""

from __future__ import annotations

from typing import TYPE_CHECKING
from urllib.parse import parse_qs

from hraftd.node.gateway import availability
from hraftd.node.web.monitoring.probe_paths import PROBE_CHECKS
from hraftd.node.web.responses import raw_answer
from hraftd.server.requests.error_codes import ErrorCode
from hraftd.server.requests.refusals import Refusal, unavailable

if TYPE_CHECKING:
    from hraftd.node.gateway.readiness import Readiness
    from hraftd.node.web.any_request import AnyRequest
    from hraftd.server.raft_server import RaftServer

#: What etcd says when a check fails. hraftd's own reason follows it.
_ETCD_REASONS = {
    "data_corruption": "alarm activated: CORRUPT: ",
    "non_learner": "not supported for learner: ",
}


def probe_parameters(request: AnyRequest) -> dict[str, list[str]]:
    """Check a probe's method, and return its parameters, which may be repeated."""
    if request.method not in (b"GET", b"HEAD"):
        request.setHeader(b"Allow", b"GET, HEAD")
        path = request.path.decode("ascii")
        raise Refusal(ErrorCode.METHOD_NOT_ALLOWED, f"use GET or HEAD for {path}")
    return parse_qs(request.query.decode("ascii"), keep_blank_values=True)


class Probes:
    """Serves etcd's probes on one node."""

    def __init__(self, server: RaftServer, readiness: Readiness) -> None:
        self._server = server
        self._readiness = readiness

    async def respond(self, request: AnyRequest) -> bytes:
        """Run the checks that are not excluded, and list them if any has failed."""
        parameters = probe_parameters(request)
        path = request.path.decode("ascii")
        if path in PROBE_CHECKS:
            excluded = parameters.get("exclude", ())
            names = [name for name in PROBE_CHECKS[path] if name not in excluded]
        else:
            names = [path.rpartition("/")[2]]
        status = 200
        lines = []
        for name in names:
            try:
                await self._check(name)
                lines.append(f"[+]{name} ok")
            except Refusal as refusal:
                status = 503
                lines.append(
                    f"[-]{name} failed: {_ETCD_REASONS.get(name, '')}{refusal}"
                )
        if status == 200:
            lines = [*lines, "ok"] if "verbose" in parameters else ["ok"]
        body = "".join(f"{line}\n" for line in lines).encode()
        return raw_answer(request, status, b"text/plain; charset=utf-8", body)

    async def _check(self, name: str) -> None:
        """Raise a refusal if a check fails."""
        match name:
            case "serializable_read":
                self._readiness.check_alive()
            case "linearizable_read":
                await self._readiness.until_ready()
            case "data_corruption" if refusal := availability.outvoted(self._server):
                raise refusal
            # Unlike etcd's learners, a permanent non-voter serves every request.
            case "non_learner" if self._server.status().role == "learner":
                raise unavailable(ErrorCode.STALE, "this node is still joining")
