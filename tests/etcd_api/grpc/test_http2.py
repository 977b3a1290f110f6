"""The rules and limits of the node's own HTTP/2, one example at a time."""

import pytest
from h2 import events
from h2.connection import H2Connection
from h2.errors import ErrorCodes
from h2.settings import SettingCodes

from hraftd.node.etcd_api.grpc import connection
from hraftd.node.etcd_api.grpc.headers import encode
from hraftd.node.etcd_api.grpc.http2 import (
    FRAME_BYTES,
    WINDOW_BYTES,
    Http2,
    Http2Error,
    Reason,
)
from tests.etcd_api.grpc import Client, WithClient, framed, message
from tests.etcd_api.grpc.frames import (
    DATA,
    END,
    GOAWAY,
    HEADERS,
    MORE,
    PADDED,
    PING,
    POST,
    PREFACE,
    PRIORITISED,
    PRIORITY,
    PUSH,
    RESET,
    SETTINGS,
    START,
    WHOLE,
    WINDOW,
    frame,
    frames_in,
    setting,
)
from tests.tools.grpc_codes import Code

KEY = message((1, b"a"))
MOST = (1 << 31) - 1


def with_a_stream() -> Http2:
    """Return a connection on which the client has opened stream 3."""
    http2 = Http2(9)
    http2.receive(START + frame(HEADERS, WHOLE, 3, POST))
    http2.take_output()
    return http2


def test_request_may_be_padded_continued_and_split_anywhere():
    data = START + frame(HEADERS, PADDED | PRIORITISED, 1, b"\2" + bytes(5 + 2))
    data += frame(MORE, 0, 1) + frame(MORE, WHOLE, 1, POST) + frame(99, 0, 1, b"?")
    data += frame(DATA, PADDED | PRIORITISED, 1, b"\1ab\0")
    data += frame(HEADERS, WHOLE | END, 1, encode((b"trailer", b"")))
    expected = [(1, {b":method": b"POST"}, False), (1, b"ab", False), (1, b"", True)]
    for size in range(1, len(data) + 1):
        http2 = Http2(9)
        pieces = (data[at : at + size] for at in range(0, len(data), size))
        assert [part for it in pieces for part in http2.receive(it).parts] == expected


def test_input_is_taken_in_steps_that_end_between_frames():
    """The caller passes the rest again, even if a frame began in earlier input."""
    ping = frame(PING, 0, 0, bytes(8))
    http2 = with_a_stream()
    http2.receive(ping[:5])
    rest, counts = (5 * ping)[5:], []
    while rest:
        taken = http2.receive(rest, 2 * len(ping))
        rest = rest[taken.size :]
        counts.append(taken.control_frames)
    assert counts == [2, 2, 1]


@pytest.mark.parametrize(
    ("kind", "size", "count"),
    [(DATA, 1, 100), (DATA, 32, 25), (DATA, 6400, 8), (99, 6400, 1)],
)
def test_only_a_large_data_frame_counts_for_less_than_its_size(kind, size, count):
    """Beyond its first 32 bytes, data costs a step about one part in 64."""
    one = frame(kind, 0, 3, bytes(size))
    assert with_a_stream().receive(101 * one, 1000).size == count * len(one)


def with_a_request(*frames: bytes) -> Http2:
    """Return a connection that has received these frames after a whole request."""
    http2 = with_a_stream()
    http2.receive(frame(DATA, END, 3) + b"".join(frames))
    http2.take_output()
    return http2


@pytest.mark.parametrize(
    ("initial", "credit", "room"), [(10, 0, 10), (10, 5, 15), (MOST - 1, 0, 65_535)]
)
def test_whole_response_must_fit_into_both_windows(initial, credit, room):
    frames = [setting(SettingCodes.INITIAL_WINDOW_SIZE, initial)]
    if credit:
        frames.append(frame(WINDOW, 0, 3, credit.to_bytes(4)))
    http2 = with_a_request(*frames)
    assert not http2.respond(3, b"", bytes(room + 1), b"")
    assert http2.respond(3, b"", bytes(room), b"")


