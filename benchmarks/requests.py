"""
The requests that the benchmarks send, as templates with placeholders for keys.

Every key is ``key`` followed by nine digits, which is twelve bytes, or sixteen in
base64. All requests in a load therefore have the same length, so their headers are
built only once.
"""

from __future__ import annotations

from base64 import b64encode
from enum import Enum
from random import Random
from typing import TYPE_CHECKING

from attrs import evolve, frozen

if TYPE_CHECKING:
    from collections.abc import Sequence

__all__ = [
    "KEY",
    "PAGE_KEYS",
    "PREFIX",
    "SINCE",
    "TOKEN",
    "TTL_SECONDS",
    "Keys",
    "Kind",
    "Pattern",
    "Request",
    "Workload",
    "encode_value",
    "gateway_request",
    "key_name",
    "value_of",
]

#: The placeholder for a key, in a path or a body.
KEY = "@KEY@"

#: The placeholder for a key without its last digit, in a path.
PREFIX = "@PREFIX@"

#: The placeholder for an idempotency key that has not been used before.
TOKEN = "@TOKEN@"

#: The placeholder for the log index in the latest response to a write.
SINCE = "@SINCE@"

#: The number of keys that share a :data:`PREFIX`, and the limit of a listing.
PAGE_KEYS = 10

#: Long enough that no key expires during a measurement.
TTL_SECONDS = 3600

_KEY_LENGTH = len("key000000000")

_LETTERS = "abcdefghijklmnopqrstuvwxyz0123456789"


class Kind(Enum):
    """What a request does; each system translates it into its own API."""

    #: The system's cheapest write.
    WRITE = "write"
    #: A single-key write, for systems where that differs from ``WRITE``.
    PUT = "put"
    PUT_WITH_TTL = "put with ttl"
    #: Sets a key on the condition that it does not exist.
    CREATE = "create"
    DELETE = "delete"
    #: Sets a key in a transaction, on the condition that it exists.
    TRANSACTION = "transaction"
    #: Kubernetes' transaction: sets a key if it has the revision that the client last
    #: saw, and otherwise reads it. Only for gRPC.
    UPDATE = "update"
    #: Sets 100 keys in a transaction, as a bulk loader does. Only for gRPC.
    BULK = "bulk"
    #: The same, with keys that do not exist yet.
    BULK_CREATE = "bulk create"
    #: Watches from a past revision, with previous values, until every key has had an
    #: event. The events are counted, and each turn has new ones. Only for gRPC.
    REPLAY = "replay"
    #: Puts every key once, to make those events.
    PUT_ONCE = "put once"
    #: Each client sets a key, and all wait until many watches have these events. The
    #: events are counted instead of the requests. Only for gRPC.
    WATCH = "watch"
    #: Renews as many leases as there are keys, together on one stream. Only for gRPC.
    RENEW = "renew"
    #: Lists all keys, with binary values, in pages of 500 at one revision, as
    #: Kubernetes does. The pages are counted. Only for gRPC.
    PAGES = "pages"
    #: The same, while another client rewrites a hundred of the keys a second. So a
    #: list's later pages are at a past revision.
    PAGES_WITH_WRITES = "pages with writes"
    #: Reads :data:`PAGE_KEYS` keys from the node's own state.
    LIST = "list"
    #: Reads the keys with a prefix linearizably, or only counts them. Only for gRPC.
    RANGE = "range"
    COUNT = "count"
    #: Like ``RANGE``, but a turn ends once it has read every key, and the keys are
    #: rewritten before the next turn. So no cache of responses can help.
    RANGE_ONCE = "range once"
    #: Reads the last key with a prefix: descending, with a limit of 1. Only for gRPC.
    LAST_KEY = "last key"
    #: Reads a key from the node's own state, which may be stale.
    LOCAL_READ = "local read"
    LEASE_READ = "lease read"
    LINEARIZABLE_READ = "linearizable read"
    #: Requests in etcd's JSON API, which both systems understand: a plain put, a
    #: conditional put, and a linearizable read.
    GATEWAY_PUT = "gateway put"
    GATEWAY_TRANSACTION = "gateway transaction"
    GATEWAY_READ = "gateway read"


def key_name(number: int) -> str:
    return f"key{number:09}"


