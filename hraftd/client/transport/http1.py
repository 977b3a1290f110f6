"""
Serializes and parses HTTP/1.1 messages (RFC 9112), without doing any I/O.

This is as much of the protocol as a client needs to talk to a node, directly or through
a proxy: one request at a time, and a response that fits in memory.
"""

from __future__ import annotations

import re
import zlib
from collections.abc import Generator
from typing import TYPE_CHECKING

from attrs import frozen

from hraftd.client.responses import InvalidResponse
from hraftd.client.transport.transport_errors import (
    NoResponse,
    NotHttp,
    TruncatedResponse,
)

if TYPE_CHECKING:
    from hraftd.client.messages.request import Request


#: A step of the parser. It yields whenever it needs more bytes.
type _Parsing[T] = Generator[None, None, T]

#: The maximum size of a response's head, and of each line around its chunks.
MAX_HEAD_BYTES = 64 * 1024

# A bare line feed ends a line too (RFC 9112, section 2.2).
_END_OF_LINE = re.compile(rb"\n")
_END_OF_HEAD = re.compile(rb"\n\r?\n")

_STATUS_LINE = re.compile(r"HTTP/1\.([0-9]) ([1-9][0-9][0-9])(?:\s|\Z)")
_CONTENT_LENGTH = re.compile(r"[0-9]{1,18}")
_CHUNK_SIZE = re.compile(r"([0-9a-fA-F]{1,16})\s*(?:;|\Z)")
_TARGET = re.compile(r"[!-~]+")

_TOO_LONG = "the response is too long"


def encode_request(request: Request, host: str, authorization: bytes | None) -> bytes:
    """
    Serialize a request to bytes.

    The request does not ask for compression. A response's ``ETag`` holds the key's
    version, and a proxy that compresses the response may drop it.

    :raises ValueError: if the target or a header contains a character that HTTP does
        not allow, such as a line break.
    """
    target = request.target
    lines = [f"{request.method} {target} HTTP/1.1", f"Host: {host}"]
    for name, value in request.headers.items():
        lines.append(f"{name}: {value}")
    body = request.body or b""
    if body or request.method != "GET":
        lines.append(f"Content-Length: {len(body)}")
    if authorization is not None:
        lines.append(f"Authorization: {authorization.decode('ascii')}")
    if not (_TARGET.fullmatch(target) and "".join(lines).isprintable()):
        raise ValueError("the request contains a character that is not allowed in HTTP")
    return "\r\n".join(lines).encode() + b"\r\n\r\n" + body


@frozen
class Response:
    """A complete response."""

    status: int
    #: By lowercase name. The values of a repeated header are joined with commas.
    headers: dict[str, str]
    #: Without chunking or compression.
    body: bytes | bytearray
    #: Whether the connection can carry another request.
    keep_alive: bool


