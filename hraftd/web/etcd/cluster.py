"""What etcd's API reports about a node and its cluster."""

from __future__ import annotations

from typing import TYPE_CHECKING

from hraftd.etcd.layout import omit_defaults
from hraftd.etcd.requests import Fields
from hraftd.gateway.readiness import Readiness
from hraftd.server.error_codes import ErrorCode
from hraftd.server.refusals import Refusal
from hraftd.web.etcd import wire
from hraftd.web.parsing.target import is_set, query
from hraftd.web.responses import answer, json_answer

if TYPE_CHECKING:
    from hraftd.web.any_request import AnyRequest
    from hraftd.web.context import SiteContext
    from hraftd.web.etcd.backend import Backend
    from hraftd.web.etcd.wire import Answer, Methods

#: The etcd version reported to clients, which determines the paths and fields they use.
#: Kubernetes relies on a watch's progress requests only from this patch release on.
VERSION = "3.4.31"


class ClusterService:
    """Serves the member list, the status, the alarms and ``/health`` on one node."""

    def __init__(self, backend: Backend, parts: SiteContext) -> None:
        self._backend = backend
        self._server = parts.server
        self._readiness = Readiness(
            parts.server, parts.requests, parts.clock, parts.hosted
        )
        self.methods: Methods = {
            "maintenance/alarm": (wire.Alarm, self._alarms),
            "cluster/member/list": (Fields, self._members),
            "maintenance/status": (Fields, self._status),
        }

    async def _alarms(self, request: AnyRequest, fields: wire.Alarm) -> Answer:
        if fields.action == "ACTIVATE":
            raise wire.etcd_refusal(501, "hraftd does not support activating an alarm")
        return self._backend.respond({})

    async def health(self, request: AnyRequest) -> bytes:
        """Respond like ``/readyz``, or like ``/healthz`` if ``serializable`` is set."""
        if request.method not in (b"GET", b"HEAD"):
            request.setHeader(b"Allow", b"GET, HEAD")
            raise Refusal(ErrorCode.METHOD_NOT_ALLOWED, "use GET or HEAD for /health")
        # "exclude" names an alarm to disregard, and hraftd has none.
        parameters = query(request, ("serializable", "exclude"))
        is_local = "serializable" in parameters and is_set(parameters, "serializable")
        try:
            if is_local:
                self._readiness.check_alive()
            else:
                await self._readiness.until_ready()
        except Refusal as refusal:
            return answer(request, 503, {"health": "false", "reason": str(refusal)})
        return json_answer(request, 200, b'{"health":"true"}')

    async def _members(self, request: AnyRequest, _: Fields) -> Answer:
        scheme = "https" if request.isSecure() else "http"
        members = [
            omit_defaults(
                ID=wire.numeric_id(server.id),
                name=server.id,
                peerURLs=[f"{scheme}://{server.raft}"] if server.raft else [],
                clientURLs=[f"{scheme}://{server.http}"] if server.http else [],
            )
            for server in self._server.consensus.configuration.servers
        ]
        return self._backend.respond({"members": members})

    async def _status(self, request: AnyRequest, _: Fields) -> Answer:
        status = self._server.status()
        leader, index = (
            status.leader and wire.numeric_id(status.leader.id),
            status.last_log_index,
        )
        size = status.snapshot_bytes
        response = omit_defaults(
            version=VERSION,
            dbSize=size,
            leader=leader,
            raftIndex=index,
            raftTerm=status.term,
            raftAppliedIndex=status.last_applied,
        )
        return self._backend.respond(response)
