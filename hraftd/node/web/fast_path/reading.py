"""
Parses the request line and headers of a simple request.

This module lists every header that can change how a node serves the fast path's routes.
A simple request has each of them at most once, with an ordinary value. Any other header
is skipped if it is well formed. So code that starts to read a header must add it to
:data:`KNOWN_HEADERS`, which ``tests/web/test_fast_path_headers.py`` enforces.

The parser is deliberately strict. A request that it does not recognise is served by
twisted.web, which is merely slower, whereas accepting bytes that twisted.web would
parse as a different request would be a bug.
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING

import msgspec

from hraftd.node.web.access.cluster_check import IF_CLUSTER
from hraftd.node.web.access.origin_checks import ORIGIN_HEADERS, is_from_page
from hraftd.node.web.access.partial_listings import PARTIAL
from hraftd.node.web.parsing.headers import EPHEMERAL

if TYPE_CHECKING:
    from collections.abc import Iterable

    from hraftd.node.web.access.permissions import Permissions
    from hraftd.security.users import User

#: A longer request line, a longer block of headers, or a block with more lines is left
#: to twisted.web. These limits must stay below its own.
MAX_LINE_BYTES = 1024
MAX_BLOCK_BYTES = 8192
MAX_LINES = 100

#: How many distinct header blocks are cached.
MAX_BLOCKS = 512

#: Captures the method and the path up to its parameter, then the parameter, then the
#: query, and ends before the version. The target must be printable ASCII, and each
#: percent sign in the path must encode a byte.
REQUEST_LINE = re.compile(
    rb"([A-Z]{1,9} /(?:v3/[a-z/]{1,30}|[a-z]{1,20}/?))"
    rb"([!-$&->@-~]*(?:%[0-9A-Fa-f]{2}[!-$&->@-~]*)*)"
    rb"(?:\?([!-~]*))? (?=HTTP/1\.[01]\r\n)"
)

_IDEMPOTENCY_KEY = b"Idempotency-Key"
_SINCE = b"Hraftd-Since"

#: These two headers as hraftd's client writes them, which is much quicker to find than
#: any spelling of them.
_ATTEMPT = re.compile(
    rb"\r\n%b: ([!-~]++)(?:\r\n%b: ([0-9]++))?(?=\r\n)" % (_IDEMPOTENCY_KEY, _SINCE)
)

#: The headers whose values differ from request to request.
_VARYING = (_IDEMPOTENCY_KEY, _SINCE, b"If-Match", b"If-None-Match", b"X-Forwarded-For")

#: Matches any printable value of a header.
_ANY = re.compile(rb"[ -~]*")
#: Matches no value.
_NONE = re.compile(rb"(?!)")

#: The other headers that matter, and the values that the fast path accepts for each.
_STABLE = {
    **dict.fromkeys((*ORIGIN_HEADERS, b"Authorization"), _ANY),
    IF_CLUSTER: _ANY,
    EPHEMERAL: _ANY,
    PARTIAL: _ANY,
    b"Host": re.compile(rb"(?:[\w.-]+|\[[0-9A-Fa-f:.]+\])(?::[0-9]+)?"),
    b"Connection": re.compile(rb"close|(?!.*close)[ -~]*", re.IGNORECASE),
    b"Content-Length": re.compile(rb"[0-9]{1,9}"),
    b"Content-Type": re.compile(rb"(?!multipart/)[ -~]*", re.IGNORECASE),
    b"Content-Encoding": _NONE,
    b"Content-Range": _NONE,
    b"Expect": _NONE,
    b"Grpc-Metadata-Token": _NONE,
    b"Transfer-Encoding": _NONE,
}

#: The headers that are never skipped, by their names in lower case. Code must ask for a
#: header with the spelling that it has here.
KNOWN_HEADERS = {name.lower(): name for name in (*_VARYING, *_STABLE)}


def _any_of(names: Iterable[bytes]) -> bytes:
    """Return a pattern that matches the names in any case."""
    # The engine quickly rules out an alternative that starts with a character class.
    return b"|".join(
        b"[%b%b](?i:%b)" % (name[:1].upper(), name[:1].lower(), name[1:])
        for name in names
    )


_SKIPPED = rb"(?!(?:%b):)[\w.-]++:[\t -~\x80-\xff]*+" % _any_of(KNOWN_HEADERS)

#: Matches a varying header, and captures its name and value; or matches a run of
#: headers that do not matter. It matches only whole, well-formed lines, so removing
#: them neither hides a malformed line nor changes the meaning of another.
_REMOVABLE = re.compile(
    rb"\r\n(?:(%b): ?([!-~][ -~]*+)(?<! )|%b(?:\r\n%b)*)(?=\r\n)"
    % (_any_of(_VARYING), _SKIPPED, _SKIPPED)
)

#: Responses, formatted as twisted.web would format them.
_RESPONSE = b"%b %%b\r\n%bServer: hraftd\r\nDate: %%b\r\n%%b\r\n%%b"
_KEEP_ALIVE = _RESPONSE % (b"HTTP/1.1", b"")
_CLOSE = _RESPONSE % (b"HTTP/1.1", b"Connection: close\r\n")
_HTTP_1_0 = _RESPONSE % (b"HTTP/1.0", b"Connection: close\r\n")


class Headers(dict[bytes, list[bytes]]):
    """The subset of twisted.web's ``Headers`` that routes and checks use."""

    getRawHeaders = dict.get
    setRawHeaders = dict.__setitem__
    hasHeader = dict.__contains__


