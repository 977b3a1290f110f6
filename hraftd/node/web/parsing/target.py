"""Parses the target of a request: its path and its query."""

from __future__ import annotations

import re
from decimal import Decimal
from math import ceil
from typing import TYPE_CHECKING
from urllib.parse import parse_qsl, quote, unquote_to_bytes

import msgspec

from hraftd.common.parsing import (
    MAX_TTL_SECONDS,
    READ_LEVELS,
    ReadLevel,
    parse_boolean,
    parse_duration,
    parse_whole_number,
    quote_briefly,
)
from hraftd.node.gateway.forwarding import OnFollower
from hraftd.node.gateway.reads import PLAIN, Consistency
from hraftd.raft.configuration import check_server_id
from hraftd.security.rights import ETCD_KEYS
from hraftd.server.requests.refusals import invalid

if TYPE_CHECKING:
    from collections.abc import Collection, Mapping

    from hraftd.node.gateway.limits import Limits
    from hraftd.node.web.any_request import AnyRequest

__all__ = [
    "ELSEWHERE",
    "FRESH",
    "MAX_PAGE_KEYS",
    "PARAMETERS",
    "RESTORE",
    "Page",
    "bump_index",
    "check_id",
    "check_key",
    "consistency",
    "deleted_prefix",
    "id_in_path",
    "is_set",
    "key_in_path",
    "milliseconds",
    "on_follower",
    "page",
    "parameters_in",
    "parse_ttl",
    "patch_ttl",
    "query",
    "quote_briefly",
    "segments",
    "size_of",
]

#: Maps the first segment of each parameterised path to the name of its parameter, which
#: is the whole rest of the path.
PARAMETERS = {
    "key": "key",
    "nodes": "id",
    "page": "file",
    "call": "method",
    "query": "method",
}

_PREFIXES = [f"/{first}/".encode("ascii") for first in PARAMETERS]
_BROKEN_ESCAPE = re.compile(rb"%(?![0-9A-Fa-f]{2})")

#: Query parameters shared by several routes.
ELSEWHERE = ("forward", "redirect")
FRESH = ("freshness", "level")

#: The query parameters of a listing.
LISTS = (*FRESH, "after", "at", "cluster", "limit", "prefix")

#: An index has 64 bits, but no log will come close to this many entries.
_MAX_INDEX = 10**18

#: The query parameters of a restore.
RESTORE = (*ELSEWHERE, "bump_index", "allow_other_cluster", "resume_ttls")

#: The default and the maximum number of keys in a listing.
_PAGE_KEYS = 100
MAX_PAGE_KEYS = 1000


class Page(msgspec.Struct, frozen=True):
    """The range of keys requested by a listing."""

    prefix: str
    #: The listing starts after this key; ``None`` to start at the first key.
    after: str | None
    limit: int
    #: The index of the state to read, and the cluster whose index it is, if given.
    at: int | None = None
    cluster: str | None = None


def segments(path: bytes) -> list[bytes]:
    """
    Split a path such as ``/key/a/b`` into its first segment and a path parameter.

    Klein treats double and trailing slashes specially, but a key may contain both. So
    everything after a prefix such as ``/key/`` is returned as a single parameter. A
    path without a parameter is returned as a single segment. Each returned item is
    percent-encoded, including any slashes in it.

    :param path: the percent-encoded path, as the client sent it.
    :raises Refusal: if the path is malformed or the key is empty.
    """
    if not path.startswith(b"/"):
        raise invalid("the request has no path")
    if _BROKEN_ESCAPE.search(path):
        raise invalid("a % in the path must be followed by two hex digits")
    if path == b"/key/":
        raise invalid("the key is empty")
    parts = [path[1:]]
    for prefix in _PREFIXES:
        if path.startswith(prefix) and path != prefix:
            parts = [prefix.strip(b"/"), path[len(prefix) :]]
    return [quote(unquote_to_bytes(part), safe="").encode("ascii") for part in parts]


