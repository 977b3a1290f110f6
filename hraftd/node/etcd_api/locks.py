"""etcd's lock and election services, which are built on :mod:`.queues`."""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple, NoReturn, cast

import msgspec
from twisted.internet.task import deferLater

from hraftd.node.etcd_api import wire
from hraftd.node.etcd_api.execution import TIMED_OUT
from hraftd.node.etcd_api.queues import Queue
from hraftd.node.etcd_api.rights import require, require_leases
from hraftd.node.kv.etcd.layout import KeyValue, name_of, omit_defaults
from hraftd.node.kv.etcd.requests import (
    Compare,
    DeleteRange,
    Fields,
    Grant,
    Int64,
    Operation,
    Put,
    Txn,
)
from hraftd.node.web.responses import etcd_error_content, json_answer, unbuffered
from hraftd.server.requests.refusals import Refusal

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.internet.interfaces import IReactorTime
    from twisted.web.http import Request

    from hraftd.node.etcd_api.backend import Backend
    from hraftd.node.etcd_api.keys import KeyService
    from hraftd.node.etcd_api.leases import LeaseService
    from hraftd.node.etcd_api.wire import Answer, Methods
    from hraftd.node.kv.etcd.layout import Response
    from hraftd.node.web.any_request import AnyRequest

#: As in etcd, a request without a lease gets a new one with this TTL.
_DEFAULT_TTL = 60

#: Seconds between checks on whether a slow observer has caught up.
_POLL_SECONDS = 0.1


class Named(Fields):
    """The fields of ``/v3/election/leader`` and ``/v3/election/observe``."""

    name: bytes = b""


class Lock(Named):
    lease: Int64 = 0


class Unlock(Fields):
    key: bytes = b""


class Campaign(Lock):
    value: bytes = b""


class LeaderKey(Lock):
    """What a campaign returns to its winner. ``rev`` is when the key was created."""

    key: bytes = b""
    rev: Int64 = 0

    @property
    def condition(self) -> Compare:
        """The condition that the key has kept its place."""
        return Compare(self.key, target="CREATE", create_revision=self.rev)


class Resign(Fields):
    leader: LeaderKey | None = None


class Proclaim(Resign):
    value: bytes = b""


class _Release(NamedTuple):
    """The outcome of the last attempt to delete a key."""

    succeeded: bool
    was_repeated: bool
    revision: int


