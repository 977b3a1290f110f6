"""
Requests, answers and errors in etcd's JSON.

Bytes are in base64. Numbers of 64 bits are answered as strings, and taken as either.
Fields that are zero, false or empty are left out. A request with a field that is not
here is refused, so no option is ignored.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated, Any, TypeAlias, cast

import msgspec

from hraftd.server.refusals import Refusal
from hraftd.web.answers import answer

if TYPE_CHECKING:
    from hraftd.web.answers import Reply

#: What is answered, by the names of the fields.
Answer: TypeAlias = dict[str, Any]

_Number: TypeAlias = Annotated[int, msgspec.Meta(ge=0, le=2**63 - 1)]

#: A name that etcd also takes as a number; see :func:`which`.
_Name: TypeAlias = str | int


#: Each transaction takes three levels of JSON, which stays within hraftd's usual limit.
MAX_TXN_NESTING = 32
NESTED_TOO_DEEPLY = f"transactions are nested more than {MAX_TXN_NESTING} levels deep"


class Fields(msgspec.Struct, forbid_unknown_fields=True):
    """The fields of a request; alone, those of a request that has none."""


class Keys(Fields):
    key: bytes = b""
    range_end: bytes = b""


class Range(Keys):
    limit: _Number = 0
    revision: _Number = 0
    sort_order: _Name = 0
    sort_target: _Name = 0
    serializable: bool = False
    keys_only: bool = False
    count_only: bool = False


class Put(Fields):
    key: bytes = b""
    value: bytes = b""
    lease: _Number = 0
    prev_kv: bool = False
    ignore_value: bool = False
    ignore_lease: bool = False


class DeleteRange(Keys):
    prev_kv: bool = False


class Compare(Keys):
    target: _Name = 0
    result: _Name = 0
    version: _Number = 0
    create_revision: _Number = 0
    mod_revision: _Number = 0
    value: bytes = b""
    lease: _Number = 0


class Operation(Fields):
    """One of these requests, in a transaction."""

    request_range: Range | None = None
    request_put: Put | None = None
    request_delete_range: DeleteRange | None = None
    request_txn: Txn | None = None

    @property
    def request(self) -> Fields:
        """The one that is there."""
        found = [one for one in msgspec.structs.astuple(self) if one is not None]
        if len(found) != 1:
            raise Refusal(400, "an operation of a transaction is one request")
        return cast("Fields", found[0])


class Txn(Fields):
    compare: list[Compare] = []
    success: list[Operation] = []
    failure: list[Operation] = []

    def check_nesting(self) -> None:
        """Refuse more than :data:`MAX_TXN_NESTING` levels, this one included."""
        level = [self]
        for _ in range(MAX_TXN_NESTING):
            level = [
                operation.request_txn
                for txn in level
                for operation in (*txn.success, *txn.failure)
                if operation.request_txn is not None
            ]
        if level:
            raise Refusal(400, NESTED_TOO_DEEPLY)


#: The names of requests in a transaction, and of the methods that carry them out.
KINDS = {Range: "range", Put: "put", DeleteRange: "delete_range", Txn: "txn"}


class Lease(Fields):
    ID: _Number = 0
    TTL: _Number = 0
    keys: bool = False


class Authenticate(Fields):
    name: str = ""
    password: str = ""


class WatchCreation(Keys):
    start_revision: _Number = 0
    progress_notify: bool = False
    filters: list[_Name] = []
    prev_kv: bool = False


class Watch(Fields):
    create_request: WatchCreation | None = None


def which(name: _Name, *names: str) -> int:
    """Return the place of a name among these, or the number that stands for it."""
    if name not in (*names, *range(len(names))):
        raise Refusal(400, f"{name!r} is none of {', '.join(names)}")
    return names.index(name) if isinstance(name, str) else name


#: Stands for the revision of a write that is not in the log yet.
NOW = object()


def encode(answer: object, revision: int) -> bytes:
    """Return an answer as JSON, with this revision wherever :data:`NOW` is."""
    return msgspec.json.encode(answer, enc_hook=lambda _: str(revision))


def filled(**fields: Any) -> Answer:
    """Return fields as etcd writes them."""
    return {
        name: str(value) if type(value) is int else value
        for name, value in fields.items()
        if value
    }


#: Said of a write that may have happened.
TIMED_OUT = "etcdserver: request timed out"

#: What gRPC calls an error, by its status in HTTP. Clients look at the sentence first,
#: then at this code. 14 is the one after which they ask another node.
_CODES = {400: 3, 401: 16, 403: 7, 404: 5, 412: 9, 413: 8, 429: 8, 501: 12}
_CODES |= {421: 14, 503: 14, 504: 14}


def refused(request: Reply, refusal: Refusal) -> bytes:
    """Answer a request that was not carried out, or may not have been."""
    # After these words Patroni authenticates again.
    is_stranger = refusal.code == 401
    sentence = "etcdserver: invalid auth token" if is_stranger else refusal.sentence
    code = refusal.more.get("grpc", _CODES.get(refusal.code, 2))
    if refusal.retry_after is not None:
        request.setHeader(b"Retry-After", b"%d" % refusal.retry_after)
    content = {"error": sentence, "message": sentence, "code": code}
    return answer(request, refusal.code, content)
