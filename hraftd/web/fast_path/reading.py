"""
Parses the request line and headers of a simple request.

A simple request uses HTTP/1.1 and has only the headers listed in this module, each at
most once. The parser is deliberately strict. A request that it does not recognise is
served by twisted.web, which is merely slower, whereas accepting bytes that twisted.web
would parse as a different request would be a bug.
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, TypeAlias

if TYPE_CHECKING:
    from collections.abc import Iterator

    from hraftd.security.users import User
    from hraftd.web.permissions import Permissions

#: A longer request line, or a longer block of headers, is left to twisted.web.
MAX_BYTES = 1024

#: How many distinct header blocks are cached.
MAX_BLOCKS = 512

#: Captures the method and the path up to its parameter, then the parameter, then the
#: query. The target must be printable ASCII, and each percent sign in the path must
#: encode a byte.
REQUEST_LINE = re.compile(
    rb"([A-Z]{1,9} /(?:v3/[a-z/]{1,30}|[a-z]{1,20}/?))"
    rb"([!-$&->@-~]*(?:%[0-9A-Fa-f]{2}[!-$&->@-~]*)*)"
    rb"(?:\?([!-~]*))? HTTP/1\.1(?=\r\n)"
)

#: The headers that routes read, by their names in lower case.
_FOR_ROUTES = {
    name.lower(): name for name in (b"Idempotency-Key", b"If-Match", b"If-None-Match")
}
_HEADER_FOR_ROUTES = re.compile(
    rb"\r\n((?i:%b)): ?([!-~]+)(?=\r\n)" % b"|".join(_FOR_ROUTES)
)

_HEADER = re.compile(rb"\r\n([A-Za-z-]+):[ \t]*([ -~]*?)[ \t]*(?=\r\n)")

#: The other permitted headers, and the values that each may have. Browsers send
#: additional headers, so their requests go through hraftd.web.origin_checks.
_HARMLESS = {
    **dict.fromkeys((b"accept", b"accept-encoding", b"user-agent"), re.compile(rb".*")),
    b"content-type": re.compile(rb"(?!multipart/).*", re.IGNORECASE),
    b"host": re.compile(rb"(?:[\w.-]+|\[[0-9A-Fa-f:.]+\])(?::[0-9]+)?"),
    b"connection": re.compile(rb"keep-alive", re.IGNORECASE),
    b"content-length": re.compile(rb"[0-9]{1,9}"),
    b"authorization": re.compile(rb".*"),
}


class Headers(dict[bytes, list[bytes]]):
    """The subset of twisted.web's ``Headers`` that routes and permissions use."""

    getRawHeaders = dict.get
    hasHeader = dict.__contains__

    def getAllRawHeaders(self) -> Iterator[tuple[bytes, list[bytes]]]:
        return iter(self.items())


#: The length of the body, the user (``None`` if the request may do everything), and the
#: headers that routes read.
Head: TypeAlias = "tuple[int, User | None, Headers]"


class HeaderBlocks(dict[bytes, "Head | None"]):
    """
    A cache of parsed header blocks.

    A block is the raw header lines of one request, and starts and ends with a line
    break. A client sends nearly the same headers with every request, and a cache lookup
    is much faster than parsing them. A block that only twisted.web can handle is cached
    as ``None``.

    ``Idempotency-Key``, ``If-Match`` and ``If-None-Match``, which the routes read,
    differ from request to request, so they are removed from a block before it is
    cached.
    """

    def __init__(self, permissions: Permissions | None) -> None:
        self._permissions = permissions

    def __missing__(self, block: bytes) -> Head | None:
        # Splits into: other headers, then (name, value, other headers) for each header
        # that routes read.
        parts = _HEADER_FOR_ROUTES.split(block)
        if len(parts) == 1:
            return self._remember(block)
        head = self[b"".join(parts[::3])]
        if head is None:
            return None
        length, user, others = head
        headers = Headers(others)
        for position in range(1, len(parts), 3):
            name = _FOR_ROUTES[parts[position].lower()]
            if name in headers:
                return None
            headers[name] = [parts[position + 1]]
        return length, user, headers

    def _remember(self, block: bytes) -> Head | None:
        try:
            head = self._read(block)
        except LookupError:
            # Not cached, because a flood of wrong passwords would evict real users.
            return None
        if len(self) >= MAX_BLOCKS:
            self.clear()
        self[block] = head
        return head

    def _read(self, block: bytes) -> Head | None:
        """
        Parse a header block whose per-request headers have been removed.

        :raises LookupError: if the credentials match no user, or if login throttling
            means that they are accepted only from some client addresses.
        """
        found: dict[bytes, bytes] = {}
        position = 0
        while position < len(block) - 2:
            header = _HEADER.match(block, position)
            if header is None:
                return None
            name, value = header[1].lower(), header[2]
            allowed = _HARMLESS.get(name)
            if allowed is None or name in found or not allowed.fullmatch(value):
                return None
            found[name] = value
            position = header.end()
        if b"host" not in found:
            return None
        user, headers = None, Headers()
        if self._permissions is not None:
            authorization = found.get(b"authorization")
            user = self._permissions.find_for_any_address(authorization)
            if authorization is not None:
                headers[b"Authorization"] = [authorization]
        return int(found.get(b"content-length", 0)), user, headers