def value_of(length: int, *, is_binary: bool = False) -> str:
    """
    Return a fixed, poorly compressible value of ``length`` bytes.

    :param is_binary: whether it is not valid UTF-8. Only etcd's API can store that.
    """
    if is_binary:
        return Random(length).randbytes(length).decode(errors="surrogateescape")
    return "".join(Random(length).choices(_LETTERS, k=length))


def encode_value(value: str) -> str:
    """Return a result of :func:`value_of` in base64."""
    return b64encode(value.encode(errors="surrogateescape")).decode()


@frozen
class Keys:
    """A sequence of keys: request ``n`` uses number ``first + n * stride % count``."""

    count: int
    first: int = 0
    #: A prime by default, so that every key is used but adjacent keys are not used
    #: together.
    stride: int = 7919


@frozen
class Workload:
    """What a load generator does in one turn."""

    kind: Kind
    #: The number of clients. Each waits for a response before sending its next request.
    clients: int
    seconds: int
    keys: Keys
    value: str
    #: Ignored by systems that have no idempotency keys.
    has_idempotency_key: bool = False
    #: Header lines that a real client or proxy would add. etcd then gets HTTP too.
    headers: tuple[str, ...] = ()
    #: Other nodes that take turns with the loaded one, call by call. Only for gRPC.
    other_ports: tuple[int, ...] = ()
    #: How many keys share the prefix of a range; a power of ten. Only for gRPC.
    page_keys: int = PAGE_KEYS
    #: The first revision of a replay.
    revision: int = 0


@frozen
class Request:
    """One kind of HTTP request to one system."""

    method: str
    path: str
    #: The body is ``opening``, the items separated by commas, and ``closing``.
    opening: str = ""
    item: str = ""
    closing: str = ""
    #: Whether the system expects keys in base64.
    is_base64: bool = False
    #: Additional header lines.
    headers: tuple[str, ...] = ()
    #: Text that must occur ``expected_count`` times in the body of a successful
    #: response. This is needed where a request can have no effect and still get status
    #: 200.
    expected: str = ""
    expected_count: int = 1

    def with_headers(self, *headers: str) -> Request:
        return evolve(self, headers=(*self.headers, *headers))

    def template(self, count: int = 1) -> str:
        """Return the text of a request with ``count`` items, with its placeholders."""
        body = f"{self.opening}{','.join([self.item] * count)}{self.closing}"
        key_length = _KEY_LENGTH // 3 * 4 if self.is_base64 else _KEY_LENGTH
        length = len(body) + body.count(KEY) * (key_length - len(KEY))
        head = [f"{self.method} {self.path} HTTP/1.1", "Host: localhost", *self.headers]
        if body:
            head += ["Content-Type: application/json", f"Content-Length: {length}"]
        return "\r\n".join([*head, "", body])

    def pattern(self, count: int = 1) -> Pattern:
        """Return the text around the keys of a request with ``count`` items."""
        prefix, *between, suffix = self.template(count).split(KEY)
        assert len(set(between)) <= 1, "items are alike"
        return Pattern(prefix, (between or [""])[0], suffix, count, self.is_base64)


def gateway_request(kind: Kind, value: str) -> Request:
    """Return a put, a transaction or a read for etcd's JSON API."""
    if kind is Kind.GATEWAY_READ:
        item = f'{{"key": "{KEY}"}}'
        return Request(
            "POST", "/v3/kv/range", item=item, is_base64=True, expected='"kvs"'
        )
    put = f'{{"key": "{KEY}", "value": "{encode_value(value)}"}}'
    if kind is Kind.GATEWAY_PUT:
        return Request("POST", "/v3/kv/put", item=put, is_base64=True)
    # This comparison is true for every key.
    compare = f'{{"key": "{KEY}", "result": "GREATER", "version": -1}}'
    body = f'{{"compare": [{compare}], "success": [{{"request_put": {put}}}]}}'
    return Request(
        "POST", "/v3/kv/txn", item=body, is_base64=True, expected="succeeded"
    )


@frozen
class Pattern:
    """The text of a request, with gaps for its keys."""

    prefix: str
    between: str
    suffix: str
    count: int
    is_base64: bool

    def with_keys(self, numbers: Sequence[int]) -> bytes:
        """Return a request for these keys."""
        keys = [key_name(number) for number in numbers]
        if self.is_base64:
            keys = [b64encode(key.encode()).decode() for key in keys]
        return f"{self.prefix}{self.between.join(keys)}{self.suffix}".encode()
