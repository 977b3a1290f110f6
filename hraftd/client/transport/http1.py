"""
Serializes and parses HTTP/1.1 messages (RFC 9112), without doing any I/O.

This is as much of the protocol as a client needs to talk to a node, directly or through
a proxy: one request at a time, and a response that fits in memory. httptools does the
parsing; this module adds the limits, and tells the kinds of failure apart.
"""

from __future__ import annotations

import re
import zlib
from typing import TYPE_CHECKING
from weakref import ref

from attrs import frozen
from httptools import HttpParserError, HttpParserUpgrade, HttpResponseParser

from hraftd.client.responses import InvalidResponse
from hraftd.client.transport.transport_errors import (
    NoResponse,
    NotHttp,
    TruncatedResponse,
)

if TYPE_CHECKING:
    from hraftd.client.messages.request import Request


#: Roughly the maximum size of a response's head, and of what is between its chunks.
MAX_HEAD_BYTES = 64 * 1024

_PROTOCOL = b"HTTP/"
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


class _Message:
    """Collects what httptools finds in the final response, and ignores the rest."""

    def __init__(self, owner: ResponseParser) -> None:
        # httptools holds these methods, so a strong reference would make a cycle.
        self._owner = ref(owner)
        self.headers: dict[str, str] = {}
        self.body = bytearray()
        #: It is 0 until the head has arrived.
        self.status = 0
        self.keep_alive = False
        self.is_complete = False

    def on_message_begin(self) -> None:
        # Surplus bytes would be mistaken for the next response.
        self.keep_alive = False

    def on_header(self, raw_name: bytes, raw_value: bytes) -> None:
        if not self.status:
            name = raw_name.decode("latin-1").lower()
            value = raw_value.decode("latin-1").strip()
            earlier = self.headers.get(name)
            self.headers[name] = value if earlier is None else f"{earlier}, {value}"

    def on_headers_complete(self) -> None:
        owner = self._owner()
        if owner is None or self.status:
            return
        status = owner.parser.get_status_code()
        if status < 200:
            # An interim response has no body, and precedes the final one.
            self.headers.clear()
        else:
            self.status = status
            self.keep_alive = owner.parser.should_keep_alive()

    def on_body(self, data: bytes) -> None:
        if not self.is_complete:
            self.body += data

    def on_message_complete(self) -> None:
        self.is_complete = bool(self.status)


class ResponseParser:
    """Parses one response, which may arrive in chunks of any size."""

    def __init__(self, max_body_bytes: int) -> None:
        self._max_body_bytes = max_body_bytes
        self._message = _Message(self)
        self.parser = HttpResponseParser(self._message)
        # RFC 9112 allows both (sections 2.2 and 7.1.1).
        self.parser.set_dangerous_leniencies(
            lenient_optional_cr_before_lf=True, lenient_spaces_after_chunk_size=True
        )
        #: The first bytes, until they have shown the protocol.
        self._start = b""
        #: How many bytes have arrived since the body last grew.
        self._framing_bytes = 0

    @property
    def has_head(self) -> bool:
        """Whether the headers of the final (not 1xx) response have arrived."""
        return bool(self._message.status)

    @property
    def progress(self) -> tuple[int, int | None]:
        """The bytes of an incomplete body that have arrived, and its size if known."""
        length = self._message.headers.get("content-length") if self.has_head else None
        # Python refuses to convert thousands of digits, even if they are zeros.
        size = None if length is None else int(length.lstrip("0") or 0)
        return len(self._message.body), size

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
        if not data:
            return self._response_at_close()
        if len(self._start) < len(_PROTOCOL):
            self._start += data[:MAX_HEAD_BYTES]
            if not _PROTOCOL.startswith(self._start[: len(_PROTOCOL)]):
                raise NotHttp(self._start.splitlines()[0])
        for offset in range(0, len(data), MAX_HEAD_BYTES):
            self._parse(data[offset : offset + MAX_HEAD_BYTES])
            if self._message.is_complete:
                has_surplus = offset + MAX_HEAD_BYTES < len(data)
                return self._response(self._message.keep_alive and not has_surplus)
        return None

    def _parse(self, data: bytes) -> None:
        message = self._message
        before = len(message.body)
        try:
            self.parser.feed_data(data)
        except (HttpParserError, HttpParserUpgrade) as error:
            if not message.is_complete:
                raise InvalidResponse(f"the response is malformed: {error}") from None
            message.keep_alive = False
        has_grown = len(message.body) > before
        self._framing_bytes = 0 if has_grown else self._framing_bytes + len(data)
        size = len(message.body) if message.is_complete else self._expected_bytes()
        if size > self._max_body_bytes or self._framing_bytes >= MAX_HEAD_BYTES:
            raise InvalidResponse(_TOO_LONG)

    def _expected_bytes(self) -> int:
        arrived, announced = self.progress
        return announced or arrived

    def _response_at_close(self) -> Response:
        """Return a response whose body ends with the connection (RFC 9112, 6.3)."""
        if not self._start:
            raise NoResponse
        framing = self._message.headers.keys() & {"content-length", "transfer-encoding"}
        if framing or not self.has_head:
            raise TruncatedResponse
        return self._response(keep_alive=False)

    def _response(self, keep_alive: bool) -> Response:
        message = self._message
        body = message.body
        if body and (encoding := message.headers.get("content-encoding")):
            body = _decompress(body, encoding, self._max_body_bytes)
        return Response(message.status, message.headers, body, keep_alive)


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
