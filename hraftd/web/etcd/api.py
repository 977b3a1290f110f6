"""The paths of etcd's JSON API, and what is checked before a request is carried out."""

from __future__ import annotations

from hashlib import sha256
from typing import TYPE_CHECKING, Any

import msgspec
from twisted.internet.defer import CancelledError, Deferred, gatherResults

from hraftd.gateway.reads import no_member
from hraftd.security.users import basic_authorization
from hraftd.server.refusals import Refusal
from hraftd.values import ReadLevel
from hraftd.web.answers import failed, json_answer, send
from hraftd.web.etcd import wire
from hraftd.web.etcd.attempts import Attempt, change, parts_of
from hraftd.web.etcd.leases import Leases
from hraftd.web.etcd.overtaken import SENT_ON, Overtaken
from hraftd.web.etcd.state import State
from hraftd.web.etcd.stored import LEASES, name_of, span_of
from hraftd.web.etcd.watching import EtcdWatcher
from hraftd.web.etcd.wire import Answer, encode, filled
from hraftd.web.parsing.target import check_key, shown

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable
    from typing import TypeAlias

    from twisted.python.failure import Failure

    from hraftd.security.users import User
    from hraftd.web.parts import Parts
    from hraftd.web.request import Request

    #: Returns an answer and its revision.
    _Method: TypeAlias = Callable[[Request, Any], Awaitable[tuple[Answer, int]]]

#: The version that clients are told. It decides which paths and fields they use.
VERSION = "3.4.0"

#: The ends of the paths whose requests change nothing.
_READS = ("range", "timetolive", "leases", "list", "status", "authenticate", "watch")


def _id(name: str) -> int:
    """Return the number that stands for a name: etcd has no names here."""
    return int.from_bytes(sha256(name.encode()).digest()[:8], "big") | 1


