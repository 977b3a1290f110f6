"""A gRPC call whose frames a law sends one by one, and which outlasts a GOAWAY."""

from twisted.internet.protocol import Protocol

from tests.etcd_api.grpc import frames, parse


def header_block(method, timeout):
    fields = {
        b":method": b"POST",
        b":path": b"/etcdserverpb." + method,
        b"content-type": b"application/grpc",
        b"grpc-timeout": b"%dm" % (timeout * 1000),
    }
    literals = ((len(name), name, len(it), it) for name, it in fields.items())
    return b"".join(b"\0%c%b%c%b" % it for it in literals)


class GrpcStream(Protocol):
    """One call on a connection of its own."""

    def __init__(self, method):
        self._method, self._frames, self._data = method, b"", b""
        self.responses, self.is_over = [], False

    def connectionMade(self):
        block = header_block(self._method, 600)
        self.transport.write(frames.START)
        self.transport.write(frames.frame(frames.HEADERS, frames.WHOLE, 1, block))

    def send(self, data, *, is_last=False):
        flags = frames.END if is_last else 0
        self.transport.write(frames.frame(frames.DATA, flags, 1, data))

    def dataReceived(self, data):
        self._frames += data
        for kind, flags, _, payload in frames.frames_in(self._frames):
            self._frames = self._frames[9 + len(payload) :]
            if kind == frames.DATA:
                self._data += payload
            elif kind == frames.PING and not flags:
                self.transport.write(frames.frame(frames.PING, 1, 0, payload))
            elif kind == frames.HEADERS and flags & frames.END:
                self.is_over = True
        while len(self._data) >= (end := 5 + int.from_bytes(self._data[1:5])):
            self.responses.append(parse(self._data[5:end]))
            self._data = self._data[end:]

    def connectionLost(self, reason=None):
        self.is_over = True
