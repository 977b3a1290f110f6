"""
Decodes requests in etcd's JSON format, and encodes responses.

Bytes are base64-encoded, and numbers may be strings. As in etcd, base64 may contain
line breaks, names may be in camelCase, ``null`` means the default, and unknown fields
are ignored.

``docs/reference/etcd.rst`` lists the main differences from etcd. These are the rare
ones:

- In JSON, errors also have an ``error`` field, granting an existing lease gets a 412,
  base64 must be standard and padded, and enum values such as ``"1"`` and ``"ascend"``
  are refused. Malformed requests get hraftd's own messages, and booleans may be ``1``
  or ``"true"``.
- An unknown enum value or a negative ``start_revision`` is refused.
- A transaction may never put a key and delete a range that contains it. etcd sometimes
  allows that.
- In a transaction, a range with a negative ``revision`` reads the current keys even
  after a compaction.
- Repeating a lock or a campaign writes its key again, and a campaign fails if its lease
  has ended. Their errors keep their own codes, which etcd replaces with ``Unknown``.
- ``dbSize`` and ``dbSizeInUse`` are both the size of the current keys and values. On a
  secure cluster, ``defrag`` and ``auth status`` need only a user who can read. The
  member list's header has a revision.
- The status has etcd 3.6's ``storageVersion`` and ``dbSizeQuota``, but no
  ``downgradeInfo``. Without a quota, ``dbSizeQuota`` is the largest 64-bit integer. The
  reported version does not change the format of snapshots.
- ``/version`` lacks etcd 3.6's ``storage``, on which etcd3-py would fail.
"""

from __future__ import annotations

import re
from functools import cache, lru_cache
from typing import TYPE_CHECKING, Any, get_args

import msgspec

from hraftd.node.kv.etcd.checks import NESTED_TOO_DEEPLY
from hraftd.node.kv.etcd.errors import EtcdError
from hraftd.node.kv.etcd.requests import Fields, Keys, name_in
from hraftd.server.requests.error_codes import ErrorCode
from hraftd.server.requests.refusals import Refusal

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from hraftd.node.kv.etcd.commands import Evaluated
    from hraftd.node.kv.etcd.view import Steps
    from hraftd.node.web.any_request import AnyRequest

    #: A response without its header, as the state machine writes it, and its revision.
    type Answer = tuple[str, int]
    #: Takes a request and its fields. A stream returns the rest of its HTTP body.
    type Handler = Callable[[Any, Any], Awaitable[Answer | bytes]]
    #: For each path, the type of its request's fields, and its handler.
    type Methods = dict[str, tuple[type[Fields], Handler]]


#: A response's cluster id, member id, revision and term.
type Header = tuple[int, int, int, int]
HEADER = b'{"cluster_id":"%d","member_id":"%d","revision":"%d","raft_term":"%d"}'

#: The average number of containers (objects and lists) and of fields allowed for each
#: operation in a transaction.
_CONTAINERS_PER_OPERATION = 3
_FIELDS_PER_OPERATION = 16

#: How many objects are normalised before yielding to the reactor, and the body size
#: above which decoding yields at all.
_AT_ONCE = 300
LONG_BYTES = 1 << 15

_WORD_BREAK = re.compile(r"(?<=[a-z])[A-Z](?=[a-z]|$)")

#: The fields that are in base64.
_BYTES_FIELDS = ("key", "range_end", "value", "name")

TOO_MANY_OPERATIONS = "etcdserver: too many operations in txn request"
EMPTY_RANGE = "mvcc: watcher range is empty"


class Authenticate(Fields):
    """The fields of ``/v3/auth/authenticate``."""

    name: str = ""
    password: str = ""


class Compaction(Fields):
    """The fields of ``/v3/kv/compaction``."""

    revision: int = 0
    #: Waits until the old values have left the disk, where hraftd keeps none.
    physical: bool = False


class Hash(Fields):
    """The fields of ``/v3/maintenance/hashkv``."""

    revision: int = 0


class MemberList(Fields):
    """The fields of ``/v3/cluster/member/list``."""

    linearizable: bool = False


class MemberAdd(Fields):
    """The fields of ``/v3/cluster/member/add``."""

    peerURLs: list[str] = []
    isLearner: bool = False


class MemberChange(Fields):
    """The fields of ``/v3/cluster/member/promote``, ``remove`` and ``update``."""

    ID: int = 0
    peerURLs: list[str] = []


class MoveLeader(Fields):
    """The fields of ``/v3/maintenance/transfer-leadership``."""

    targetID: int = 0


class Alarm(Fields):
    """The fields of ``/v3/maintenance/alarm``."""

    action: str | int = "GET"
    #: As in etcd, this does not narrow a list of alarms.
    memberID: int = 0
    alarm: str | int = "NONE"

    def __post_init__(self) -> None:
        self.action = name_in(self.action, "GET", "ACTIVATE", "DEACTIVATE")
        self.alarm = name_in(self.alarm, "NONE", "NOSPACE", "CORRUPT")


