"""The log command that carries an etcd request, and the function that evaluates it."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, assert_never

import msgspec
from msgspec.structs import astuple

from hraftd.node.kv.etcd import leases
from hraftd.node.kv.etcd.errors import EtcdError
from hraftd.node.kv.etcd.keys import KeyEvaluation
from hraftd.node.kv.etcd.leases import Prefixes  # noqa: TC001
from hraftd.node.kv.etcd.requests import (
    DeleteRange,
    Grant,
    KeepAlive,
    ListLeases,
    Put,
    Range,
    Revoke,
    Sweep,
    TimeToLive,
    Txn,
)

if TYPE_CHECKING:
    from hraftd.node.kv.etcd.layout import Response
    from hraftd.node.kv.etcd.requests import Request, WriteRequest
    from hraftd.node.kv.etcd.view import Steps, View


class EtcdCommand(msgspec.Struct, frozen=True, omit_defaults=True):
    """A log command that carries one etcd request. Exactly one request field is set."""

    put: Put | None = None
    delete_range: DeleteRange | None = None
    txn: Txn | None = None
    grant: Grant | None = None
    keep_alive: KeepAlive | None = None
    revoke: Revoke | None = None
    sweep: Sweep | None = None
    #: The prefixes that the user may write. Only the state knows which keys are
    #: attached to a lease, so this cannot be checked before the command is applied.
    writable: Prefixes = None

    def __post_init__(self) -> None:
        requests = astuple(self)[:-1]
        if len(requests) - requests.count(None) != 1:
            raise ValueError("an etcd command must have exactly one request")
        if self.grant is not None and not 1 <= self.grant.TTL < 10**15:
            raise ValueError("the lease TTL is out of range")

    @classmethod
    def of(cls, request: WriteRequest, writable: Prefixes = None) -> EtcdCommand:
        """Return the command for a request, with the user's writable prefixes."""
        fields: dict[str, Any] = {_FIELDS[type(request)]: request}
        return cls(**fields, writable=writable)

    @property
    def request(self) -> WriteRequest:
        request: WriteRequest = next(filter(None, astuple(self)))
        return request


_FIELDS = {
    Put: "put",
    DeleteRange: "delete_range",
    Txn: "txn",
    Grant: "grant",
    KeepAlive: "keep_alive",
    Revoke: "revoke",
    Sweep: "sweep",
}


class Evaluated(msgspec.Struct, frozen=True):
    """The result of evaluating a request. A rejected request changes nothing."""

    #: The HTTP status.
    status: int
    #: :attr:`grpc_code` for an error, and :attr:`revision` for a success. They share
    #: the encoded field ``grpc``, because older followers refuse any other field.
    code_or_revision: int = msgspec.field(name="grpc")
    #: The response as a JSON object without its header, or an error message.
    text: str
    #: Whether it was a transaction whose comparisons did not hold.
    ran_else: bool

    @property
    def revision(self) -> int:
        """The revision for the header of a success; 0 if it is the entry's index."""
        return self.code_or_revision

    @property
    def grpc_code(self) -> int:
        """The gRPC code of an error; 0 if the HTTP status implies it."""
        return self.code_or_revision


def evaluate(view: View, request: Request, rights: Prefixes) -> Steps[Evaluated]:
    """
    Evaluate a request, and record its changes in ``view``.

    :param rights: the key prefixes that the user may write, or may read if the request
        is read-only.
    """
    changes_before = dict(view.changes)
    try:
        response = yield from _respond(view, request, rights)
    except EtcdError as error:
        view.discard(keeping=changes_before)
        return Evaluated(error.status, error.grpc, str(error), ran_else=False)
    ran_else = isinstance(request, Txn) and "succeeded" not in response
    text = msgspec.json.encode(response).decode()
    return Evaluated(200, view.header_revision, text, ran_else)


def _respond(view: View, request: Request, rights: Prefixes) -> Steps[Response]:
    match request:
        case Put() | Range() | DeleteRange() | Txn():
            return (yield from KeyEvaluation(view, rights).run(request))
        case Grant():
            return (yield from leases.grant(view, request))
        case KeepAlive():
            return leases.keep_alive(view, request, rights)
        case Revoke():
            return (yield from leases.revoke(view, request, rights))
        case Sweep():
            return (yield from leases.sweep(view, request))
        case TimeToLive():
            return (yield from leases.time_to_live(view, request, rights))
        case ListLeases():
            return (yield from leases.list_leases(view, rights))
        case _:
            assert_never(request)