class ResponseParser:
    """
    Parses one response, which may arrive in chunks of any size.

    :ivar has_head: whether the headers of the final (not 1xx) response have arrived.
    """

    def __init__(self, max_body_bytes: int) -> None:
        self._max_body_bytes = max_body_bytes
        self._buffer = bytearray()
        self._is_at_eof = False
        self._has_data = False
        self.has_head = False
        self._body_bytes: int | None = None
        self._steps = self._response()

    @property
    def progress(self) -> tuple[int, int | None]:
        """The bytes of an incomplete body that have arrived, and its size if known."""
        return len(self._buffer), self._body_bytes

    def feed(self, data: bytes) -> Response | None:
        """
        Feed bytes from the connection; pass ``b""`` once it has been closed.

        :return: the response once it is complete, and ``None`` until then. Do not call
            this again after a response or an error.
        :raises NoResponse: if the connection was closed before the first byte.
        :raises TruncatedResponse: if it was closed in the middle of the response.
        :raises NotHttp: if the server speaks another protocol.
        :raises InvalidResponse: if the response is malformed or too long.
        """
        if data:
            self._has_data = True
            self._buffer += data
        elif self._has_data:
            self._is_at_eof = True
        else:
            raise NoResponse
        try:
            next(self._steps)
        except StopIteration as finished:
            response: Response = finished.value
            return response
        if self._is_at_eof:
            raise TruncatedResponse
        return None

    def _response(self) -> _Parsing[Response]:
        yield from self._check_protocol()
        while True:
            head = yield from self._read_until(_END_OF_HEAD)
            status_line, *header_lines = head.split("\n")
            minor_version, status = _parse_status_line(status_line)
            # Interim responses (1xx) have no body, and precede the real one.
            if status >= 200:
                break
        headers = _parse_headers(header_lines)
        self.has_head = True
        body = yield from self._body(status, headers)
        if body and "content-encoding" in headers:
            body = _decompress(body, headers["content-encoding"], self._max_body_bytes)
        # Surplus bytes would be mistaken for the next response.
        is_clean = not (self._buffer or self._is_at_eof)
        keep_alive = is_clean and _allows_reuse(minor_version, headers)
        return Response(status, headers, body, keep_alive)

    def _check_protocol(self) -> _Parsing[None]:
        """Fail as soon as the data cannot be HTTP, without waiting for the headers."""
        while not self._buffer.startswith(b"HTTP/"):
            if not b"HTTP/".startswith(self._buffer):
                raise NotHttp(bytes(self._buffer.splitlines()[0]))
            yield

    def _body(self, status: int, headers: dict[str, str]) -> _Parsing[bytearray]:
        """Read the body, determining its length as in RFC 9112, section 6.3."""
        if status in (204, 304):
            return bytearray()
        if "transfer-encoding" in headers:
            if headers["transfer-encoding"].lower() != "chunked":
                raise InvalidResponse("the response has an unknown transfer encoding")
            return (yield from self._chunked_body())
        if "content-length" in headers:
            size = self._body_bytes = _parse_content_length(headers["content-length"])
            return (yield from self._read(size, self._max_body_bytes))
        while not self._is_at_eof and len(self._buffer) <= self._max_body_bytes:
            yield
        return (yield from self._read(len(self._buffer), self._max_body_bytes))

    def _chunked_body(self) -> _Parsing[bytearray]:
        body = bytearray()
        while size := _parse_chunk_size((yield from self._read_line())):
            body += yield from self._read(size, self._max_body_bytes - len(body))
            if (yield from self._read_line()):
                raise InvalidResponse(
                    "the response contains a chunk that does not match its declared "
                    "size"
                )
        # Skip the trailers.
        while (yield from self._read_line()):
            pass
        return body

    def _read(self, size: int, limit: int) -> _Parsing[bytearray]:
        if size > limit:
            raise InvalidResponse(_TOO_LONG)
        while len(self._buffer) < size:
            yield
        data = self._buffer[:size]
        del self._buffer[:size]
        return data

    def _read_line(self) -> _Parsing[str]:
        line = yield from self._read_until(_END_OF_LINE)
        return line.removesuffix("\r")

    def _read_until(self, delimiter: re.Pattern[bytes]) -> _Parsing[str]:
        """Return the text before a delimiter, and consume both."""
        while (end := delimiter.search(self._buffer, 0, MAX_HEAD_BYTES)) is None:
            if len(self._buffer) >= MAX_HEAD_BYTES:
                raise InvalidResponse(_TOO_LONG)
            yield
        text = self._buffer[: end.start()].decode("latin-1")
        del self._buffer[: end.end()]
        return text


def _parse_status_line(line: str) -> tuple[int, int]:
    """Return the minor version of HTTP, and the status code."""
    parsed = _STATUS_LINE.match(line)
    if parsed is None:
        raise InvalidResponse("the response has an invalid status line")
    return int(parsed[1]), int(parsed[2])


def _parse_headers(lines: list[str]) -> dict[str, str]:
    headers: dict[str, str] = {}
    name = None
    for line in lines:
        if name is not None and line.startswith((" ", "\t")):
            # Obsolete line folding, which clients must accept (RFC 9112, section 5.2).
            headers[name] += f" {line.strip()}"
            continue
        name, colon, value = line.partition(":")
        if not colon:
            raise InvalidResponse("the response has an invalid header")
        name = name.strip().lower()
        value = value.strip()
        headers[name] = f"{headers[name]}, {value}" if name in headers else value
    return headers


def _parse_content_length(header: str) -> int:
    """Parse ``Content-Length``. A proxy may repeat it, but all values must agree."""
    length, *copies = header.split(", ")
    if not _CONTENT_LENGTH.fullmatch(length) or copies.count(length) < len(copies):
        raise InvalidResponse("the response has an invalid Content-Length")
    return int(length)


def _parse_chunk_size(line: str) -> int:
    parsed = _CHUNK_SIZE.match(line)
    if parsed is None:
        raise InvalidResponse("the response has an invalid chunk size")
    return int(parsed[1], 16)


def _allows_reuse(minor_version: int, headers: dict[str, str]) -> bool:
    """Return whether the response headers allow the connection to be reused."""
    if "transfer-encoding" in headers and "content-length" in headers:
        # The sender and a proxy may disagree about where this response ends.
        return False
    return minor_version > 0 and "close" not in headers.get("connection", "").lower()


def _decompress(body: bytearray, encoding: str, limit: int) -> bytearray:
    """
    Decompress a gzip body; leave any other encoding unchanged.

    Some proxies compress responses even when the client did not ask for compression.
    """
    if encoding.lower() != "gzip":
        return body
    decompressor = zlib.decompressobj(wbits=16 + zlib.MAX_WBITS)
    try:
        plain = decompressor.decompress(body, limit + 1)
    except zlib.error:
        raise InvalidResponse("the response is not valid gzip") from None
    if len(plain) > limit:
        raise InvalidResponse(_TOO_LONG)
    if not decompressor.eof:
        raise TruncatedResponse
    return bytearray(plain)
