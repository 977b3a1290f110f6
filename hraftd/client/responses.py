"""
Nodes' responses as Python objects, and how they are parsed from JSON.

Parsing is strict. It raises :exc:`InvalidResponse` for a response that does not come
from hraftd, or that comes from a much later version.
"""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any, TypeVar

import msgspec
from attrs import field, frozen

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, Awaitable, Callable

_T = TypeVar("_T")

_ETAG = re.compile(r'"([1-9][0-9]{0,18})"')
_SECONDS = re.compile(r"[0-9]{1,9}")
_TTL = re.compile(r"[0-9]{1,17}(\.[0-9]{1,9})?")


class InvalidResponse(Exception):
    """A response that hraftd would not send."""


@frozen
class VersionedValue:
    """The value of a key, and the index of its last change."""

    value: str
    index: int
    #: The seconds that the key had left when ``get`` read it; ``None`` if it has no
    #: TTL. It differs from read to read, so comparisons and ``repr`` leave it out.
    ttl: float | None = field(default=None, eq=False, repr=False, kw_only=True)


@frozen
class Item:
    """A key with its value and the index of its last change."""

    key: str
    value: str
    index: int
    #: As in :class:`VersionedValue`.
    ttl: float | None = field(default=None, eq=False, repr=False, kw_only=True)


@frozen
class Page:
    """A page of keys, in order."""

    #: The index of the last change before the page was read.
    index: int
    items: tuple[Item, ...]
    #: Whether there are more keys after the last one.
    more: bool


async def pages(
    read: Callable[[str | None], Awaitable[Page]],
) -> AsyncGenerator[Page, None]:
    """
    Yield all pages of a listing, reading each on demand.

    :param read: reads the page after a key; the first page for ``None``.
    """
    page = await read(None)
    yield page
    # An empty page that promises more would be read again forever.
    while page.more and page.items:
        page = await read(page.items[-1].key)
        yield page


@frozen
class Deleted:
    """The result of deleting a key."""

    index: int
    #: Whether there was such a key.
    deleted: bool


@frozen
class DeletedKeys:
    """The result of deleting a prefix."""

    index: int
    #: How many keys had that prefix.
    deleted: int


@frozen
class Leader:
    """The leader of the cluster."""

    id: str
    #: Its HTTP address; empty if the cluster does not know it.
    http: str
    raft: str
    term: int


@frozen
class SnapshotInfo:
    """A snapshot that a node has written to its disk."""

    index: int
    term: int
    bytes: int


@frozen
class Reply:
    """A complete HTTP response from a node."""

    status: int
    #: By lowercase name. The values of a repeated header are joined with commas.
    headers: Mapping[str, str]
    #: The JSON object in the body; empty if the body is anything else.
    content: Mapping[str, Any]

    @classmethod
    def read(
        cls, status: int, headers: Mapping[str, str], body: bytes | bytearray
    ) -> Reply:
        """Return a reply with its body parsed."""
        try:
            content = json.loads(body)
        except (ValueError, RecursionError):
            content = {}
        return cls(status, headers, content if isinstance(content, dict) else {})

    @property
    def is_error(self) -> bool:
        """Whether this is one of hraftd's own errors."""
        return isinstance(self.content.get("error"), str)

    @property
    def sentence(self) -> str:
        """The human-readable error message."""
        error = self.content.get("error")
        if isinstance(error, str):
            return error
        return f"unexpected response with status {self.status}, not from hraftd"


def read(part: object, kind: type[_T]) -> _T:
    """
    Convert part of a response to the given type.

    :raises InvalidResponse: if it does not match the type.
    """
    try:
        return msgspec.convert(part, kind)
    except msgspec.ValidationError as error:
        raise InvalidResponse(f"the response is not from hraftd: {error}") from None


def index_in(content: Mapping[str, Any], name: str = "index") -> int:
    """Return a required integer field."""
    return read(content.get(name), int)


def value_of(key: str, reply: Reply) -> VersionedValue | None:
    """Read the response to ``GET /key/KEY``; ``None`` if there is no such key."""
    if reply.status == 404:
        return None
    parsed = _ETAG.fullmatch(reply.headers.get("etag", ""))
    if parsed is None:
        raise InvalidResponse("the response has a missing or invalid ETag")
    ttl = reply.headers.get("hraftd-ttl")
    if ttl is not None and not _TTL.fullmatch(ttl):
        raise InvalidResponse("the TTL in the response is not a number")
    value = read(reply.content.get(key), str)
    return VersionedValue(
        value, int(parsed[1]), ttl=None if ttl is None else float(ttl)
    )


def found_or_none(content: Mapping[str, Any]) -> VersionedValue | None:
    """Parse a value and its index; return ``None`` if the key does not exist."""
    return None if content.get("value", "") is None else read(content, VersionedValue)


def page(reply: Reply) -> Page:
    """Read the response to ``GET /key``."""
    return read({**reply.content, "items": reply.content.get("keys")}, Page)


def leader(reply: Reply) -> Leader | None:
    """
    Read the response to ``GET /leader`` or ``POST /leader``.

    :return: ``None`` if the node does not know the new leader yet.
    """
    named = reply.content.get("leader", "")
    if named is None:
        return None
    term = reply.content.get("term")
    return read({**read(named, dict[str, object]), "term": term}, Leader)


def named_leader(reply: Reply) -> str | None:
    """Return the leader's HTTP address from a 421 or 307, if it has one."""
    named = reply.content.get("leader")
    address = named.get("http") if isinstance(named, Mapping) else None
    return address if isinstance(address, str) and address else None


def retry_after(reply: Reply) -> float | None:
    """Return the ``Retry-After`` header in seconds, or ``None``."""
    seconds = reply.headers.get("retry-after", "")
    return float(seconds) if _SECONDS.fullmatch(seconds) else None