class Head(msgspec.Struct, frozen=True):
    """What a request's version and headers mean, apart from the varying headers."""

    #: The length of the body.
    length: int
    #: ``None`` if the request may do everything. A client certificate may override it.
    user: User | None
    #: Whether the request needs the origin checks.
    is_from_page: bool
    #: Whether the connection closes after the response.
    is_last: bool
    #: A template for the response's status, date, other headers and body.
    response: bytes
    #: The only cluster that may serve the request, if it names one.
    cluster: str | None = None

    def as_last(self) -> Head:
        """Return the head that the request would have with ``Connection: close``."""
        if self.is_last:
            return self
        return msgspec.structs.replace(self, is_last=True, response=_CLOSE)


#: A parsed block with all its known headers; ``None`` if it is left to twisted.web.
Parsed = tuple[Head, Headers] | None


class HeaderBlocks(dict[bytes, Parsed]):
    """
    A cache of parsed header blocks.

    A block is the HTTP version and the raw header lines of one request, and ends with a
    line break. A client sends nearly the same block with every request, and a cache
    lookup is much faster than parsing it.

    Some blocks never repeat, because they carry a trace id or an idempotency key. So a
    second cache holds what remains without the varying and the skipped headers.
    """

    def __init__(self, permissions: Permissions | None) -> None:
        self._permissions = permissions
        self._stable: dict[bytes, Parsed] = {}

    def forget(self) -> None:
        """Empty both caches."""
        self.clear()
        self._stable.clear()

    def __missing__(self, block: bytes) -> Parsed:
        if block.count(b"\n") > MAX_LINES:
            return None
        if (attempt := _ATTEMPT.search(block)) is None:
            return self._parse(block)
        parsed = self[block[: attempt.start()] + block[attempt.end() :]]
        if parsed is None:
            return None
        head, others = parsed
        headers = Headers(others)
        headers[_IDEMPOTENCY_KEY] = [attempt[1]]
        if since := attempt[2]:
            headers[_SINCE] = [since]
        is_repeated = _IDEMPOTENCY_KEY in others or (since and _SINCE in others)
        return None if is_repeated else (head, headers)

    def _parse(self, block: bytes) -> Parsed:
        # Splits into: stable lines, then (name, value, stable lines) for each match.
        parts = _REMOVABLE.split(block)
        stable = b"".join(parts[::3])
        parsed = self._stable.get(stable)
        if parsed is None:
            try:
                parsed = self._read(stable)
            except LookupError:
                # Not cached, because a flood of wrong passwords would evict real users.
                return None
            if parsed is None:
                return _remember(self, block, None)
            _remember(self._stable, stable, parsed)
        headers = Headers(parsed[1])
        for position in range(1, len(parts), 3):
            if parts[position] is not None:
                name = KNOWN_HEADERS[parts[position].lower()]
                if name in headers:
                    return None
                headers[name] = [parts[position + 1]]
        parsed = parsed[0], headers
        return parsed if _IDEMPOTENCY_KEY in headers else _remember(self, block, parsed)

    def _read(self, block: bytes) -> Parsed:
        """
        Parse a block from which the varying and the skipped headers have been removed.

        :raises LookupError: if the credentials match no user, or if login throttling
            means that they are accepted only from some client addresses.
        """
        version, *lines, _ = block.split(b"\r\n")
        found: dict[bytes, bytes] = {}
        for line in lines:
            sent, colon, value = line.partition(b":")
            name = KNOWN_HEADERS.get(sent.lower(), b"")
            value = value.strip(b" \t")
            allowed = _STABLE.get(name, _NONE)
            if not colon or name in found or not allowed.fullmatch(value):
                return None
            found[name] = value
        if b"Host" not in found:
            return None
        user = None
        if self._permissions is not None:
            user = self._permissions.users.find_at_once(found.get(b"Authorization"))
        if version == b"HTTP/1.0":
            response = _HTTP_1_0
        elif found.get(b"Connection", b"").lower() == b"close":
            response = _CLOSE
        else:
            response = _KEEP_ALIVE
        headers = Headers({name: [value] for name, value in found.items()})
        length = int(found.get(b"Content-Length", 0))
        is_last = response is not _KEEP_ALIVE
        cluster = found[IF_CLUSTER].decode() if IF_CLUSTER in found else None
        needs_checks = is_from_page(headers.hasHeader)
        return Head(length, user, needs_checks, is_last, response, cluster), headers


def _remember(cache: dict[bytes, Parsed], block: bytes, parsed: Parsed) -> Parsed:
    if len(cache) >= MAX_BLOCKS:
        cache.clear()
    cache[block] = parsed
    return parsed
