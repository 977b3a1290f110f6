"""What etcd's API reports about a node."""

from __future__ import annotations

from math import inf
from typing import TYPE_CHECKING

import msgspec

from hraftd.common.etcd_version import storage_version
from hraftd.node.etcd_api import wire
from hraftd.node.etcd_api.hashing import hash_keys
from hraftd.node.etcd_api.probes import Probes, probe_parameters
from hraftd.node.etcd_api.rights import require_everything, require_maintenance
from hraftd.node.gateway import availability
from hraftd.node.gateway.availability import Need
from hraftd.node.gateway.readiness import Readiness
from hraftd.node.kv.etcd.layout import omit_defaults
from hraftd.node.kv.etcd.requests import Fields
from hraftd.node.web.parsing.target import is_set
from hraftd.node.web.responses import json_answer
from hraftd.server.requests.error_codes import ErrorCode
from hraftd.server.requests.refusals import Refusal

if TYPE_CHECKING:
    from collections.abc import Container

    from hraftd.node.etcd_api.backend import Backend
    from hraftd.node.etcd_api.wire import Answer, Methods
    from hraftd.node.web.any_request import AnyRequest
    from hraftd.node.web.context import SiteContext

#: etcd's database grows by pages of this size, and is never empty.
_PAGE_BYTES = 4096

#: Stands for no quota, because programs divide by it.
_NO_QUOTA = 2**63 - 1


class ClusterService:
    """Serves the status, the alarms and ``/health`` on one node."""

    def __init__(self, backend: Backend, context: SiteContext, version: str) -> None:
        self._version = version
        self._backend = backend
        self._server = context.server
        self._context = context
        self._quota = context.gateway.quota
        self._roster = context.gateway.roster
        self._readiness = Readiness(context.server, context.gateway, context.clock)
        self.probes = Probes(context.server, self._readiness)
        self.methods: Methods = {
            "maintenance/alarm": (wire.Alarm, self._alarms),
            "maintenance/status": (Fields, self._status),
            "maintenance/defragment": (Fields, self._defragment),
            "maintenance/hashkv": (wire.Hash, self._hash),
            "auth/status": (Fields, self._auth_status),
        }

    async def _defragment(self, request: AnyRequest, _: Fields) -> Answer:
        """Succeed at once: ``dbSize`` never includes any space that is not in use."""
        require_maintenance(request.as_user)
        return self._backend.respond({})

    async def _hash(self, request: AnyRequest, fields: wire.Hash) -> Answer:
        # A hash would confirm a guess at any value.
        require_everything(request.as_user)
        self._backend.check_revision(request.as_user, b"\0", b"\0", fields.revision)
        value, latest = await hash_keys(self._backend.requests, fields.revision)
        response = omit_defaults(
            compact_revision=self._backend.oldest_revision or -1,
            hash_revision=fields.revision if fields.revision > 0 else latest,
        )
        # Unlike the other numbers, etcd's hash has 32 bits, and so is not quoted.
        return msgspec.json.encode({"hash": value, **response}).decode(), latest

    async def _auth_status(self, request: AnyRequest, _: Fields) -> Answer:
        require_maintenance(request.as_user)
        is_enabled = self._context.requires_users
        accounts = self._backend.store.accounts
        revision = accounts and not self._context.file_users and accounts.revision
        return self._backend.respond(
            omit_defaults(enabled=is_enabled, authRevision=revision)
        )

    async def _alarms(self, request: AnyRequest, fields: wire.Alarm) -> Answer:
        if fields.action != "GET":
            require_maintenance(request.as_user)
        if fields.action == "ACTIVATE":
            raise wire.etcd_refusal(501, "hraftd does not support activating an alarm")
        active = [it for it in self._active_alarms() if fields.alarm in ("NONE", it)]
        if active and fields.action == "DEACTIVATE":
            if reason := self._active_alarms()[active[0]]:
                raise wire.etcd_refusal(412, reason)
            self._backend.requests.forget_refused_write()
        me = self._roster.own_id
        alarms = [omit_defaults(memberID=me, alarm=name) for name in active]
        return self._backend.respond(omit_defaults(alarms=alarms))

    def _active_alarms(self) -> dict[str, str]:
        """Return this node's alarms, each with any reason why it cannot be disarmed."""
        alarms = {}
        if self._server.health.is_suspect:
            alarms["CORRUPT"] = "the alarm ends when the node has been replaced"
        if self._server.health.free_disk_bytes is not None:
            alarms["NOSPACE"] = "the alarm ends when the disk has room again"
        elif self._quota.is_full:
            alarms["NOSPACE"] = "the alarm ends when the quota has room again"
        elif self._backend.requests.has_refused_write():
            # A large write does not fit, although the quota is not full yet.
            alarms["NOSPACE"] = ""
        return alarms

    @property
    def is_alive(self) -> bool:
        """Whether the node can work, with or without a leader."""
        return availability.refusal(self._server, Need.LIVENESS) is None

    async def health(self, request: AnyRequest) -> bytes:
        """
        Respond like ``/readyz``, but also fail during an alarm that is not excluded.

        If ``serializable`` is set, respond like ``/healthz`` instead.
        """
        parameters = probe_parameters(request)
        last = {name: values[-1] for name, values in parameters.items()}
        excluded = parameters.get("exclude", ())
        reason = await self._why_unhealthy(excluded, is_set(last, "serializable"))
        content = {"health": "false" if reason else "true", "reason": reason}
        return json_answer(
            request, 503 if reason else 200, msgspec.json.encode(content)
        )

    async def _why_unhealthy(self, excluded: Container[str], is_local: bool) -> str:
        """Return the reason as etcd words it, or an empty string."""
        for alarm in () if is_local else self._active_alarms():
            if alarm not in excluded:
                return f"ALARM {alarm}"
        try:
            if is_local:
                self._readiness.check_alive()
            else:
                await self._readiness.until_ready()
        except Refusal as refusal:
            is_leaderless = refusal.code is ErrorCode.NO_LEADER
            return "RAFT NO LEADER" if is_leaderless else f"RANGE ERROR:{refusal}"
        return ""

    async def _status(self, request: AnyRequest, _: Fields) -> Answer:
        status = self._server.status()
        me = self._roster.own_id
        errors = []
        if status.leader is None:
            errors.append("etcdserver: no leader")
        errors += [f"memberID:{me} alarm:{it} " for it in self._active_alarms()]
        quota = self._quota.limit()
        pages = self._backend.store.least_snapshot_size() // _PAGE_BYTES + 1
        response = omit_defaults(
            version=self._version,
            dbSize=pages * _PAGE_BYTES,
            leader=status.leader and self._roster.id_of(status.leader.id),
            raftIndex=status.commit_index,
            raftTerm=status.term,
            raftAppliedIndex=status.last_applied,
            errors=errors,
            # Any difference would tell programs to defragment the node.
            dbSizeInUse=pages * _PAGE_BYTES,
            isLearner=status.server_id not in status.configuration.voter_ids,
            storageVersion=storage_version(self._version),
            dbSizeQuota=_NO_QUOTA if quota == inf else int(quota),
        )
        return self._backend.respond(response)