def test_whole_response_needs_a_whole_request_and_takes_no_empty_frame():
    assert not with_a_stream().respond(3, b"", b"", b"")
    http2 = with_a_request()
    assert http2.respond(3, b"", bytes(FRAME_BYTES), b"")
    kinds = [it.kind for it in frames_in(http2.take_output())]
    assert kinds == [HEADERS, DATA, HEADERS]


BROKEN = {
    Reason.PROTOCOL_ERROR: [
        frame(DATA, 0, 5),
        frame(DATA, PADDED, 3, b"\2\0"),
        *(frame(HEADERS, WHOLE | END, stream_id, POST) for stream_id in (0, 1, 3, 4)),
        frame(HEADERS, 0, 5) + frame(MORE, WHOLE, 7),
        frame(HEADERS, 0, 5) + frame(DATA, 0, 5),
        frame(MORE, WHOLE, 3),
        frame(PUSH, WHOLE, 3, bytes(4)),
        frame(PING, 0, 3, bytes(8)),
        frame(RESET, 0, 5, bytes(4)),
        frame(WINDOW, 0, 0, bytes(4)),
        setting(SettingCodes.ENABLE_PUSH, 2),
        setting(SettingCodes.MAX_FRAME_SIZE, 1),
    ],
    Reason.FRAME_SIZE_ERROR: [
        frame(DATA, 0, 3, bytes(16_385))[:9],
        *(frame(kind, 0, 0, bytes(7)) for kind in (SETTINGS, PING, GOAWAY, WINDOW)),
        frame(SETTINGS, END, 0, bytes(6)),
        frame(DATA, PADDED, 3),
        frame(HEADERS, WHOLE | PRIORITISED, 5, bytes(4)),
    ],
    Reason.FLOW_CONTROL_ERROR: [
        frame(WINDOW, 0, 0, MOST.to_bytes(4)),
        frame(WINDOW, 0, 3, b"\0\0\0\1")
        + setting(SettingCodes.INITIAL_WINDOW_SIZE, MOST),
    ],
    Reason.COMPRESSION_ERROR: [
        frame(HEADERS, WHOLE, 5, block)
        for block in (b"\xbe", b"\xff" * 99, b"\x3f\xe2\x1f", POST + b"\x20")
    ],
    Reason.ENHANCE_YOUR_CALM: [
        frame(HEADERS, 0, 5) + frame(MORE, 0, 5, bytes(16_000)) * 3,
        frame(HEADERS, 0, 5) + frame(MORE, 0, 5) * 64,
        frame(HEADERS, WHOLE, 5, POST * 400),
    ],
}


@pytest.mark.parametrize("reason", BROKEN)
def test_broken_rule_ends_the_connection(reason):
    for data in BROKEN[reason]:
        with pytest.raises(Http2Error, match=reason.name):
            with_a_stream().receive(data)


@pytest.mark.parametrize("first", [frame(HEADERS, WHOLE, 1), frame(SETTINGS, END)])
def test_first_frame_must_have_the_clients_settings(first):
    with pytest.raises(Http2Error, match="PROTOCOL_ERROR"):
        Http2(9).receive(PREFACE + first)


def test_header_block_may_have_64_frames():
    data = frame(HEADERS, 0, 5) + frame(MORE, 0, 5) * 62 + frame(MORE, WHOLE, 5, POST)
    assert with_a_stream().receive(data).parts == [(5, {b":method": b"POST"}, False)]


def test_waiting_streams_are_woken_only_by_a_frame_that_can_give_them_room():
    http2, one_more = with_a_stream(), frame(WINDOW, 0, 0, (1).to_bytes(4))
    same = setting(SettingCodes.INITIAL_WINDOW_SIZE, 65_535)
    assert http2.receive(one_more + same).widened == set()
    for _ in range(4):
        http2.send_data(3, bytes(http2.room(3)))
    assert http2.receive(one_more).widened == {0}


