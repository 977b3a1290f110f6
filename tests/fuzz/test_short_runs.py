"""A short run of every fuzzer, for each change. A failure reports its seed."""

from random import Random

import pytest
from twisted.internet.task import Clock
from twisted.internet.testing import StringTransport

from hraftd.cli.tap import Options
from hraftd.common.addresses import parse_address
from hraftd.node.web.connections.channel import Channel
from hraftd.peers.arguments import Count
from hraftd.peers.inbound import InboundPeer, PeerFactory
from tests.tools.seeds import SEED
from tests.web import OneNode

from .answers import Answers
from .command_lines import parse_at_random
from .decoders import READERS, Reader, read_at_random
from .frames import Frames
from .mutation import pieces
from .requests import Requests, routes
from .watching import quiet

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def _no_captured_logs(monkeypatch: pytest.MonkeyPatch) -> None:
    """Keep pytest from collecting log records, which would look like a leak."""
    # Once an earlier test has started a Member, all of hraftd's log goes there.
    monkeypatch.setattr("hraftd.replicated.runtime.hosting.logger.disabled", True)


def test_fuzzed_peer_frames_cause_no_unexpected_errors_or_leaks() -> None:
    frames = Frames(SEED)
    frames.send(2_000)
    frames.growth.begin()
    frames.send(4_000)
    # Some connections must survive and some must be dropped, or this proves nothing.
    assert 300 < frames.dropped < 4_000
    # Fewer than one leaked object per closed connection.
    assert frames.growth.objects() < 300


def test_fuzzed_peer_responses_leave_no_request_pending() -> None:
    answers = Answers(SEED)
    answers.send(500)
    answers.growth.begin()
    answers.send(1_500)
    assert answers.answered > 400
    assert answers.failed > 200
    assert answers.growth.objects() < 500


@pytest.mark.parametrize("real", [True, False], ids=["leader", "scripted"])
def test_fuzzed_http_requests_get_only_documented_responses(real: bool) -> None:
    requests = Requests(SEED)
    requests.real = real
    requests.send(500)
    requests.growth.begin()
    requests.send(1_000)
    # The real node's log grows with each write.
    assert real or requests.growth.objects() < 500
    # Otherwise the requests are not random enough to prove anything.
    wanted = {200, 400, 404, 405, 413} | (set() if real else {307, 409, 421, 503, 504})
    while missing := wanted - set(requests.statuses):
        assert requests.sent < 20_000, f"no request was answered with {missing}"
        requests.send(500)


def test_decoders_refuse_invalid_bytes_with_their_documented_error() -> None:
    taken = read_at_random(SEED, 300)
    assert min(taken.values()) < 300


@pytest.mark.parametrize("reader", READERS, ids=lambda reader: reader.name)
def test_fuzzer_sample_inputs_are_valid_before_mutation(reader: Reader) -> None:
    assert all(reader.take(example) for example in reader.examples)


def test_fuzzed_command_lines_parse_or_fail_cleanly() -> None:
    assert 10 < parse_at_random(SEED, 500) < 500


def test_fuzzer_discovers_the_http_routes() -> None:
    found = routes()
    assert {b"/key", b"/key/<segment>", b"/status", b"/join", b"/nodes"} <= set(found)


def test_splitting_into_chunks_preserves_the_data() -> None:
    for number in range(200):
        rng = Random(number)
        data = rng.randbytes(rng.choice((0, 1, 10, 1000)))
        assert b"".join(pieces(rng, data)) == data


class TestPlantedBugs:
    """The fuzzers detect the bugs that they are meant to find."""

    def test_undocumented_decoder_error_is_detected(self) -> None:

        def read(data: bytes) -> int:
            return data[3]

        with pytest.raises(IndexError):
            Reader("broken", [b"abcd"], read).take(b"ab")

    def test_decoder_that_accepts_a_non_canonical_encoding_is_detected(self) -> None:
        lenient = Reader("lenient", [b"1"], int, lambda n: b"%d" % n, ValueError)
        assert not lenient.take(b"x")
        with pytest.raises(AssertionError, match="is written as"):
            lenient.take(b" 1")

    def test_unexpected_exception_in_a_peer_request_is_detected(
        self, monkeypatch: pytest.MonkeyPatch
    ) -> None:

        def fails(self: object, what: str, details: str = "") -> None:
            raise KeyError(what)

        monkeypatch.setattr(InboundPeer, "drop", fails)
        with pytest.raises((AssertionError, KeyError)):
            Frames(1).send(3_000)

    def test_leaked_peer_connection_is_detected(
        self, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        monkeypatch.setattr(PeerFactory, "lost", lambda self, peer: None)
        with pytest.raises(AssertionError):
            Frames(1).send(100)

    def test_leaked_http_connection_is_detected(
        self, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        monkeypatch.setattr(
            "hraftd.node.web.site.HttpSite.channel_lost", lambda *_: None
        )
        with pytest.raises(AssertionError):
            Requests(1).send(10)

    def test_undocumented_response_to_malformed_http_is_detected(
        self, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        """Twisted's default is to respond in HTML and log a line."""
        monkeypatch.delattr(Channel, "_respondToBadRequestAndDisconnect")
        with pytest.raises((AssertionError, KeyError)):
            Requests(1).send(500)


class TestRegressions:
    def test_head_request_with_an_invalid_path_logs_nothing(self) -> None:
        site = OneNode(Clock()).site
        transport = StringTransport()
        channel = site.buildProtocol(None)
        with quiet("hraftd.node.web", "twisted.web"):
            channel.makeConnection(transport)
            channel.dataReceived(b"HEAD /% HTTP/1.1\r\nHost: a\r\n\r\n")
        head, _, body = transport.value().partition(b"\r\n\r\n")
        assert head.startswith(b"HTTP/1.1 400 ")
        assert b"Content-Type: application/json" in head
        assert body == b""
        channel.setTimeout(None)

    @pytest.mark.parametrize("host", ["a" * 5000, "[fe80::1%" + "z" * 5000 + "]"])
    def test_error_for_an_overlong_address_does_not_echo_the_address(
        self, host: str
    ) -> None:
        """The length includes an IPv6 zone after a percent sign."""
        with pytest.raises(
            ValueError, match="at most 259 characters long, not 50"
        ) as error:
            parse_address(f"{host}:1")
        assert len(str(error.value)) < 100

    @pytest.mark.parametrize("digits", [b"00", b"01", b"0000000000000000001"])
    def test_number_with_a_leading_zero_is_refused(self, digits: bytes) -> None:
        """Like everything else between servers, a number has only one encoding."""
        with pytest.raises(ValueError, match="leading zero"):
            Count().fromString(digits)

    @pytest.mark.parametrize("word", ["--a\nb", "--a\u2028", "--\udcff", "--a\x1b[1m"])
    def test_unknown_option_cannot_inject_newlines_or_escape_codes(
        self, word: str
    ) -> None:
        with pytest.raises(SystemExit) as ended:
            Options().parseOptions([word])
        assert str(ended.value.code).isprintable()
