"""etcd's lease service."""

from __future__ import annotations

from itertools import islice
from typing import TYPE_CHECKING

import msgspec

from hraftd.common.parsing import MAX_TTL_SECONDS, ReadLevel
from hraftd.node.etcd_api import wire
from hraftd.node.etcd_api.grants import Grants
from hraftd.node.etcd_api.renewals import Renewals
from hraftd.node.etcd_api.rights import readable_by, require_leases
from hraftd.node.gateway import availability
from hraftd.node.gateway.availability import Need
from hraftd.node.kv.etcd import requests
from hraftd.node.kv.etcd.errors import OUT_OF_RANGE, EtcdError
from hraftd.node.kv.etcd.layout import LEASED, LEASES, omit_defaults, split_attachment
from hraftd.node.web.responses import KeysAndRanges

if TYPE_CHECKING:
    from hraftd.node.etcd_api.backend import Backend
    from hraftd.node.etcd_api.renewals import Outcome, Outcomes
    from hraftd.node.etcd_api.wire import Answer, Methods
    from hraftd.node.web.any_request import AnyRequest
    from hraftd.node.web.context import SiteContext

#: How many of a revoked lease's keys the audit log names. They are read in one step.
_AUDITED_KEYS = 10_000


class LeaseService:
    """Serves ``/v3/lease/...`` on one node."""

    def __init__(self, backend: Backend, context: SiteContext) -> None:
        self._backend = backend
        self._server = context.server
        self._renewals = Renewals(context.gateway, backend.requests, context.clock)
        self._grants = Grants(
            context.gateway, backend.requests, self._renewals, context.clock
        )
        for_leases: Methods = {
            "grant": (requests.Grant, self._grant),
            "keepalive": (requests.KeepAlive, self._keep_alive),
            "revoke": (requests.Revoke, self._revoke),
            "timetolive": (requests.TimeToLive, self._read_leases),
            "leases": (requests.ListLeases, self._read_leases),
        }
        self.methods: Methods = {}
        for name, method in for_leases.items():
            # Some clients use these paths under "kv".
            self.methods[f"lease/{name}"] = self.methods[f"kv/lease/{name}"] = method

    async def _grant(self, request: AnyRequest, fields: requests.Grant) -> Answer:
        if fields.TTL > MAX_TTL_SECONDS:
            raise EtcdError(400, "too large lease TTL", OUT_OF_RANGE)
        _record_lease(request, fields.ID)
        seconds = max(fields.TTL, 1)
        # An HTTP connection has only one request at a time, so those share a flow.
        flow = request.channel if request.channel.is_multiplexed else None
        outcome = await self._grants.grant(fields.ID, seconds, request.as_user, flow)
        text, revision = wire.answer_of(request, outcome)
        _record_lease(request, msgspec.json.decode(text)["ID"])
        return text, revision

    async def _keep_alive(
        self, request: AnyRequest, fields: requests.KeepAlive
    ) -> Answer:
        outcomes = await self.renew(request, [fields.ID])
        ttl = ttl_of(request, outcomes[fields.ID])
        # As in etcd, a renewal reports the revision of the node that it was sent to.
        return self._backend.respond(omit_defaults(ID=fields.ID, TTL=ttl))

    async def renew(self, request: AnyRequest, leases: list[int]) -> Outcomes:
        """Renew leases, if this node keeps up and the user may manage leases."""
        availability.require(self._server, Need.RENEWAL)
        require_leases(request.as_user, is_write=True)
        request.record_target(KeysAndRanges([f"{LEASES}{it}" for it in leases], []))
        # A renewal only restarts the lease's own TTL, so the audit log leaves it out.
        request.only_reads = True
        since = request.complete_at or 0.0
        return await self._renewals.renew(leases, request.as_user, since)

    async def _revoke(self, request: AnyRequest, fields: requests.Revoke) -> Answer:
        names = [f"{LEASES}{fields.ID}"]
        if request.channel.site.is_audited:
            attachments = self._backend.store.records(f"{LEASED}{fields.ID}/", "")
            for attachment, _ in islice(attachments, _AUDITED_KEYS):
                names.append(split_attachment(attachment)[1])
        request.record_target(KeysAndRanges(names, []))
        outcome = await self._grants.revoke(fields.ID, request.as_user)
        return wire.answer_of(request, outcome)

    async def _read_leases(
        self, request: AnyRequest, fields: requests.TimeToLive | requests.ListLeases
    ) -> Answer:
        readable = readable_by(request.as_user)
        outcome = await self._backend.requests.read(
            fields, readable, ReadLevel.LINEARIZABLE
        )
        return wire.answer_of(request, outcome)


def ttl_of(request: AnyRequest, outcome: Outcome) -> int:
    """Return a renewed lease's TTL, or 0 if it is gone; may raise ``Refusal``."""
    result, index = outcome
    if not isinstance(result, int):
        raise wire.etcd_refusal(result.status, result.text, result.grpc_code)
    request.record_outcome(index, ran_else=False)
    return result


def _record_lease(request: AnyRequest, lease: int) -> None:
    request.record_target(KeysAndRanges([f"{LEASES}{lease}"], []))
