"""
etcd's calls that list and change the members, or move the leadership.

An addition only reserves an id in the roster (:mod:`hraftd.node.gateway.etcd.roster`).
The server enters the configuration when it starts and asks to join, so an addition can
never cost the majority.
"""

from __future__ import annotations

import re
from contextlib import suppress
from copy import copy
from functools import partial
from typing import TYPE_CHECKING

from msgspec.structs import replace

from hraftd.common.addresses import dialled_address
from hraftd.common.releases import UNKNOWN
from hraftd.node.etcd_api import wire
from hraftd.node.etcd_api.rights import require_admin
from hraftd.node.gateway.etcd.roster import EtcdMember, Record, numeric_id
from hraftd.node.gateway.forwarding import OnFollower
from hraftd.node.kv.etcd.errors import EtcdError
from hraftd.node.kv.etcd.layout import omit_defaults
from hraftd.node.web.context import Urls
from hraftd.raft.configuration import Suffrage
from hraftd.server.requests.error_codes import ErrorCode
from hraftd.server.requests.refusals import Refusal

if TYPE_CHECKING:
    from collections.abc import Callable

    from hraftd.node.etcd_api.backend import Backend
    from hraftd.node.etcd_api.wire import Answer, Methods
    from hraftd.node.kv.etcd.layout import Response
    from hraftd.node.web.any_request import AnyRequest
    from hraftd.node.web.context import SiteContext

#: How many members may have been added without having started.
MAX_UNSTARTED = 16

# Programs recognise these errors by their exact code and text.
_BAD_URLS = "given member URLs are invalid"
_NOT_FOUND = "member not found"
_URL_EXISTS = "Peer URLs already exists"
_NOT_LEARNER = "can only promote a learner member"
_NOT_IN_SYNC = "can only promote a learner member which is in sync with leader"
_TOO_FEW_STARTED = "re-configuration failed due to not enough started members"
_BAD_TRANSFEREE = "bad leader transferee"
_UNHEALTHY = "unhealthy cluster"

_FORWARD = OnFollower.FORWARD