def test_broken_rule_of_one_stream_resets_only_that_stream():
    for data, reason in (
        (frame(DATA, END, 3) + frame(DATA, 0, 3, b"a") * 2, Reason.STREAM_CLOSED),
        (frame(WINDOW, 0, 3, MOST.to_bytes(4)), Reason.FLOW_CONTROL_ERROR),
    ):
        http2 = with_a_stream()
        received = http2.receive(data)
        # A reset that the client provokes costs it as much as one that it sends.
        assert received.reset == {3}
        assert received.control_frames > 0
        assert http2.take_output() == frame(RESET, 0, 3, reason.to_bytes(4))


def test_data_that_crosses_a_reset_is_dropped_but_acknowledged():
    http2 = with_a_stream()
    http2.reset(3, Reason.NO_ERROR)
    http2.take_output()
    received = http2.receive(frame(DATA, 0, 3, bytes(16_384)) * 32)
    assert (received.parts, received.control_frames) == ([], 0)
    assert http2.take_output() == frame(WINDOW, 0, 0, (32 * 16_384).to_bytes(4))


def test_settings_can_make_a_window_negative():
    http2 = with_a_stream()
    http2.send_data(3, bytes(100))
    http2.receive(setting(SettingCodes.INITIAL_WINDOW_SIZE, 10))
    assert http2.room(3) == -90
    assert http2.receive(frame(WINDOW, 0, 3, (95).to_bytes(4))).widened == {3}
    assert http2.room(3) == 5


def test_long_headers_reach_a_client_that_allows_no_table():
    client, http2 = H2Connection(), Http2(9)
    client.initiate_connection()
    client.update_settings({SettingCodes.HEADER_TABLE_SIZE: 0})
    request = {":method": "POST", ":scheme": "http", ":path": "/", ":authority": "a"}
    client.send_headers(1, list(request.items()), end_stream=True)
    http2.receive(client.data_to_send())
    fields = [(b":status", b"200"), (b"grpc-message", b"x" * 40_000)]
    http2.send_headers(1, encode(*fields), is_last=True)
    seen = client.receive_data(http2.take_output())
    [response] = [it for it in seen if isinstance(it, events.ResponseReceived)]
    assert response.headers == fields


class ConnectionTests(WithClient):
    def test_open_calls_finish_after_the_client_goes_away(self):
        client = self.client
        call = client.begin("KV/Put")
        client.settle()
        client.connection.channel.dataReceived(frame(GOAWAY, payload=bytes(8)))
        client.wait()
        assert client.goodbye is None
        assert client.send(call, framed(KEY), is_last=True).status == (Code.OK, "")
        assert client.goodbye == ErrorCodes.NO_ERROR

    def test_invalid_authority_of_etcds_client_is_accepted(self):
        call = self.client.put(b"a", **{":authority": "#initially=[a:1;b:2]"})
        assert call.status == (Code.OK, "")

    def test_request_may_exceed_the_window(self):
        # The node ignores field 99, which has no limit of its own as a value has.
        call = self.client.call("KV/Put", KEY + message((99, bytes(3 * WINDOW_BYTES))))
        assert call.status == (Code.OK, "")

    def test_calls_beyond_the_limit_are_refused(self):
        self.patch(connection, "MAX_UNTRUSTED_STREAMS", 2)
        calls = [self.client.begin("Auth/Authenticate") for _ in range(3)]
        self.client.settle()
        assert [it.reset for it in calls] == [None, None, ErrorCodes.REFUSED_STREAM]

    def test_flood_of_frames_that_ask_nothing_ends_the_connection(self):
        for start, repeated in (
            (b"", frame(99)),
            (b"", frame(PRIORITY, 0, 1, bytes(5))),
            (b"", frame(SETTINGS, END)),
            (b"", frame(DATA, 0, 1)),
            (frame(HEADERS, 0, 3), frame(MORE, 0, 3)),
            # The node resets the stream, and then drops what arrives on it.
            (frame(DATA, END, 1), frame(DATA, END, 1)),
        ):
            client = Client(self.node)
            client.begin("KV/Put")
            client.settle()
            client.connection.channel.dataReceived(start + repeated * 200)
            client.settle()
            assert client.goodbye == ErrorCodes.ENHANCE_YOUR_CALM
        self.assert_released()