class WatchCreation(Keys):
    """The ``create_request`` of a watch."""

    start_revision: int = 0
    progress_notify: bool = False
    filters: list[str | int] = []
    prev_kv: bool = False
    #: A request has only one watch, whose id is 0.
    watch_id: int = 0
    #: Allows a large revision to be split into several messages.
    fragment: bool = False

    def __post_init__(self) -> None:
        self.filters = [name_in(each, "NOPUT", "NODELETE") for each in self.filters]
        # Only in a watch does etcd treat an empty key as the smallest key.
        self.key = self.key or b"\0"
        if not 0 <= self.start_revision < 2**63:
            raise ValueError("start_revision is out of range")
        if self.watch_id:
            raise ValueError("watch_id is not supported")


class Watch(Fields):
    """The fields of ``/v3/watch``."""

    create_request: WatchCreation | None = None


def decode[FieldsT: Fields](
    body: bytes, kind: type[FieldsT], max_operations: int
) -> Steps[FieldsT]:
    """
    Decode a request's JSON body into an instance of ``kind``.

    :raises Refusal: if the body is malformed, or contains more objects, arrays or
        fields than a request with ``max_operations`` operations would need. That limit
        is checked before parsing, by counting braces, brackets and commas, none of
        which can occur in base64.
    """
    containers = body.count(b"{") + body.count(b"[")
    if (
        containers > _CONTAINERS_PER_OPERATION * max_operations + 4
        or body.count(b",") > _FIELDS_PER_OPERATION * max_operations
    ):
        raise etcd_refusal(400, TOO_MANY_OPERATIONS)
    is_long = len(body) > LONG_BYTES
    if is_long:
        yield
    try:
        try:
            fields: FieldsT = _decoder(kind).decode(body or b"{}")
        except msgspec.ValidationError:
            if is_long:
                yield
            document = yield from _normalised(msgspec.json.decode(body), kind)
            fields = msgspec.convert(document, kind, strict=False)
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise invalid(error) from None
    except RecursionError:
        raise etcd_refusal(400, NESTED_TOO_DEEPLY) from None
    if is_long:
        yield
    return fields


@cache
def _decoder(kind: type[Fields]) -> msgspec.json.Decoder[Any]:
    return msgspec.json.Decoder(kind, strict=False)


def _normalised(document: Any, kind: type[Fields]) -> Steps[Any]:
    """Convert names to snake case, and strip unknown fields, nulls and line breaks."""
    waiting = [(document, kind)]
    done = 0
    while waiting:
        value, kind = waiting.pop()
        if isinstance(value, dict):
            fields = [*value.items()]
            known = _known_fields(kind)
            value.clear()
            for name, each in fields:
                name = name if name in known else _snake_case(name[:100])
                if name not in known or each is None:
                    continue
                if name in _BYTES_FIELDS and isinstance(each, str):
                    each = each.replace("\r", "").replace("\n", "")
                value[name] = each
                if inner := known[name]:
                    waiting.append((each, inner))
        elif isinstance(value, list):
            waiting += ((each, kind) for each in value)
        done += 1
        if done % _AT_ONCE == 0:
            yield
    return {} if document is None else document


@cache
def _known_fields(kind: type[Fields]) -> dict[str, type[Fields] | None]:
    """Return the names of a class's fields, each with the class of its objects."""
    return {
        field.name: next(
            filter(_is_message, get_args(field.type) or [field.type]), None
        )
        for field in msgspec.structs.fields(kind)
    }


def _is_message(kind: object) -> bool:
    return isinstance(kind, type) and issubclass(kind, Fields)


@lru_cache(256)
def _snake_case(name: str) -> str:
    return _WORD_BREAK.sub(lambda match: f"_{match[0].lower()}", name)


def encode(header: Header, text: str) -> bytes:
    """Return a response, given its header and a JSON object of its other fields."""
    rest = b"}" if text == "{}" else b"," + text[1:].encode()
    return b'{"header":%b%b' % (HEADER % header, rest)


def invalid(error: Exception) -> Refusal:
    """Return the refusal for a request that could not be decoded."""
    return etcd_refusal(400, str(error)[:300])


def etcd_refusal(status: int, message: str, grpc: int = 0) -> Refusal:
    """
    Return a refusal that only the etcd API has. Its clients never see hraftd's code.

    :param grpc: the gRPC code, if the status does not imply it.
    """
    return Refusal(ErrorCode.INVALID_REQUEST, message, status=status, grpc=grpc)


def failed_precondition(reason: str) -> EtcdError:
    """Return an error that programs recognise by its exact code and text."""
    # gRPC's code for it has the status 400 in etcd's JSON API.
    return EtcdError(400, reason, 9)


def answer_of(request: AnyRequest, outcome: tuple[Evaluated, int]) -> Answer:
    """Return a request's response; raise ``Refusal`` if it was rejected."""
    result, index = outcome
    if result.status != 200:
        raise etcd_refusal(result.status, result.text, grpc=result.grpc_code)
    request.record_outcome(index, ran_else=result.ran_else)
    return result.text, result.revision or index
