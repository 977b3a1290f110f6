"""Connections to a node, with or without TLS, that keep all that they receive."""

import json
import re
import ssl
from contextlib import suppress

from h2 import events
from h2.connection import H2Connection
from twisted.internet.protocol import Protocol

from tests.etcd_api.grpc import framed

#: The HTTP statuses that correspond to gRPC's OK, PermissionDenied and Unauthenticated.
_STATUSES = {0: 200, 7: 403, 16: 401}


class Wire(Protocol):
    """
    A connection that stays open between requests.

    :ivar received: what has arrived since the latest request began.
    :ivar is_over: whether the node has ended the connection.
    """

    def __init__(self, context):
        """:param context: a client's ``SSLContext``, or ``None`` for plain TCP."""
        self.received, self.is_over = b"", False
        self._tls, self._unsent = None, b""
        if context:
            self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
            self._tls = context.wrap_bio(
                self._incoming, self._outgoing, server_hostname="node.hraftd"
            )

    def write(self, data):
        if self._tls:
            self._unsent += data
            with suppress(ssl.SSLWantReadError):
                self._tls.do_handshake()
                self._unsent = self._unsent[self._tls.write(self._unsent) :]
            data = self._outgoing.read()
        self.transport.write(data)

    def dataReceived(self, data):
        if self._tls:
            self._incoming.write(data)
            self.write(data := b"")
            with suppress(ssl.SSLWantReadError, ssl.SSLZeroReturnError):
                while part := self._tls.read():
                    data += part
        self.handle(data)

    def handle(self, data):
        self.received += data

    def connectionLost(self, reason=None):
        self.is_over = True


class HttpWire(Wire):
    def begin(self, line, body, headers):
        body = json.dumps(body) if body else ""
        fields = {"Host": "x", **headers}
        if body:
            fields["Content-Length"] = len(body)
        head = "".join(f"{name}: {it}\r\n" for name, it in fields.items())
        self.received, self._has_body = b"", not line.startswith("HEAD")
        self.write(f"{line} HTTP/1.1\r\n{head}\r\n{body}".encode())

    @property
    def status(self):
        return int(self.received[9:12]) if self.received else None

    @property
    def is_answered(self):
        head, blank, body = self.received.partition(b"\r\n\r\n")
        if self._has_body and b"chunked" in head:
            return self.is_over or body.endswith(b"0\r\n\r\n")
        length = self._has_body and re.search(rb"Content-Length: (\d+)", head)
        return self.is_over or (blank and len(body) >= int(length[1] if length else 0))


class GrpcWire(Wire):
    """Makes one call at a time."""

    def connectionMade(self):
        self._h2 = H2Connection()
        self._h2.initiate_connection()

    def begin(self, path, request, headers, *, is_last=True):
        self.received, self.status, self._has_ended = b"", None, False
        self._stream = self._h2.get_next_available_stream_id()
        fields = {
            ":method": "POST",
            ":scheme": "http",
            ":path": path,
            ":authority": "x",
            "content-type": "application/grpc",
        }
        self._h2.send_headers(self._stream, [*(fields | headers).items()])
        self.send(request, is_last=is_last)

    def send(self, request, *, is_last=False):
        self._h2.send_data(self._stream, framed(request), end_stream=is_last)
        self.write(self._h2.data_to_send())

    @property
    def is_answered(self):
        return self.is_over or self._has_ended

    def handle(self, data):
        for event in self._h2.receive_data(data):
            match event:
                case events.DataReceived():
                    self.received += event.data
                    self._h2.acknowledge_received_data(len(event.data), event.stream_id)
                case events.ResponseReceived() | events.TrailersReceived():
                    fields = dict(event.headers)
                    self.received += fields.get(b"grpc-message", b"")
                    code = int(fields.get(b"grpc-status", 0))
                    self.status = _STATUSES.get(code, code)
                    self._has_ended = b"grpc-status" in fields
        self.write(self._h2.data_to_send())
