"""Carries out the remote calls that a member's HTTP API receives."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Any

import msgspec
from twisted.python.failure import Failure

from hraftd.client.errors import Closed, Failed
from hraftd.client.failover.retry import REPEATED_FOR
from hraftd.common.overload.time_slicer import TimeSlicer
from hraftd.common.parsing import quote_briefly
from hraftd.common.tracebacks import without_traceback
from hraftd.node.gateway import availability
from hraftd.node.gateway.availability import Need
from hraftd.node.gateway.forwarding import OnFollower
from hraftd.node.gateway.pending import Pending
from hraftd.raft.errors import NotLeader
from hraftd.replicated.code.guards import read_only
from hraftd.replicated.journal.outcomes import RESULT, encode_outcome
from hraftd.replicated.journal.remote_calls import KeyReused, tag_of
from hraftd.server.requests.error_codes import ErrorCode
from hraftd.server.requests.refusals import Refusal, invalid, unavailable, unknown

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping
    from random import Random

    from twisted.internet.interfaces import IReactorTime

    from hraftd.node.gateway.writes.user_check import Writer
    from hraftd.node.node import Node
    from hraftd.replicated.classes import Invocation
    from hraftd.replicated.remote.json_calls import RemoteMethod
    from hraftd.replicated.remote.queries import RemoteInterface
    from hraftd.replicated.runtime.service import ReplicatedService


#: Checking a body up to this size takes no noticeable time.
_MAX_INLINE_CHECK_BYTES = 2048

_NO_RESULT = "the call has run, but this member no longer has its result"


class MemberCallee:
    """A member's :class:`hraftd.node.gateway.application.Callee`."""

    def __init__(
        self,
        interface: RemoteInterface,
        service: ReplicatedService[Any],
        node: Node,
        clock: IReactorTime,
        rng: Random,
    ) -> None:
        """:param rng: makes an idempotency key for each call that has none."""
        self.name = interface.name
        self._interface = interface
        self._service = service
        self._gateway = node.gateway
        self._server = node.server
        self._rng = rng
        self._clock = clock
        self._time_slicer = TimeSlicer(clock, load_shedder=node.gateway.load_shedder)

    @property
    def applied_index(self) -> int:
        return self._gateway.applied_index

    def call(
        self,
        name: str,
        body: bytes,
        key: str | None,
        since: int | None = None,
        user: Writer | None = None,
    ) -> Pending[bytes]:
        if key is not None and self._service.suspensions.backlog_since() is not None:
            # The caller may have repeated this call elsewhere in the meantime.
            return self.retry(name, body, key, None, since, user)
        call = partial(self._call, name, body, key, since, user)
        if since is not None and self._gateway.attempts.is_ahead(since):
            # Either this member is behind, or the index is from another cluster.
            self._check_served()
            return Pending.run(self._when_fresh(call))
        if len(body) > _MAX_INLINE_CHECK_BYTES:
            return Pending.run(self._call_later(call))
        return call()

    async def _call_later(self, call: Callable[[], Pending[bytes]]) -> bytes:
        pending = await self._in_time_slice(call)
        return await pending.as_deferred()

    def _call(
        self,
        name: str,
        body: bytes,
        key: str | None,
        since: int | None,
        user: Writer | None,
    ) -> Pending[bytes]:
        """Queue a call that has not run up to the index ``since``."""
        self._check_served()
        is_repeatable = key is not None
        if key is None:
            # No caller's key begins with a space.
            key = f" {self._rng.getrandbits(128)}"
        tag = _tag(name, body, key)
        pending: Pending[bytes] = Pending()
        finished = partial(_resolve, pending)
        try:
            _, invocation = self._read(self._interface.commands, "command", name, body)
        except Refusal:
            # An earlier version of the class may have accepted the first attempt.
            if (earlier := self._service.replica.remote_calls.find(tag)) is None:
                raise
            finished(*earlier)
            return pending
        self._check_available()
        if reason := self._service.remote_call_obstacle(invocation):
            raise unavailable(ErrorCode.MEMBER_OUTDATED, reason)
        if (earlier := self._service.replica.remote_calls.find(tag)) is not None:
            finished(*earlier)
            return pending
        attempts = self._service.attempts
        renewed = attempts.renew(tag, since) if is_repeatable else since
        if renewed is None and since is not None:
            raise attempts.refusal(since)
        self._service.call(
            invocation, finished, lambda: pending.is_done, tag, renewed, user
        )
        return pending

    def retry(
        self,
        name: str,
        body: bytes,
        key: str,
        age: float | None,
        since: int | None = None,
        user: Writer | None = None,
    ) -> Pending[bytes]:
        """
        Make a call that may have run already, unless its key may have been forgotten.

        :param age: ``None`` if the caller has stated none, so it is still young.
        """
        self._check_served()
        arrived = self._service.suspensions.backlog_since()
        if arrived is None:
            arrived = self._clock.seconds()
        began = arrived - (REPEATED_FOR if age is None else age)
        resume = partial(
            self._resume, name, body, key, since, user, began, has_age=age is not None
        )
        return Pending.run(self._when_fresh(resume))

    async def _when_fresh(self, resume: Callable[[], Pending[bytes]]) -> bytes:
        self._check_available()
        try:
            # A copy that lags may not know yet that the others have forgotten the key.
            await self._service.until_fresh()
        except Failed as error:
            raise _refusal(error) from None
        pending = await self._in_time_slice(resume)
        return await pending.as_deferred()

    def _resume(
        self,
        name: str,
        body: bytes,
        key: str,
        since: int | None,
        user: Writer | None,
        began: float,
        *,
        has_age: bool,
    ) -> Pending[bytes]:
        """Answer a retry from the record, or make the call if it has never run."""
        remote_calls = self._service.replica.remote_calls
        earlier = remote_calls.find(_tag(name, body, key))
        if earlier is None:
            # With an index, the call itself finds out whether history has broken.
            unbroken = self._gateway.attempts.seconds_unbroken(0)
            age = self._clock.seconds() - began
            may_be_undone = has_age and since is None and age >= unbroken
            if remote_calls.remembers_since(began) and not may_be_undone:
                return self._call(name, body, key, since, user)
            if not has_age:
                # A caller that is still waiting just tries again.
                raise unavailable(
                    ErrorCode.STALE,
                    "this member was suspended, and cannot tell how old this call is",
                )
            raise Refusal(
                ErrorCode.CALL_FORGOTTEN,
                "this member cannot tell whether a call of that age has run",
            )
        if has_age and earlier == (b"", None):
            raise Refusal(ErrorCode.CALL_FORGOTTEN, _NO_RESULT)
        pending: Pending[bytes] = Pending()
        _resolve(pending, *earlier)
        return pending

    def query(
        self, name: str, body: bytes, *, is_local: bool = False
    ) -> Pending[bytes]:
        self._check_served()
        return Pending.run(self._query(name, body, is_local=is_local))

    async def _query(self, name: str, body: bytes, *, is_local: bool) -> bytes:
        read = partial(self._read, self._interface.queries, "query", name, body)
        method, invocation = await self._in_time_slice(read)
        try:
            if is_local:
                availability.require(self._server, Need.LOCAL_READ)
            else:
                self._check_available()
                await self._service.until_fresh()
            outcome = await self._in_time_slice(partial(self._run, method, invocation))
        except Failed as error:
            code = ErrorCode.STALE if is_local else ErrorCode.NO_LEADER
            raise _refusal(error, code) from None
        return _result(outcome, None)

    def _run(self, method: RemoteMethod, invocation: Invocation) -> bytes:
        command = method.command
        state = self._service.current_state()
        application = self._service.replica.application
        # Encoding the outcome runs the query's iterator, if it has returned one.
        with read_only(state):
            arguments = command.decode(invocation.arguments)
            # In a variable, an exception would form a cycle with this frame.
            return encode_outcome(application, command, command.run(state, arguments))

    async def _in_time_slice[T](self, work: Callable[[], T]) -> T:
        """
        Run slow work once the time slicer allows it, and return its result.

        A burst of calls therefore cannot delay heartbeats, and the work is dropped if
        its caller leaves.
        """
        if not self._time_slicer.has_time():
            await self._time_slicer.wait()
        try:
            return work()
        finally:
            self._time_slicer.done()

    def _read(
        self, methods: Mapping[str, RemoteMethod], kind: str, name: str, body: bytes
    ) -> tuple[RemoteMethod, Invocation]:
        """Find a method and check its arguments, before anything enters the log."""
        if (method := methods.get(name)) is None:
            raise Refusal(
                ErrorCode.METHOD_NOT_FOUND,
                f"this member's version of {self.name} has no {kind} "
                f"{quote_briefly(name)}",
            )
        if method.command.is_retired:
            message = f"{self.name}.{name} is retired in this member's version"
            raise Refusal(ErrorCode.METHOD_NOT_FOUND, message)
        try:
            return method, method.read_call(body)
        except TypeError as error:
            raise invalid(
                f"the arguments do not match this member's version of {self.name}: "
                f"{str(error)[:500]}"
            ) from None
        except ValueError as error:
            raise Refusal(ErrorCode.TOO_LARGE, str(error)) from None

    def _check_served(self) -> None:
        if not self._interface.is_served:
            raise Refusal(ErrorCode.PATH_NOT_FOUND, self._interface.not_served)

    def _check_available(self) -> None:
        """
        Raise a ``Refusal`` if this member cannot serve a call without waiting.

        The caller can then try another member at once.
        """
        gateway = self._gateway
        gateway.check_write(OnFollower.FORWARD)
        availability.require(self._server, Need.KEEPING_UP)
        try:
            self._service.current_state()
        except Failed as error:
            raise _refusal(error, ErrorCode.STALE) from None
        if self._server.consensus.leader_id is None:
            raise gateway.refusal(NotLeader(None))


