"""A share of all fuzzing, for every change. A failure names its seed."""

from __future__ import annotations

from random import Random

import pytest
from twisted.internet.task import Clock
from twisted.internet.testing import StringTransport

from hraftd.cli.tap import Options
from hraftd.common.addresses import parse_address
from hraftd.peers.arguments import Count
from hraftd.peers.inbound import InboundPeer, PeerFactory
from hraftd.web.channel import Channel
from tests.seeds import SEED
from tests.web import OneNode

from .answers import Answers
from .bytes_read import READERS, Reader, read_at_random
from .command_lines import parse_at_random
from .frames import Frames
from .mutation import pieces
from .requests import Requests, routes
from .watching import quiet


def test_frames() -> None:
    """Frames of every kind on the peer port do no harm, and leave nothing behind."""
    frames = Frames(SEED)
    frames.send(2_000)
    frames.growth.begin()
    frames.send(4_000)
    # Some connections stay as they are, and some do not; or else this proves nothing.
    assert 300 < frames.dropped < 4_000
    # Less than one for each connection that was closed.
    assert frames.growth.objects() < 300


def test_answers() -> None:
    """Answers of every kind end what was asked, in one way or another."""
    answers = Answers(SEED)
    answers.send(500)
    answers.growth.begin()
    answers.send(1_500)
    assert answers.answered > 400
    assert answers.failed > 200
    assert answers.growth.objects() < 500


@pytest.mark.parametrize("real", [True, False], ids=["leader", "scripted"])
def test_requests(real: bool) -> None:
    """Requests of every kind at every route are answered as documented, if at all."""
    requests = Requests(SEED)
    requests.real = real
    requests.send(500)
    requests.growth.begin()
    requests.send(1_000)
    # The real node's log grows by what is written.
    assert real or requests.growth.objects() < 500
    # Or else the requests are not random enough to prove anything.
    wanted = {200, 400, 404, 405, 413} | (set() if real else {307, 409, 421, 503, 504})
    while missing := wanted - set(requests.statuses):
        assert requests.sent < 20_000, f"no request was answered with {missing}"
        requests.send(500)


def test_bytes() -> None:
    """Each decoder refuses what its encoder would not write, as documented."""
    taken = read_at_random(SEED, 300)
    assert min(taken.values()) < 300


@pytest.mark.parametrize("reader", READERS, ids=lambda reader: reader.name)
def test_examples(reader: Reader) -> None:
    """What is mutated is right to begin with."""
    assert all(reader.take(example) for example in reader.examples)


def test_command_lines() -> None:
    assert 10 < parse_at_random(SEED, 500) < 500


def test_all_routes_are_known() -> None:
    found = routes()
    assert {b"/key", b"/key/<segment>", b"/status", b"/join", b"/nodes"} <= set(found)


def test_pieces() -> None:
    """What was cut into pieces is the same when they are put together."""
    for number in range(200):
        rng = Random(number)
        data = rng.randbytes(rng.choice((0, 1, 10, 1000)))
        assert b"".join(pieces(rng, data)) == data


class TestPlantedBugs:
    """Fuzzing notices what it is there to notice."""

    def test_failure_of_a_reader(self) -> None:
        """An error that is not documented."""

        def read(data: bytes) -> int:
            return data[3]

        with pytest.raises(IndexError):
            Reader("broken", [b"abcd"], read).take(b"ab")

    def test_two_forms(self) -> None:
        """Two byte forms of one thing."""
        lenient = Reader("lenient", [b"1"], int, lambda n: b"%d" % n, ValueError)
        assert not lenient.take(b"x")
        with pytest.raises(AssertionError, match="is written as"):
            lenient.take(b" 1")

    def test_failing_request(self, monkeypatch: pytest.MonkeyPatch) -> None:
        """An exception in a request of a peer that nobody foresaw."""

        def fails(self: object, what: str, details: str = "") -> None:
            raise KeyError(what)

        monkeypatch.setattr(InboundPeer, "drop", fails)
        with pytest.raises((AssertionError, KeyError)):
            Frames(1).send(3_000)

    def test_connection_kept(self, monkeypatch: pytest.MonkeyPatch) -> None:
        """A connection that is remembered after its end."""
        monkeypatch.setattr(PeerFactory, "lost", lambda self, peer: None)
        with pytest.raises(AssertionError):
            Frames(1).send(100)

    def test_channel_kept(self, monkeypatch: pytest.MonkeyPatch) -> None:
        """The same of an HTTP connection."""
        monkeypatch.setattr("hraftd.web.site.HttpSite.channel_lost", lambda *_: None)
        with pytest.raises(AssertionError):
            Requests(1).send(10)

    def test_no_bound_of_a_body(self, monkeypatch: pytest.MonkeyPatch) -> None:
        """An answer in HTML, and a line in the log, of what is not HTTP."""
        monkeypatch.delattr(Channel, "_respondToBadRequestAndDisconnect")
        with pytest.raises((AssertionError, KeyError)):
            Requests(1).send(500)


class TestOnceFound:
    def test_head_of_a_bad_path(self) -> None:
        """A HEAD whose path is refused is no line in the log."""
        site = OneNode(Clock()).site
        transport = StringTransport()
        channel = site.buildProtocol(None)
        with quiet("hraftd.web", "twisted.web"):
            channel.makeConnection(transport)
            channel.dataReceived(b"HEAD /% HTTP/1.1\r\nHost: a\r\n\r\n")
        head, _, body = transport.value().partition(b"\r\n\r\n")
        assert head.startswith(b"HTTP/1.1 400 ")
        assert b"Content-Type: application/json" in head
        assert body == b""
        channel.setTimeout(None)

    @pytest.mark.parametrize("host", ["a" * 5000, "[fe80::1%" + "z" * 5000 + "]"])
    def test_endless_address(self, host: str) -> None:
        """It is refused, and not quoted; also a zone of IPv6 behind a percent sign."""
        with pytest.raises(ValueError, match="at most 259 characters, not 50") as error:
            parse_address(f"{host}:1")
        assert len(str(error.value)) < 100

    @pytest.mark.parametrize("digits", [b"00", b"01", b"0000000000000000001"])
    def test_number_with_a_zero_before(self, digits: bytes) -> None:
        """A number has one byte form, like all else between servers."""
        with pytest.raises(ValueError, match="leading zero"):
            Count().fromString(digits)

    @pytest.mark.parametrize("word", ["--a\nb", "--a\u2028", "--\udcff", "--a\x1b[1m"])
    def test_option_that_ends_the_line(self, word: str) -> None:
        """An unknown option cannot make two lines of one, nor move the cursor."""
        with pytest.raises(SystemExit) as ended:
            Options().parseOptions([word])
        assert str(ended.value.code).isprintable()