def key_in_path(segment: str | bytes, limits: Limits) -> str:
    """Decode a key from a percent-encoded path segment."""
    fits = 0 < len(segment) <= limits.max_key_bytes
    if fits and isinstance(segment, str) and "%" not in segment:
        # A shortcut for most keys. The segment is ASCII.
        return segment
    try:
        key = unquote_to_bytes(segment).decode("utf-8")
    except UnicodeDecodeError:
        raise invalid("the key is not valid UTF-8") from None
    check_key(key, limits)
    return key


def id_in_path(segment: str) -> str:
    """Decode a node id from a percent-encoded path segment."""
    server_id = unquote_to_bytes(segment).decode("utf-8", "replace")
    check_id(server_id)
    return server_id


def check_id(server_id: str) -> None:
    """Raise a ``Refusal`` if a server id is invalid."""
    try:
        check_server_id(server_id)
    except ValueError as error:
        raise invalid(str(error)) from None


def check_key(key: str, limits: Limits) -> None:
    """Raise a ``Refusal`` if a key is empty, too long or not valid Unicode."""
    if not key:
        raise invalid("the key is empty")
    size = len(key) if key.isascii() else size_of(key, "a key")
    if size > limits.max_key_bytes:
        if key.startswith(ETCD_KEYS):
            # etcd's clients never see the prefix, nor the encoding of their bytes.
            most = max(0, limits.max_key_bytes - len(ETCD_KEYS))
            counting = "" if key.isascii() else "; a non-ASCII byte counts as two"
            raise invalid(f"the etcd key is longer than {most} bytes{counting}")
        raise invalid(f"the key is longer than {limits.max_key_bytes} bytes")


def size_of(text: str, what: str) -> int:
    """Return a string's size in UTF-8 bytes; ``what`` names it in error messages."""
    # A fast path: a body may hold a hundred thousand strings, and this blocks.
    if text.isascii():
        return len(text)
    try:
        return len(text.encode("utf-8"))
    except UnicodeEncodeError:
        raise invalid(
            f"{what} is not valid Unicode: it contains an unpaired surrogate"
        ) from None


def query(request: AnyRequest, known: Collection[str] = ()) -> dict[str, str]:
    """Return a request's query parameters, rejecting any not in ``known``."""
    return parameters_in(request.query, known)


def parameters_in(written: bytes, known: Collection[str]) -> dict[str, str]:
    """Parse a query string, rejecting repeated or unknown parameters."""
    text = written.decode("ascii")
    try:
        # request.args is not used, because it drops parameters without "=".
        found = parse_qsl(text, keep_blank_values=True, errors="strict")
    except ValueError:
        raise invalid("the query string is not valid UTF-8") from None
    parameters: dict[str, str] = {}
    for name, value in found:
        if name not in known:
            raise invalid(f"unknown query parameter {quote_briefly(name)}")
        if name in parameters:
            raise invalid(f"duplicate query parameter {quote_briefly(name)}")
        parameters[name] = value
    return parameters


def on_follower(parameters: Mapping[str, str]) -> OnFollower | None:
    """Return how a follower should handle a write; ``None`` if not specified."""
    given = [name for name in ELSEWHERE if name in parameters]
    if len(given) > 1:
        raise invalid("use either forward or redirect, not both")
    if not given:
        return None
    return OnFollower(given[0]) if is_set(parameters, given[0]) else OnFollower.ERROR


def is_set(parameters: Mapping[str, str], name: str) -> bool:
    """Return whether a boolean query parameter is true; an empty value is true."""
    value = parameters.get(name, "false")
    try:
        return not value or parse_boolean(value)
    except ValueError:
        raise invalid(
            f"{name} must be true or false, not {quote_briefly(value)}"
        ) from None


def parse_ttl(parameters: Mapping[str, str]) -> int | None:
    """Return a write's ``ttl`` parameter in milliseconds; ``None`` if it is absent."""
    return milliseconds(parameters["ttl"]) if "ttl" in parameters else None