class LockService:
    """Serves ``/v3/lock/...`` and ``/v3/election/...`` on one node."""

    def __init__(
        self,
        backend: Backend,
        keys: KeyService,
        leases: LeaseService,
        clock: IReactorTime,
    ) -> None:
        self._backend = backend
        self._keys = keys
        _, self._grant = leases.methods["lease/grant"]
        self._clock = clock
        self.methods: Methods = {
            "lock/lock": (Lock, self._lock),
            "lock/unlock": (Unlock, self._unlock),
            "election/campaign": (Campaign, self._campaign),
            "election/proclaim": (Proclaim, self._proclaim),
            "election/resign": (Resign, self._resign),
            "election/leader": (Named, self._leader),
            "election/observe": (Named, self._observe_in_json),
        }

    async def _lease_of(self, request: AnyRequest, fields: Lock) -> int:
        if fields.lease:
            return fields.lease
        require_leases(request.as_user, is_write=True)
        require(request.as_user, fields.name + b"/", fields.name + b"0", is_write=True)
        granted = await self._grant(request, Grant(TTL=_DEFAULT_TTL))
        text, _ = cast("Answer", granted)
        return int(msgspec.json.decode(text)["ID"])

    async def _lock(self, request: AnyRequest, fields: Lock) -> Answer:
        queue = Queue(self._backend, request, fields.name)
        lease = await self._lease_of(request, fields)
        place, revision = await queue.acquire(self._keys, lease, b"")
        return _json(key=place.key), revision

    async def _unlock(self, request: AnyRequest, fields: Unlock) -> Answer:
        backend = self._backend
        key = fields.key
        # This node's copy of the key is usually current, so first try without a read
        # barrier.
        if backend.store.record(name_of(key)):
            release = await self._release(request, _created_by(key, backend.revision))
            if release.succeeded:
                return _json(), release.revision
            if release.was_repeated:
                # The key may be a new lock, taken after an earlier attempt deleted it.
                raise wire.etcd_refusal(504, TIMED_OUT)
        await backend.until_fresh()
        release = await self._release(request, _created_by(key, backend.revision))
        return _json(), release.revision

    async def _release(self, request: AnyRequest, is_current: Compare) -> _Release:
        """Delete a key. The condition keeps a late attempt from deleting a new one."""
        delete = Operation(request_delete_range=DeleteRange(is_current.key))
        attempts = 0

        async def attempt() -> Answer:
            nonlocal attempts
            attempts += 1
            return await self._keys.execute(request, Txn([is_current], [delete]))

        text, revision = await self._backend.requests.repeat(attempt)
        return _Release(
            "succeeded" in msgspec.json.decode(text), attempts > 1, revision
        )

    async def _campaign(self, request: AnyRequest, fields: Campaign) -> Answer:
        queue = Queue(self._backend, request, fields.name)
        lease = await self._lease_of(request, fields)
        (key, rev, written), _ = await queue.acquire(self._keys, lease, fields.value)
        leader = omit_defaults(name=fields.name, key=key, rev=rev, lease=lease)
        return _json(leader=leader), written

    async def _proclaim(self, request: AnyRequest, fields: Proclaim) -> Answer:
        leader = _leader_of(fields)
        put = Put(leader.key, fields.value, await self._lease_of(request, leader))
        txn = Txn([leader.condition], [Operation(request_put=put)])
        text, revision = await self._keys.execute(request, txn)
        if "succeeded" not in msgspec.json.decode(text):
            raise wire.etcd_refusal(500, "election: not leader")
        return _json(), revision

    async def _resign(self, request: AnyRequest, fields: Resign) -> Answer:
        release = await self._release(request, _leader_of(fields).condition)
        return _json(), release.revision

    async def _leader(self, request: AnyRequest, fields: Named) -> Answer:
        leader, revision = await Queue(self._backend, request, fields.name).head()
        if not leader:
            raise wire.etcd_refusal(500, "election: no leader")
        return _json(kv=leader), revision

    async def observe(
        self, request: AnyRequest, fields: Named, send: Callable[[str, int], None]
    ) -> NoReturn:
        """Pass each leader and each of its values to ``send``, with the revision."""
        queue = Queue(self._backend, request, fields.name)
        sent: Response = {}
        leader, revision = await queue.head()
        while True:
            if leader and leader != sent:
                send(_json(kv=leader), revision)
                sent = leader
            while request.output.is_blocked:
                await deferLater(self._clock, _POLL_SECONDS)
            match await queue.next_change(leader, revision):
                case (index, name, bytes(record), _):
                    pair = KeyValue.of(name, record)
                    leader = msgspec.to_builtins(pair.shown())
                    revision = index
                case _:
                    leader, revision = await queue.head()

    async def _observe_in_json(self, request: AnyRequest, fields: Named) -> bytes:
        stream = cast("Request", request)

        def send(text: str, revision: int) -> None:
            if not stream.startedWriting:
                json_answer(request, 200, b"")
                stream.responseHeaders.removeHeader(b"Content-Length")
                unbuffered(request)
            result = wire.encode(self._backend.header(revision), text)
            stream.write(b'{"result":%b}\n' % result)

        try:
            await self.observe(request, fields, send)
        except Refusal as refusal:
            if not stream.startedWriting:
                raise
            return _json(error=etcd_error_content(refusal)).encode() + b"\n"


def _created_by(key: bytes, revision: int) -> Compare:
    """Return the condition that a key is absent, or no newer than a revision."""
    return Compare(key, b"", "CREATE", "LESS", create_revision=revision + 1)


def _leader_of(fields: Resign) -> LeaderKey:
    if fields.leader is None:
        raise wire.etcd_refusal(500, '"leader" field must be provided')
    return fields.leader


def _json(**fields: object) -> str:
    return msgspec.json.encode(fields).decode()