def _tag(name: str, body: bytes, key: str) -> bytes:
    return tag_of(key, b"%b %b" % (name.encode(), body))


def _resolve(
    pending: Pending[bytes], outcome: bytes, error: BaseException | None
) -> None:
    try:
        result = _result(outcome, error)
    except Refusal as refusal:
        pending.resolve(without_traceback(Failure(refusal), Refusal))
    else:
        pending.resolve(result)


def _refusal(error: Failed, code: ErrorCode = ErrorCode.NO_LEADER) -> Refusal:
    if isinstance(error, Closed):
        code = ErrorCode.STOPPING
    return unavailable(ErrorCode(error.code) if error.code else code, str(error))


def _result(outcome: bytes, error: BaseException | None) -> bytes:
    """
    Return the JSON of a result.

    :param error: why the call has no outcome, if it has none.
    :raises Refusal: if there is no result.
    """
    if isinstance(error, Failed):
        raise _refusal(error)
    if isinstance(error, KeyReused):
        raise Refusal(
            ErrorCode.IDEMPOTENCY_KEY_REUSED,
            "this idempotency key was already used for a different call",
        )
    if error is not None:
        raise unknown(str(error))
    if not outcome:
        raise unknown(_NO_RESULT)
    if outcome.startswith(RESULT):
        return outcome[1:]
    raised = msgspec.json.decode(outcome[1:], type=dict[str, msgspec.Raw])
    kind, message = (msgspec.json.decode(raised[key]) for key in ("type", "message"))
    raise Refusal(ErrorCode.APPLICATION_ERROR, f"{kind}: {message}", exception=raised)
