"""The stream of AMP boxes, in isolation."""

from errno import EINVAL
from types import SimpleNamespace

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from twisted.internet.error import ConnectionLost
from twisted.internet.interfaces import ISystemHandle, ITCPTransport
from twisted.internet.testing import StringTransport
from twisted.protocols.amp import AmpBox, parseString
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase
from zope.interface import implementer

from hraftd.peers.boxes import MAX_FIRST_BOX, PAIR_COST, SILENT_SECONDS, BoxStream

BOXES = st.lists(
    st.dictionaries(
        st.binary(min_size=1, max_size=255), st.binary(max_size=300), max_size=6
    ),
    max_size=4,
)


class Stream(BoxStream):
    """Keeps the boxes that it reads, and their sizes."""

    def __init__(self) -> None:
        super().__init__()
        self.boxes: list[dict[bytes, bytes]] = []
        self.sizes: list[int] = []
        self.complaints: list[str] = []

    def received(self, box: dict[bytes, bytes]) -> None:
        self.boxes.append(box)
        self.sizes.append(self.box_size)

    def drop(self, what: str, details: str = "") -> None:
        self.complaints.append(what)
        self.abort()


class BoxStreamTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.stream = Stream()
        self.transport = StringTransport(lenient=True)
        self.stream.makeConnection(self.transport)

    def test_amp_box_size_includes_keys_values_and_per_pair_overhead(self) -> None:
        for box in (AmpBox(), AmpBox(a=b"12345"), AmpBox(bc=b"", d=b"1")):
            self.stream.dataReceived(box.serialize())
            assert self.stream.boxes.pop() == box
        assert self.stream.sizes == [0, 6 + PAIR_COST, 4 + 2 * PAIR_COST]
        assert self.stream.box_size == 0

    def test_amp_box_is_accepted_up_to_the_size_limit_and_no_further(self) -> None:
        fits = AmpBox(k=bytes(MAX_FIRST_BOX - PAIR_COST - 1))
        self.stream.dataReceived(fits.serialize())
        assert self.stream.boxes == [fits]
        self.stream.dataReceived(AmpBox(k=bytes(MAX_FIRST_BOX - PAIR_COST)).serialize())
        assert self.stream.boxes == [fits]
        [complaint] = self.stream.complaints
        assert complaint == f"sent an AMP box larger than {MAX_FIRST_BOX} bytes"
        assert self.transport.disconnected

    def test_bytes_received_after_an_abort_are_ignored(self) -> None:
        self.stream.dataReceived(b"GET / HTTP/1.1")
        assert self.stream.complaints == ["sent invalid AMP"]
        for _ in range(3):
            self.stream.dataReceived(AmpBox(a=b"b").serialize())
        assert self.stream.boxes == []
        assert len(self.stream.complaints) == 1

    def test_close_unregisters_the_producer_and_disconnects_gracefully(self) -> None:
        self.stream.limit_unanswered()
        assert self.transport.producer is self.stream
        self.stream.close()
        self.stream.close()
        assert self.transport.producer is None
        assert self.transport.disconnecting
        assert not self.transport.disconnected

    def test_reading_resumes_only_when_backlog_and_write_buffer_have_both_drained(
        self,
    ) -> None:
        self.stream.asked(1 << 30)
        self.stream.pauseProducing()
        self.stream.answered(1 << 30)
        assert self.transport.producerState == "paused"
        self.stream.asked(1 << 30)
        self.stream.resumeProducing()
        assert self.transport.producerState == "paused"
        self.stream.answered(1 << 30)
        assert self.transport.producerState == "producing"

    def test_answered_requests_no_longer_count_towards_the_backlog_limit(self) -> None:
        for _ in range(20_000):
            self.stream.asked(300)
            assert self.transport.producerState == "producing"
            self.stream.answered(300)
        for _ in range(20_000):
            self.stream.asked(300)
        assert self.transport.producerState == "paused"

    def test_buffered_bytes_are_dropped_when_the_connection_is_lost(self) -> None:
        self.stream.asked(1 << 30)
        self.stream.dataReceived(AmpBox(a=b"b").serialize())
        self.stream.connectionLost(Failure(ConnectionLost()))
        self.stream.answered(1 << 30)
        assert self.stream.boxes == []
        assert self.transport.producerState == "paused"


@pytest.mark.medium
@settings(deadline=None)
@given(boxes=BOXES, cuts=st.lists(st.integers(1, 40), max_size=20))
def test_amp_boxes_are_parsed_exactly_as_twisted_parses_them(
    boxes: list[dict[bytes, bytes]], cuts: list[int]
) -> None:
    """The result is the same however the bytes are split into chunks."""
    data = b"".join(AmpBox(box).serialize() for box in boxes)
    assert parseString(data) == boxes
    stream = Stream()
    stream.makeConnection(StringTransport())
    for size in cuts:
        stream.dataReceived(data[:size])
        data = data[size:]
    stream.dataReceived(data)
    assert stream.boxes == boxes
    assert not stream.complaints


@implementer(ITCPTransport, ISystemHandle)
class TcpTransport(StringTransport):
    """Acts as its own socket, which records its options and refuses one of them."""

    def __init__(self, refused: str | None) -> None:
        super().__init__()
        self.refused = refused
        self.options: dict[str, int] = {}

    def getHandle(self) -> TcpTransport:
        return self

    def setsockopt(self, _: object, option: str, value: int) -> None:
        if option == self.refused:
            raise OSError(EINVAL, "Invalid argument")
        self.options[option] = value

    def setTcpNoDelay(self, enabled: bool) -> None:
        self.setsockopt(None, "no delay", enabled)


@pytest.mark.parametrize("refused", [None, "no delay", "keepalive", "count"])
def test_each_tcp_option_that_macos_accepts_is_set(
    monkeypatch: pytest.MonkeyPatch, refused: str | None
) -> None:
    macos = SimpleNamespace(
        SOL_SOCKET=1,
        SO_KEEPALIVE="keepalive",
        IPPROTO_TCP=6,
        TCP_KEEPALIVE="idle",
        TCP_KEEPCNT="count",
    )
    monkeypatch.setattr("hraftd.common.keepalive.socket", macos)
    transport = TcpTransport(refused)
    Stream().makeConnection(transport)
    # A peer connection ends after five unanswered probes.
    expected = {"no delay": True, "keepalive": True, "idle": SILENT_SECONDS, "count": 5}
    expected.pop(refused, None)
    assert transport.options == expected