def patch_ttl(parameters: Mapping[str, str]) -> int | None:
    """Return a ``PATCH`` request's TTL in milliseconds; ``None`` for ``ttl=none``."""
    if "ttl" not in parameters:
        raise invalid("PATCH requires a ttl parameter, such as ?ttl=30m or ?ttl=none")
    return None if parameters["ttl"] == "none" else parse_ttl(parameters)


def bump_index(parameters: Mapping[str, str]) -> int:
    """Return the least that a restore must raise the index by; 0 if not specified."""
    try:
        return parse_whole_number(parameters.get("bump_index", "0"))
    except ValueError as error:
        raise invalid(f"invalid bump_index: {error}") from None


def deleted_prefix(parameters: Mapping[str, str], limits: Limits) -> str:
    """
    Return the prefix of the keys to delete, from the query of ``DELETE /key``.

    An empty prefix is rejected, because it is probably a mistake.
    """
    prefix = parameters.get("prefix")
    if not prefix:
        raise invalid(
            "DELETE /key requires a non-empty prefix, such as ?prefix=app/; use "
            "DELETE /key/KEY to delete one key"
        )
    check_key(prefix, limits)
    return prefix


def milliseconds(seconds: str) -> int:
    """Convert a TTL such as ``30`` (seconds) or ``5m`` to milliseconds, rounding up."""
    try:
        ttl = parse_duration(seconds)
    except ValueError:
        ttl = Decimal(0)
    if not 0 < ttl <= MAX_TTL_SECONDS:
        raise invalid(
            f"invalid ttl {quote_briefly(seconds)}; expected seconds or a duration "
            f"such as 30m, greater than 0 and at most {MAX_TTL_SECONDS} seconds (ten "
            "years)"
        )
    return ceil(ttl * 1000)


def consistency(
    parameters: Mapping[str, str], default: ReadLevel | None
) -> Consistency:
    """Return the read consistency that a query asks for, or else the default."""
    if default is None and parameters.keys().isdisjoint(FRESH):
        return PLAIN
    name = parameters.get("level", (default or ReadLevel.LOCAL).value)
    try:
        level = ReadLevel(name)
    except ValueError:
        levels = ", ".join(READ_LEVELS)
        raise invalid(
            f"unknown read level {quote_briefly(name)}; use one of: {levels}"
        ) from None
    if "freshness" not in parameters:
        return Consistency(level)
    if level not in (ReadLevel.NONE, ReadLevel.LOCAL):
        raise invalid(f"freshness requires level=local, not {level.value}")
    duration = parameters["freshness"]
    try:
        # A client that limits staleness prefers an error to an outdated result.
        return Consistency(ReadLevel.LOCAL, float(parse_duration(duration)))
    except ValueError:
        raise invalid(
            "freshness must be a duration such as 500ms, 1s or 2m, not "
            f"{quote_briefly(duration)}"
        ) from None


def page(parameters: Mapping[str, str]) -> Page:
    """Parse the query parameters of a key listing."""
    limit = parameters.get("limit", str(_PAGE_KEYS))
    try:
        count = parse_whole_number(limit)
    except ValueError:
        count = 0
    if not 1 <= count <= MAX_PAGE_KEYS:
        raise invalid(
            f"limit must be between 1 and {MAX_PAGE_KEYS}, not {quote_briefly(limit)}"
        )
    # An empty value counts as absent, since no key is empty.
    after = parameters.get("after") or None
    at = parse_index("at", parameters["at"]) if "at" in parameters else None
    cluster = parameters.get("cluster") or None
    return Page(parameters.get("prefix", ""), after, count, at, cluster)


def parse_index(name: str, number: str) -> int:
    """Parse an index; ``name`` says where it came from, for error messages."""
    try:
        index = parse_whole_number(number)
    except ValueError:
        index = _MAX_INDEX
    if index >= _MAX_INDEX:
        raise invalid(f"{name} must be a log index, not {quote_briefly(number)}")
    return index