class EtcdAPI:
    """Answers the requests to ``/version`` and ``/v3/...`` of one node."""

    def __init__(self, parts: Parts) -> None:
        self._parts = parts
        self._server = parts.server
        self._state = State(parts)
        self._overtaken = Overtaken(parts)
        leases = Leases(parts, self._state)
        #: By path: the fields of a request, and what carries it out.
        self.methods: dict[str, tuple[type[wire.Fields], _Method]] = {
            "kv/range": (wire.Range, self._range),
            "kv/put": (wire.Put, self._write),
            "kv/deleterange": (wire.DeleteRange, self._write),
            "kv/txn": (wire.Txn, self._write),
            "cluster/member/list": (wire.Fields, self._members),
            "maintenance/status": (wire.Fields, self._status),
            "auth/authenticate": (wire.Authenticate, self._authenticate),
            "watch": (wire.Watch, self._watch),
        }
        for name in ("grant", "keepalive", "revoke", "timetolive", "leases"):
            method = wire.Lease, getattr(leases, name)
            # Some clients have them under "kv".
            self.methods[f"lease/{name}"] = self.methods[f"kv/lease/{name}"] = method
        parts.traffic.know_paths(["/version", *map("/v3/{}".format, self.methods)])

    def render(self, request: Request) -> None:
        """Answer a request whose header was checked."""
        answering = Deferred.fromCoroutine(self._answer(request))
        # Nobody waits any more when the client is gone.
        request.notifyFinish().addErrback(lambda _: answering.cancel())
        answering.addErrback(self._failed, request)
        answering.addCallback(
            lambda body: None if request.channel is None else send(request, body)
        )

    def _failed(self, failure: Failure, request: Request) -> bytes:
        if isinstance(failure.value, Refusal):
            return wire.refused(request, failure.value)
        return b"" if failure.check(CancelledError) else failed(request, failure)

    async def _answer(self, request: Request) -> bytes:
        if request.path == b"/version":
            versions = {"etcdserver": VERSION, "etcdcluster": VERSION}
            return json_answer(request, 200, encode(versions, 0))
        name = request.path.removeprefix(b"/v3/").decode("ascii", "replace")
        request.only_reads = name.rsplit("/")[-1] in _READS
        if name not in self.methods or request.method != b"POST":
            raise Refusal(501, f"hraftd does not know {shown(name)} of etcd's API")
        kind, carry_out = self.methods[name]
        try:
            body = request.content.read() or b"{}"
            fields = msgspec.json.decode(body, type=kind, strict=False)
        except (msgspec.DecodeError, UnicodeDecodeError) as error:
            raise Refusal(400, str(error)) from None
        except RecursionError:
            raise Refusal(400, wire.NESTED_TOO_DEEPLY) from None
        if isinstance(fields, wire.Txn):
            fields.check_nesting()
        if not self._server.is_member:
            raise no_member(self._server)
        if kind is wire.Lease:
            _require(request.as_user, LEASES, is_write=True)
        answer, revision = await carry_out(request, fields)
        if name == "watch":
            return b""
        answer["header"] = self._header(revision)
        if name == "lease/keepalive":
            answer = {"result": answer}
        return json_answer(request, 200, encode(answer, revision) + b"\n")

    def _header(self, revision: int) -> Answer:
        return filled(
            cluster_id=_id(self._server.cluster_id or ""),
            member_id=_id(self._server.server_id),
            revision=revision,
            raft_term=self._server.consensus.current_term,
        )

    async def _range(self, request: Request, fields: wire.Range) -> tuple[Answer, int]:
        self._check(request, fields)
        level = ReadLevel.LOCAL if fields.serializable else ReadLevel.LINEARIZABLE
        await self._state.until_fresh(level)
        attempt = Attempt(self._state, is_fresh=True)
        return await attempt.range(fields), max(attempt.revisions)

    async def _write(
        self, request: Request, fields: wire.Put | wire.DeleteRange | wire.Txn
    ) -> tuple[Answer, int]:
        names = self._check(request, fields)
        request.note_target(tuple((name, "") for name in names))
        if not (isinstance(fields, wire.Txn) and request.getHeader(SENT_ON)):
            return await change(self._state, self._overtaken, fields)
        writes = [Deferred.fromCoroutine(self._one(each)) for each in fields.success]
        return {"responses": await gatherResults(writes, consumeErrors=True)}, 0

    async def _one(self, write: wire.Operation) -> object:
        """Carry out a write that a follower has sent on; return what it is told."""
        try:
            answer = await change(self._state, None, write.request)
        except Refusal as refusal:
            return {"refusal": (refusal.code, refusal.sentence, refusal.more)}
        return msgspec.Raw(encode({"answer": answer}, answer[1]))

    def _check(self, request: Request, fields: wire.Fields) -> list[str]:
        """Check limits and rights; return the first key of each part of a request."""
        names = []
        limits = self._parts.requests.limits
        for part in parts_of(fields):
            key, range_end = part.key, getattr(part, "range_end", b"")
            if not key:
                raise Refusal(400, "etcdserver: key is not provided")
            name = name_of(key)
            check_key(name, limits)
            if isinstance(part, wire.Put) and len(part.value) > limits.max_value_bytes:
                raise Refusal(400, "etcdserver: request is too large")
            names.append(name)
            if len(names) > limits.max_operations:
                raise Refusal(400, "etcdserver: too many operations in txn request")
            is_write = isinstance(part, wire.Put | wire.DeleteRange)
            prefix = span_of(key, range_end).prefix if range_end else name
            _require(request.as_user, prefix, is_write=is_write)
        return names

    async def _watch(self, request: Request, fields: wire.Watch) -> tuple[Answer, int]:
        create = fields.create_request
        if create is None or create.prev_kv:
            raise Refusal(501, "a watch takes one create_request here, without prev_kv")
        self._check(request, create)
        self._parts.watchers.check_room()
        self._parts.watchers.check_not_cut_off()
        complete_after = self._parts.watchers.complete_after()
        if 0 < create.start_revision <= complete_after >= self._state.applied:
            # Patroni watches from the revision that it has read, and reads again at
            # once when that is too old. So there has to be a later one.
            await self._state.until_fresh(ReadLevel.STRONG)
        json_answer(request, 200, b"")
        request.responseHeaders.removeHeader(b"Content-Length")
        watcher = EtcdWatcher(self._parts.watchers, request, create, self._header)
        prefix = watcher.prefix
        request.still_allows = lambda user: user.may_read(prefix)
        await watcher.over
        return {}, 0

    async def _members(self, request: Request, _: wire.Fields) -> tuple[Answer, int]:
        scheme = "https" if request.isSecure() else "http"
        members = [
            filled(
                ID=_id(server.id),
                name=server.id,
                peerURLs=[f"{scheme}://{server.raft}"],
                clientURLs=[f"{scheme}://{server.http}"] if server.http else [],
            )
            for server in self._server.consensus.configuration.servers
        ]
        return {"members": members}, self._state.applied

    async def _status(self, request: Request, _: wire.Fields) -> tuple[Answer, int]:
        status = self._server.status()
        leader, index = status.leader and _id(status.leader.id), status.last_log_index
        size = status.snapshot_bytes
        answer = filled(version=VERSION, dbSize=size, leader=leader, raftIndex=index)
        return answer, self._state.applied

    async def _authenticate(
        self, request: Request, fields: wire.Authenticate
    ) -> tuple[Answer, int]:
        if self._parts.permissions is None:
            raise Refusal(412, "etcdserver: authentication is not enabled")
        # Clients send the token as the whole header.
        token = basic_authorization(f"{fields.name}:{fields.password}")
        request.requestHeaders.setRawHeaders(b"Authorization", [token])
        try:
            self._parts.permissions.check(request)
        except Refusal as refusal:
            if refusal.code != 401:
                raise
            why = "invalid user ID or password"
            raise Refusal(400, f"etcdserver: authentication failed, {why}") from None
        return {"token": token.decode("ascii")}, self._state.applied


def _require(user: User | None, prefix: str, *, is_write: bool) -> None:
    """Check that a user may read or write all keys of hraftd with a prefix."""
    if user is None or (user.may_write if is_write else user.may_read)(prefix):
        return
    raise Refusal(403 if user.is_known else 401, "etcdserver: permission denied")
