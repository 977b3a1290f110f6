"""
Tests of :mod:`hraftd.node.etcd_api.grpc`, with a client on an in-memory connection.

The client has its own small codec, and names fields by number, so that the tests do not
depend on the product's table of fields.
"""

from collections import defaultdict
from urllib.parse import unquote

from attrs import define, field
from h2 import events
from h2.connection import H2Connection
from h2.settings import SettingCodes
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from hraftd.common.steps import STEP_DELAY_SECONDS
from tests.tools.grpc_codes import Code
from tests.tools.sites import build_site
from tests.web import OneNode
from tests.web.secure import Connection


def varint(number: int) -> bytes:
    number %= 1 << 64
    low, rest = number & 0x7F, number >> 7
    return bytes([low | 0x80]) + varint(rest) if rest else bytes([low])


def message(*fields: tuple[int, int | bytes]) -> bytes:
    """Encode a protocol buffer, given the number and the value of each field."""
    return b"".join(
        varint(number << 3) + varint(value)
        if isinstance(value, int)
        else varint(number << 3 | 2) + varint(len(value)) + value
        for number, value in fields
    )


def parse(data: bytes) -> dict[int, list]:
    """Return all values of each field of a protocol buffer, by number."""
    fields, position = defaultdict(list), 0

    def read_number() -> int:
        nonlocal position
        number, shift = 0, 0
        while True:
            byte, position = data[position], position + 1
            number, shift = number | (byte & 0x7F) << shift, shift + 7
            if byte < 0x80:
                return number - (1 << 64) if number >> 63 else number

    while position < len(data):
        tag, value = read_number(), read_number()
        if tag & 7:
            value, position = data[position : position + value], position + value
        fields[tag >> 3].append(value)
    return fields


def framed(data: bytes, *, is_compressed: bool = False) -> bytes:
    return bytes([is_compressed]) + len(data).to_bytes(4, "big") + data


@define
class Call:
    """What has been received on one stream."""

    id: int
    headers: dict[bytes, bytes] = field(factory=dict)
    data: bytearray = field(factory=bytearray)
    #: The error code, if the node has reset the stream.
    reset: int | None = None

    @property
    def status(self) -> tuple[int, str] | None:
        if b"grpc-status" not in self.headers:
            return None
        text = unquote(self.headers.get(b"grpc-message", b"").decode("ascii"))
        return int(self.headers[b"grpc-status"]), text

    @property
    def messages(self) -> list[dict[int, list]]:
        found, data = [], bytes(self.data)
        while data:
            end = 5 + int.from_bytes(data[1:5], "big")
            assert len(data) >= end
            found.append(parse(data[5:end]))
            data = data[end:]
        return found

    @property
    def response(self) -> dict[int, list]:
        """The one message of a call that has succeeded."""
        assert self.status == (Code.OK, "")
        [only] = self.messages
        return only


class Client:
    """One gRPC connection. Each method returns once the node has nothing more to do."""

    def __init__(self, node: OneNode, window: int | None = None) -> None:
        """:param window: if given, the client accepts only so much on each stream."""
        self.clock = node.clock
        self.connection = Connection(node)
        self.calls: dict[int, Call] = {}
        #: The error code with which the node has ended the connection.
        self.goodbye: int | None = None
        self.is_reading = window is None
        self.h2 = H2Connection()
        self.h2.initiate_connection()
        self.h2.increment_flow_control_window(1 << 30)
        self.h2.update_settings({SettingCodes.INITIAL_WINDOW_SIZE: window or 1 << 20})
        self.settle()

    def settle(self) -> None:
        """Exchange frames until neither side has any left."""
        transport, clock = self.connection.transport, self.clock
        while True:
            sent = self.h2.data_to_send()
            self.connection.channel.dataReceived(sent)
            clock.advance(0)
            soon = 2 * STEP_DELAY_SECONDS
            while any(
                it.getTime() < clock.seconds() + soon for it in clock.getDelayedCalls()
            ):
                clock.advance(STEP_DELAY_SECONDS)
            received = transport.value()
            transport.clear()
            if not (sent or received):
                return
            for event in self.h2.receive_data(received):
                self._handle(event)

    def _handle(self, event) -> None:
        call = self.calls.get(getattr(event, "stream_id", 0))
        match event:
            case events.ResponseReceived() | events.TrailersReceived():
                call.headers.update(event.headers)
            case events.DataReceived():
                call.data += event.data
                if self.is_reading:
                    self.h2.acknowledge_received_data(len(event.data), call.id)
            case events.StreamReset():
                call.reset = event.error_code
            case events.ConnectionTerminated():
                self.goodbye = event.error_code

    def wait(self, seconds: float = 0.05) -> None:
        self.clock.pump([0.025] * round(seconds / 0.025))
        self.settle()

    def begin(self, method: str, **metadata: str) -> Call:
        """Queue the headers of a call, without sending them yet."""
        call = Call(self.h2.get_next_available_stream_id())
        self.calls[call.id] = call
        headers = {
            ":method": "POST",
            ":scheme": "http",
            ":path": method if method.startswith("/") else f"/etcdserverpb.{method}",
            ":authority": "node",
            "content-type": "application/grpc",
        }
        headers |= {name.replace("_", "-"): value for name, value in metadata.items()}
        self.h2.send_headers(call.id, list(headers.items()))
        return call

    def send(self, call: Call, data: bytes, *, is_last: bool = False) -> Call:
        """Send framed messages, for as long as the node wants them."""
        size = self.h2.max_outbound_frame_size
        for start in range(0, len(data), size):
            if call.status or call.reset is not None:
                return call
            is_end = is_last and start + size >= len(data)
            self.h2.send_data(call.id, data[start : start + size], end_stream=is_end)
            self.settle()
        self.wait()
        return call

    def call(self, method: str, request: bytes = b"", **metadata: str) -> Call:
        """Make a call that has one request."""
        return self.send(self.begin(method, **metadata), framed(request), is_last=True)

    def put(self, key: bytes, value: bytes = b"", **metadata: str) -> Call:
        return self.call("KV/Put", message((1, key), (2, value)), **metadata)


class WithClient(SynchronousTestCase):
    """A real single-node cluster and a gRPC client."""

    def setUp(self) -> None:
        self.start()

    def start(self, **options: object) -> None:
        """Start again with a new node, whose site has these options."""
        node = self.node = OneNode(Clock())
        self.site = node.site = build_site(
            node.gateway, node.server, node.clock, **options
        )
        self.client = Client(node)

    def assert_released(self) -> None:
        """Check that no call holds any of the node's memory."""
        assert (self.site.arriving_bytes, self.site.output_budget.used) == (0, 0)
        assert len(self.site._watchers) == 0


LOCK, ELECTION = "/v3lockpb.Lock", "/v3electionpb.Election"


def create(key, *more):
    return framed(message((1, message((1, key), *more))))