class MemberService:
    """Serves these calls on one node, which need not be the leader."""

    def __init__(self, backend: Backend, context: SiteContext) -> None:
        self._backend = backend
        self._context = context
        self._gateway = context.gateway
        self._roster = context.gateway.roster
        self._repeat = backend.requests.repeat
        self.methods: Methods = {
            "cluster/member/list": (wire.MemberList, self._list),
            "cluster/member/add": (wire.MemberAdd, self._add),
            "cluster/member/promote": (wire.MemberChange, self._promote),
            "cluster/member/remove": (wire.MemberChange, self._remove),
            "cluster/member/update": (wire.MemberChange, self._update),
            "maintenance/transfer-leadership": (wire.MoveLeader, self._move_leader),
        }

    async def _list(self, request: AnyRequest, fields: wire.MemberList) -> Answer:
        if fields.linearizable:
            await self._backend.until_fresh()
        return self._respond(request)

    async def _add(self, request: AnyRequest, fields: wire.MemberAdd) -> Answer:
        require_admin(request.as_user)
        scheme, address = _parse(fields.peerURLs)
        # An id of 16 hexadecimal digits needs no padding in etcdctl's output.
        number = self._gateway.rng.randrange(1 << 60, 1 << 64)
        record = Record(number, scheme, address, is_learner=fields.isLearner)
        request.record_target(record.url)

        def check() -> Record:
            others = [it for it in self._members(request) if it.record.id != number]
            if any(it.record.address == address for it in others):
                raise wire.failed_precondition(_URL_EXISTS)
            if sum(it.server is None for it in others) >= MAX_UNSTARTED:
                raise wire.failed_precondition(_TOO_FEW_STARTED)
            self._require_reached(others)
            return record

        # The offset may grow meanwhile. Erring towards a later entry is harmless.
        indexes = copy(self._backend.store.history.indexes)
        index = await self._store(check)
        log_index = indexes.log_index(index)
        await self._catch_up()
        if record.is_learner and (name := self._voter_before(log_index, address)):
            # Its join has overtaken this call, so it keeps the id that it had.
            await self._store(lambda: Record(numeric_id(name), scheme, address, name))
            raise wire.failed_precondition(_URL_EXISTS)
        request.record_outcome(index, ran_else=False)
        return self._respond(
            request, member=self._shown(request, EtcdMember(record, None))
        )

    def _voter_before(self, log_index: int, address: str) -> str | None:
        """Return the server, if any, that had joined to vote at an address by then."""
        log = self._context.server.consensus.log
        index = max(min(log_index, log.last_index), log.snapshot_index)
        for server in log.configuration_at(index).servers:
            if server.raft == address and server.suffrage is not Suffrage.NONVOTER:
                return server.id
        return None

    async def _promote(self, request: AnyRequest, fields: wire.MemberChange) -> Answer:
        record, server = await self._target(request, fields.ID)
        if server is None:
            raise wire.failed_precondition(
                _NOT_IN_SYNC if record.is_learner else _NOT_LEARNER
            )
        if server.is_voter:
            raise wire.failed_precondition(_NOT_LEARNER)
        try:
            index = await self._repeat(
                partial(self._gateway.changes.promote, server, _FORWARD)
            )
        except Refusal as refusal:
            if refusal.code is ErrorCode.MEMBERSHIP_CONFLICT:
                raise wire.failed_precondition(_NOT_IN_SYNC) from None
            if refusal.code is ErrorCode.MEMBER_NOT_FOUND:
                raise EtcdError(404, _NOT_FOUND) from None
            raise
        request.record_outcome(index, ran_else=False)
        await self._catch_up()
        return self._respond(request)

    async def _remove(self, request: AnyRequest, fields: wire.MemberChange) -> Answer:
        record, server = await self._target(request, fields.ID)
        others = [it for it in self._members(request) if it.record.id != record.id]
        if self._is_running(EtcdMember(record, server)):
            self._require_reached(others)
        else:
            # Otherwise, two members that are down would block each other's removal.
            self._require_reached([*filter(self._is_running, others)])
        is_only_removal = True

        def mark() -> Record:
            nonlocal is_only_removal
            records = self._roster.read().records
            is_only_removal = not any(
                it.is_removed for it in records if it.id == record.id
            )
            return replace(record, is_removed=True)

        index = await self._store(mark)
        # A member that had not started may have joined before that write.
        if member := self._find(request, record.id):
            server = member.server
        if server is not None:
            try:
                index = await self._repeat(partial(self._leave, server.id, index))
            except Refusal as refusal:
                if refusal.is_unknown:
                    raise
                if is_only_removal:
                    await self._undo_removal(record, index)
                if refusal.code is ErrorCode.MEMBERSHIP_CONFLICT:
                    raise _lost_quorum(others) from None
                raise
        request.record_outcome(index, ran_else=False)
        return self._respond(request, without=record.id)

    async def _undo_removal(self, record: Record, recorded_at: int) -> None:
        """Restore a record, unless another removal may have written it since."""
        with suppress(Refusal):
            await self._backend.until_fresh()
            roster = self._roster.read()
            if self._roster.written_at == recorded_at:
                await self._roster.replace(roster.with_record(record), _FORWARD)

    async def _leave(self, name: str, recorded_at: int) -> int:
        """Remove a server; return that index, or ``recorded_at`` if it has left."""
        try:
            return await self._gateway.changes.remove(name, _FORWARD)
        except Refusal as refusal:
            if refusal.code is ErrorCode.MEMBER_NOT_FOUND:
                return recorded_at
            raise

    async def _update(self, request: AnyRequest, fields: wire.MemberChange) -> Answer:
        record, _ = await self._target(request, fields.ID)
        scheme, address = _parse(fields.peerURLs)
        index = await self._store(
            partial(self._moved, request, record.id, scheme, address)
        )
        request.record_outcome(index, ran_else=False)
        await self._catch_up()
        return self._respond(request)

    def _moved(
        self, request: AnyRequest, number: int, scheme: str, address: str
    ) -> Record:
        """Return a record that lets a member start or restart at another URL."""
        records = self._roster.read().records
        is_leaving = any(it.is_removed for it in records if it.id == number)
        if is_leaving or (member := self._find(request, number)) is None:
            raise EtcdError(404, _NOT_FOUND)
        others = [it for it in self._members(request) if it.record.id != number]
        if any(it.record.address == address for it in others):
            raise wire.failed_precondition(_URL_EXISTS)
        if others and scheme not in (
            member.record.scheme,
            self._urls(request).peer_scheme,
        ):
            credentials = self._context.server.spelling.credentials
            raise wire.etcd_refusal(
                501,
                "hraftd does not change a peer URL on request; all members must use "
                "the same scheme, so stop them all, and then start each "
                f"{'with' if scheme == 'https' else 'without'} {credentials}",
            )
        return replace(member.record, scheme=scheme, address=address)

    async def _move_leader(
        self, request: AnyRequest, fields: wire.MoveLeader
    ) -> Answer:
        unfit = wire.failed_precondition(_BAD_TRANSFEREE)
        _, server = await self._target(request, fields.targetID, unfit)
        if server is None or not server.is_voter:
            raise unfit
        try:
            await self._repeat(
                partial(self._gateway.changes.transfer, server.id, _FORWARD)
            )
        except Refusal as refusal:
            if refusal.code is ErrorCode.MEMBER_NOT_FOUND:
                raise unfit from None
            raise
        return self._backend.respond({})

    async def _target(
        self, request: AnyRequest, number: int, missing: EtcdError | None = None
    ) -> EtcdMember:
        """Authorise a change, and return the member that it concerns."""
        require_admin(request.as_user)
        await self._backend.until_fresh()
        if (member := self._find(request, number)) is None:
            raise missing or EtcdError(404, _NOT_FOUND)
        request.record_target(member.record.name or member.record.url)
        return member

    async def _store(self, make: Callable[[], Record]) -> int:
        """Store the record that ``make`` returns for the current state."""

        async def attempt() -> int | None:
            await self._backend.until_fresh()
            record = make()
            roster = self._roster.read().with_record(record)
            return await self._roster.replace(roster, _FORWARD)

        while (index := await self._repeat(attempt)) is None:
            pass
        return index

    async def _catch_up(self) -> None:
        """Try to apply a change that has succeeded, so that the response shows it."""
        with suppress(Refusal):
            await self._backend.until_fresh()

    def _require_reached(self, members: list[EtcdMember]) -> None:
        """Refuse a change if this node has never reached one of these members."""
        version_of = self._gateway.gate.member_version
        if any(server and version_of(server.id) is UNKNOWN for _, server in members):
            # etcd says the same while a voter is down, so its clients try again.
            raise EtcdError(503, _UNHEALTHY)

    def _is_running(self, member: EtcdMember) -> bool:
        return self._context.connected_version(member.record.name) is not UNKNOWN

    def _urls(self, request: AnyRequest) -> Urls:
        scheme = "https" if request.isSecure() else "http"
        return self._context.options.urls or Urls(scheme, scheme)

    def _members(self, request: AnyRequest) -> list[EtcdMember]:
        configuration = self._context.server.configuration
        scheme = self._urls(request).peer_scheme
        return self._roster.read().members(configuration, scheme)

    def _find(self, request: AnyRequest, number: int) -> EtcdMember | None:
        return next(
            (it for it in self._members(request) if it.record.id == number), None
        )

    def _shown(self, request: AnyRequest, member: EtcdMember) -> Response:
        record, server = member
        scheme = self._urls(request).client_scheme
        return omit_defaults(
            ID=record.id,
            name=record.name,
            peerURLs=[record.url] if record.address else [],
            clientURLs=[f"{scheme}://{server.http}"] if server and server.http else [],
            isLearner=record.is_learner if server is None else not server.is_voter,
        )

    def _respond(self, request: AnyRequest, without: int = 0, **more: object) -> Answer:
        members = [it for it in self._members(request) if it.record.id != without]
        shown = [self._shown(request, member) for member in members]
        return self._backend.respond({**more, "members": shown})


def _parse(urls: list[str]) -> tuple[str, str]:
    """Return the scheme and the address of a request's peer URL."""
    if len(urls) > 1:
        raise wire.etcd_refusal(400, "a member of hraftd has only one peer URL")
    if parts := re.fullmatch(r"(https?)://([^/\s]+:[0-9]+)", "".join(urls).strip()):
        with suppress(ValueError):
            return parts[1], dialled_address(parts[2])
    raise EtcdError(400, _BAD_URLS)


def _lost_quorum(remaining: list[EtcdMember]) -> EtcdError:
    """Return etcd's error for a removal after which too few voters would respond."""
    if any(it.server and it.server.is_voter for it in remaining):
        return EtcdError(503, _UNHEALTHY)
    return wire.failed_precondition(_TOO_FEW_STARTED)
