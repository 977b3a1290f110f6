"""Carries out the remote calls that a member's HTTP API receives."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import msgspec
from twisted.python.failure import Failure

from hraftd.client.errors import Closed, Failed
from hraftd.common.parsing import quote_briefly
from hraftd.gateway.forwarding import OnFollower
from hraftd.gateway.pending import Pending
from hraftd.raft.errors import NotLeader
from hraftd.replicated.classes import MAX_ARGUMENT_BYTES
from hraftd.replicated.outcomes import RESULT, encode_outcome
from hraftd.replicated.remote_calls import KeyReused, tag_of
from hraftd.server.error_codes import ErrorCode
from hraftd.server.refusals import Refusal, invalid, unavailable, unknown

if TYPE_CHECKING:
    from collections.abc import Mapping
    from random import Random

    from hraftd.node.node import Node
    from hraftd.replicated.classes import Invocation
    from hraftd.replicated.json_calls import RemoteMethod
    from hraftd.replicated.queries import RemoteInterface
    from hraftd.replicated.service import ReplicatedService

#: JSON needs more space than the journal, for example for bytes and escapes.
MAX_BODY_BYTES = 6 * MAX_ARGUMENT_BYTES


class MemberCallee:
    """A member's :class:`hraftd.gateway.application.Callee`."""

    def __init__(
        self,
        interface: RemoteInterface,
        service: ReplicatedService[Any],
        node: Node,
        rng: Random,
    ) -> None:
        """:param rng: makes an idempotency key for each call that has none."""
        self.name = interface.name
        self._interface = interface
        self._service = service
        self._requests, self._server = node.requests, node.server
        self._rng = rng

    def call(self, name: str, body: bytes, key: str | None) -> Pending[bytes]:
        _, invocation = self._read(self._interface.commands, "command", name, body)
        self._check_available()
        if key is None:
            # No caller's key begins with a space.
            key = f" {self._rng.getrandbits(128)}"
        pending: Pending[bytes] = Pending()

        def finished(outcome: bytes, error: BaseException | None) -> None:
            try:
                result = _result(outcome, error)
            except Refusal as refusal:
                pending.resolve(Failure(refusal))
            else:
                pending.resolve(result)

        tag = tag_of(key, b"%b %b" % (name.encode(), body))
        self._service.call(invocation, finished, lambda: pending.is_done, tag)
        return pending

    def query(self, name: str, body: bytes) -> Pending[bytes]:
        method, invocation = self._read(self._interface.queries, "query", name, body)
        self._check_available()
        return Pending.run(self._query(method, invocation))

    async def _query(self, method: RemoteMethod, invocation: Invocation) -> bytes:
        try:
            await self._service.until_fresh()
            state = self._service.current_state()
        except Failed as error:
            raise _refusal(error) from None
        command = method.command
        outcome = command.run(state, command.decode(invocation.arguments))
        module = self._service.replica.application.cls.__module__
        return _result(encode_outcome(command.name, *outcome, module), None)

    def _read(
        self, methods: Mapping[str, RemoteMethod], kind: str, name: str, body: bytes
    ) -> tuple[RemoteMethod, Invocation]:
        """Find a method and check its arguments, before anything enters the log."""
        if not self._interface.is_served:
            raise Refusal(ErrorCode.PATH_NOT_FOUND, self._interface.not_served)
        if (method := methods.get(name)) is None:
            raise Refusal(
                ErrorCode.METHOD_NOT_FOUND,
                f"this member's version of {self.name} has no {kind} "
                f"{quote_briefly(name)}",
            )
        if len(body) > MAX_BODY_BYTES:
            message = f"the body is too large; the limit is {MAX_BODY_BYTES} bytes"
            raise Refusal(ErrorCode.TOO_LARGE, message)
        try:
            return method, method.command.encode((), method.read_arguments(body))
        except TypeError as error:
            raise invalid(
                f"the arguments do not match this member's version of {self.name}: "
                f"{str(error)[:500]}"
            ) from None
        except ValueError as error:
            raise Refusal(ErrorCode.TOO_LARGE, str(error)) from None

    def _check_available(self) -> None:
        """Refuse at once what would have to wait, so that the caller goes elsewhere."""
        requests = self._requests
        requests.check_write(OnFollower.FORWARD)
        try:
            self._service.current_state()
        except Failed as error:
            raise _refusal(error, ErrorCode.STALE) from None
        if self._server.consensus.leader_id is None:
            raise requests.refusal(NotLeader(None))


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
        raise unknown("the call has run, but this member no longer has its result")
    if outcome.startswith(RESULT):
        return outcome[1:]
    raised = msgspec.json.decode(outcome[1:], type=dict[str, msgspec.Raw])
    kind, message = (msgspec.json.decode(raised[key]) for key in ("type", "message"))
    raise Refusal(ErrorCode.APPLICATION_ERROR, f"{kind}: {message}", exception=raised)
