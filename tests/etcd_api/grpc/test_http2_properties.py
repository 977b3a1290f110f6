"""Generated conversations with the node's HTTP/2, in which ``h2`` is the judge."""

import re
from collections import Counter, defaultdict
from math import inf
from random import Random

import pytest
from h2 import events
from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.exceptions import ProtocolError
from h2.settings import SettingCodes

from hraftd.node.etcd_api.grpc.headers import encode
from hraftd.node.etcd_api.grpc.http2 import WINDOW_BYTES, Http2, Http2Error, Reason
from tests.etcd_api.grpc.frames import (
    DATA,
    END,
    GOAWAY,
    HEADERS,
    MORE,
    PADDED,
    PING,
    PREFACE,
    PRIORITISED,
    PUSH,
    RESET,
    SETTINGS,
    WHOLE,
    Frame,
    frame,
    frames_in,
)
from tests.fuzz.http2 import STRICTER
from tests.fuzz.mutation import mutated, pieces
from tests.tools.seeds import SEED

FRAME_BYTES = 16_384
REQUEST = [(b":method", b"POST"), (b":scheme", b"http"), (b":authority", b"a")]


class Conversation:
    """
    An ``h2`` client and the node's server, which act at random.

    Bytes arrive late and in pieces, so frames cross. The client raises an exception if
    the server sends an invalid frame or overruns a window.

    :ivar sent: by sender and stream, the headers, each byte of data and the end.
    :ivar arrived: the same, as the other side has seen it.
    """

    def __init__(self, rng: Random, sizes: list[int]) -> None:
        self.rng, self.sizes = rng, sizes
        self.client, self.server = H2Connection(), Http2(1000)
        self.sent, self.arrived = defaultdict(list), defaultdict(list)
        #: The streams on which each side may still send, and those that were cut short.
        self.requesting, self.responding, self.broken = [], [], set()
        self.unanswered = Counter(settings=1)
        self.to_server, self.to_client, self.transcript = b"", b"", b""
        self.client.initiate_connection()
        self.transcript = self.to_server = self.client.data_to_send()
        self.settle()

    def run(self, steps: int) -> None:
        weights = {
            self.open: 4, self.send: 8, self.end: 2, self.cancel: 1, self.widen: 3,
            self.configure: 1, self.ping: 1, self.prioritise: 1, self.respond: 8,
            self.finish: 1, self.refuse: 0.5, self.deliver: 6, self.read: 4,
            self.respond_at_once: 3, self.settle: 1,
        }  # fmt: skip
        for action in self.rng.choices([*weights], [*weights.values()], k=steps):
            action()
            data = b"".join(map(self.reframe, frames_in(self.client.data_to_send())))
            self.to_server += data
            self.transcript += data
        self.settle()

    def reframe(self, it: Frame) -> bytes:
        """Pad a header block and cut it into frames, which h2 does not offer."""
        rng, (kind, flags, stream_id, block) = self.rng, it
        if kind != HEADERS or rng.random() < 0.5:
            return frame(*it)
        start = 5 if flags & PRIORITISED else 0
        cuts = sorted(rng.randint(start, len(block)) for _ in range(rng.randrange(3)))
        first, *others = map(
            block.__getitem__, map(slice, [0, *cuts], [*cuts, None], strict=False)
        )
        if rng.random() < 0.5:
            padding = rng.choice([0, 1, 255])
            flags, first = flags | PADDED, bytes([padding]) + first + bytes(padding)
        data = frame(HEADERS, flags & ~WHOLE if others else flags, stream_id, first)
        for number, piece in enumerate(others, 1):
            data += frame(MORE, WHOLE if number == len(others) else 0, stream_id, piece)
        return data

    def some(self, streams: list[int]) -> list[int]:
        return self.rng.sample(streams, min(1, len(streams)))

    # What the client does.

    def open(self) -> None:
        rng, stream_id = self.rng, self.client.get_next_available_stream_id()
        if rng.random() < 0.2:
            self.client.encoder.header_table_size = rng.choice([0, 150, 4096])
        fields = [*REQUEST, (b":path", b"/%d" % rng.randrange(3))]
        fields.append((b"grpc-timeout", b"%du" % rng.randrange(10**8)))
        weight = rng.choice([None, None, 7])
        is_last = rng.random() < 0.1
        self.client.send_headers(stream_id, fields, is_last, priority_weight=weight)
        self.sent["client", stream_id].append(dict(fields))
        self.requesting.append(stream_id)
        if is_last:
            self.ended(stream_id)

    def ended(self, stream_id: int) -> None:
        self.sent["client", stream_id].append("end")
        self.requesting.remove(stream_id)

    def send(self) -> None:
        for stream_id in self.some(self.requesting):
            size, padding = self.rng.choice(self.sizes), self.rng.choice([None, 0, 255])
            data = self.rng.randbytes(min(size, FRAME_BYTES - 256))
            if self.client.local_flow_control_window(stream_id) >= FRAME_BYTES:
                is_last = self.rng.random() < 0.1
                self.client.send_data(stream_id, data, is_last, padding)
                self.sent["client", stream_id].append(data)
                if is_last:
                    self.ended(stream_id)

    def end(self) -> None:
        for stream_id in self.some(self.requesting):
            if self.rng.random() < 0.5:
                self.client.end_stream(stream_id)
            else:
                self.client.send_headers(stream_id, [("a", "b")], end_stream=True)
            self.ended(stream_id)

    def open_streams(self) -> list[int]:
        return [number for number, it in self.client.streams.items() if it.open]

    def cancel(self) -> None:
        for stream_id in self.some(self.open_streams()):
            self.client.reset_stream(stream_id)
            self.broken.add(stream_id)
            self.requesting = [it for it in self.requesting if it != stream_id]

    def widen(self) -> None:
        stream_id = self.rng.choice([None, *self.some(self.open_streams())])
        size = self.rng.choice([1, 100, 20_000])
        self.client.increment_flow_control_window(size, stream_id)

    def configure(self) -> None:
        # h2 cannot tell which of several frames an acknowledgement is for.
        if not self.unanswered["settings"]:
            choices = [
                *((SettingCodes.INITIAL_WINDOW_SIZE, it) for it in (0, 50, 100_000)),
                (SettingCodes.HEADER_TABLE_SIZE, self.rng.choice([0, 65_536])),
                (SettingCodes.MAX_FRAME_SIZE, 1 << 20),
                (99, 1),
            ]
            self.client.update_settings(dict(self.rng.sample(choices, 2)))
            self.unanswered["settings"] += 1

    def ping(self) -> None:
        self.client.ping(data := self.rng.randbytes(8))
        self.unanswered[data] += 1

    def prioritise(self) -> None:
        self.client.prioritize(self.rng.randrange(1, 99), weight=3)

    def read(self) -> None:
        self.to_client += self.server.take_output()
        cut = self.rng.choice([None, self.rng.randint(0, len(self.to_client))])
        data = self.to_client[:cut]
        self.to_client = self.to_client[len(data) :]
        for event in self.client.receive_data(data):
            key = "server", getattr(event, "stream_id", 0)
            match event:
                case events.ResponseReceived() | events.TrailersReceived():
                    self.arrived[key].append(dict(event.headers))
                case events.DataReceived():
                    self.arrived[key].append(event.data)
                case events.StreamEnded():
                    self.arrived[key].append("end")
                case events.StreamReset():
                    assert event.remote_reset
                    assert event.stream_id in self.broken
                    self.requesting = [it for it in self.requesting if it != key[1]]
                case events.PingAckReceived():
                    self.unanswered[event.ping_data] -= 1
                case events.SettingsAcknowledged():
                    self.unanswered["settings"] -= 1

    # What the server does.

    def deliver(self) -> None:
        cut = self.rng.choice([None, self.rng.randint(0, len(self.to_server))])
        data = self.to_server[:cut]
        self.to_server = self.to_server[len(data) :]
        before = {it: self.server.room(it) for it in self.responding}
        widened = set()
        unread = [*pieces(self.rng, data)]
        while unread:
            piece = unread.pop(0)
            received = self.server.receive(piece, self.rng.choice([1, 100, inf]))
            if rest := piece[received.size :]:
                unread.insert(0, rest)
            for stream_id, part, is_last in received.parts:
                self.arrived["client", stream_id] += [part, "end"][: 1 + is_last]
                if isinstance(part, dict):
                    self.responding.append(stream_id)
            assert received.reset <= self.broken.intersection(self.responding)
            self.responding = [it for it in self.responding if it not in received.reset]
            widened |= received.widened
        for stream_id in before.keys() & self.responding:
            if self.server.room(stream_id) > before[stream_id]:
                assert widened & {0, stream_id}

    def send_headers(self, stream_id: int, fields: dict, is_last: bool = False) -> None:
        self.server.send_headers(stream_id, encode(*fields.items()), is_last)
        self.sent["server", stream_id] += [fields, "end"][: 1 + is_last]

    def respond(self) -> None:
        for stream_id in self.some(self.responding):
            if not self.sent["server", stream_id]:
                self.send_headers(stream_id, {b":status": b"200"})
            size = min(self.server.room(stream_id), self.rng.choice([9, 1 << 20]))
            if size > 0:
                self.server.send_data(stream_id, data := self.rng.randbytes(size))
                self.sent["server", stream_id].append(data)

    def respond_at_once(self) -> None:
        fresh = [it for it in self.responding if not self.sent["server", it]]
        first, last = {b":status": b"200"}, {b"grpc-status": b"0"}
        for stream_id in self.some(fresh):
            data = self.rng.randbytes(self.rng.choice([9, 60, FRAME_BYTES]))
            response = encode(*first.items()), data, encode(*last.items())
            if self.server.respond(stream_id, *response):
                self.sent["server", stream_id] += first, data, last, "end"
                self.responding.remove(stream_id)

    def finish(self) -> None:
        for stream_id in self.some(self.responding):
            fields = {} if self.sent["server", stream_id] else {b":status": b"200"}
            fields[b"grpc-message"] = b"x" * self.rng.choice([1, 1, 1, 20_000])
            self.send_headers(stream_id, fields, is_last=True)
            self.responding.remove(stream_id)
            if "end" not in self.arrived["client", stream_id]:
                self.broken.add(stream_id)

    def refuse(self) -> None:
        for stream_id in self.some(self.responding):
            self.server.reset(stream_id, Reason.REFUSED_STREAM)
            self.responding.remove(stream_id)
            self.broken.add(stream_id)

    def settle(self) -> None:
        """Deliver everything, and check that both sides then agree."""
        while self.to_server or self.to_client:
            self.deliver()
            self.read()
            self.transcript += (data := self.client.data_to_send())
            self.to_server += data
        if output := self.server.take_output():
            self.to_client += output
            return self.settle()
        assert not any(self.unanswered.values())
        assert sorted(self.responding) == self.open_streams()
        for stream_id in self.responding:
            window = self.client.remote_flow_control_window(stream_id)
            assert self.server.room(stream_id) == min(window, FRAME_BYTES)
        for stream_id in self.requesting:
            window = self.client.local_flow_control_window(stream_id)
            assert WINDOW_BYTES // 2 <= window <= WINDOW_BYTES

    def check_arrivals(self) -> None:
        for key in self.sent.keys() | self.arrived.keys():
            sent, arrived = self.sent[key], self.arrived[key]
            # Trailers arrive as empty data.
            sent, arrived = ([it for it in side if it] for side in (sent, arrived))
            assert arrived == (sent[: len(arrived)] if key[1] in self.broken else sent)


@pytest.mark.medium
def test_client_and_server_agree_about_generated_conversations():
    for number in range(20):
        conversation = Conversation(Random(f"{SEED} {number}"), [0, 1, 50, FRAME_BYTES])
        conversation.run(250)
        conversation.check_arrivals()


@pytest.mark.parametrize("size", [0, 8, 32])
def test_step_ends_after_its_work_even_if_frames_carry_little(size):
    conversation = Conversation(Random(SEED), [])
    conversation.client.send_headers(1, [*REQUEST, (b":path", b"/")])
    conversation.server.receive(conversation.client.data_to_send())
    one = frame(DATA, 0, 1, bytes(size))
    received = conversation.server.receive(one * 100, 10 * len(one))
    assert (received.size, len(received.parts)) == (10 * len(one), 10)


def test_step_takes_fewer_frames_the_more_data_they_carry():
    def frames_taken(size):
        conversation = Conversation(Random(SEED), [])
        conversation.client.send_headers(1, [*REQUEST, (b":path", b"/")])
        conversation.server.receive(conversation.client.data_to_send())
        one = frame(DATA, 0, 1, bytes(size))
        return conversation.server.receive(one * 20, 500).size // len(one)

    # Copying is cheap, so a step still takes far more bytes than its work.
    assert frames_taken(100) > frames_taken(FRAME_BYTES) > 1


def test_upload_beyond_the_windows_is_acknowledged_with_its_padding():
    conversation = Conversation(Random(SEED), [FRAME_BYTES])
    client, sent = conversation.client, 0
    client.send_headers(1, [*REQUEST, (b":path", b"/")])
    while sent < 3 * WINDOW_BYTES:
        client.send_data(1, bytes(FRAME_BYTES - 256), pad_length=255)
        conversation.server.receive(client.data_to_send())
        client.receive_data(conversation.server.take_output())
        sent += FRAME_BYTES
        left = WINDOW_BYTES - sent % (WINDOW_BYTES // 2)
        assert client.local_flow_control_window(1) == left


def damaged(rng: Random, frames: list[Frame]) -> list[Frame]:
    """Change one frame's head or payload, or repeat, move or drop the frame."""
    frames = list(frames)
    it = frames[at := rng.randrange(len(frames))]
    match rng.randrange(8):
        case 0:
            frames[at] = it._replace(kind=rng.choice([*range(10), 99]))
        case 1:
            frames[at] = it._replace(flags=it.flags ^ 1 << rng.randrange(8))
        case 2:
            stream_id = rng.choice([*range(8), it.stream_id | 1 << 31])
            frames[at] = it._replace(stream_id=stream_id)
        case 3:
            frames[at] = it._replace(payload=mutated(rng, it.payload))
        case 4:
            extreme = rng.choice([0, 2, 1 << 24, (1 << 31) - 1, 1 << 31]).to_bytes(4)
            frames[at] = it._replace(payload=it.payload[:-4] + extreme)
        case 5:
            frames.insert(rng.randint(at, len(frames)), it)
        case 6:
            frames.insert(rng.randrange(len(frames)), frames.pop(at))
        case _:
            del frames[at]
    return frames


class Servers:
    """The node's server and h2's, which say what each frame means to them."""

    def __init__(self) -> None:
        self.ours = Http2(1000)
        self.theirs = H2Connection(
            H2Configuration(
                client_side=False,
                validate_inbound_headers=False,
                normalize_inbound_headers=False,
            )
        )
        self.theirs.initiate_connection()
        self.ours.receive(PREFACE)
        self.theirs.receive_data(PREFACE)
        self.ours.take_output()
        self.theirs.data_to_send()
        self.open = set()
        #: Why h2, or the node's header decoder, has ended the connection.
        self.complaint = ""

    def our_view(self, data: bytes) -> list | None:
        """Return the parts, the resets and the answers; ``None`` for an error."""
        try:
            received = self.ours.receive(data)
        except Http2Error as error:
            self.complaint = str(error.__context__)
            return None
        reset = received.reset & self.open
        return [received.parts, reset, answers(self.ours.take_output())]

    def their_view(self, data: bytes) -> list | None:
        try:
            seen = self.theirs.receive_data(data)
        except ProtocolError as error:
            self.complaint = str(error)
            return None
        parts, reset = [], set()
        for it in seen:
            match it:
                case events.RequestReceived():
                    parts.append(
                        (it.stream_id, dict(it.headers), bool(it.stream_ended))
                    )
                    self.open.add(it.stream_id)
                case events.DataReceived():
                    parts.append((it.stream_id, it.data, bool(it.stream_ended)))
                case events.TrailersReceived():
                    parts.append((it.stream_id, b"", True))
                case events.StreamReset():
                    reset.add(it.stream_id)
        self.open -= reset
        return [parts, reset, answers(self.theirs.data_to_send())]


def answers(output: bytes) -> list[Frame]:
    return [it for it in frames_in(output) if it.kind in (PING, SETTINGS)]


def compare(frames: list[Frame]) -> str:
    """Check each frame until an error or an accepted difference, and return which."""
    servers, previous = Servers(), None
    for it in frames:
        opened = range(1, servers.theirs.highest_inbound_stream_id + 1, 2)
        is_known = it.stream_id & ~(1 << 31) in opened
        ours, theirs = servers.our_view(frame(*it)), servers.their_view(frame(*it))
        if ours != theirs:
            if ours is None:
                accepted = stricter(it, previous, is_known, servers.complaint)
            else:
                accepted = more_lenient(it, is_known and not ours[0], servers.complaint)
            assert any(accepted.values()), (it, ours, theirs, servers.complaint)
            return next(name for name, applies in accepted.items() if applies)
        if ours is None:
            return "both refuse"
        if it.kind == GOAWAY:
            return "h2 serves nothing after GOAWAY"
        previous = it
    return "both accept"


def stricter(it: Frame, previous: Frame | None, is_known: bool, complaint: str) -> dict:
    """Return the reasons why only the node may refuse a frame, and which apply."""
    is_settings = it.kind == SETTINGS and not it.flags & END
    ends_block = it.kind in (HEADERS, MORE) and it.flags & WHOLE
    continues = previous and previous.kind in (HEADERS, MORE)
    continues = continues and not previous.flags & WHOLE
    is_repeated = is_settings and len(set(settings_in(it))) < len(settings_in(it))
    return {
        "the first frame must be SETTINGS (3.4)": not (previous or is_settings),
        "a second request on a stream is fatal (5.4.1)": ends_block and is_known,
        "an idle stream cannot be reset (6.4)": it.kind == RESET and not is_known,
        "each value of a repeated setting counts (6.5.3)": is_repeated,
        "a stray CONTINUATION is fatal (6.10)": it.kind == MORE and not continues,
        "a client cannot push (8.4), which h2 notices later": it.kind == PUSH,
        "the header decoder has more limits": complaint in STRICTER,
    }


def more_lenient(it: Frame, is_dropped: bool, complaint: str) -> dict:
    """Return the reasons why only h2 may refuse a frame, and which apply."""
    is_block = it.kind in (HEADERS, MORE)
    has_extension = it.kind == SETTINGS and {8, 9}.intersection(settings_in(it))
    is_unfinished = is_block and not it.flags & WHOLE
    return {
        "priorities are ignored": "depend on itself" in complaint,
        "content-length is ignored": re.search("content-length|BodyLength", complaint),
        "a request's :status is ignored": "informational" in complaint.lower(),
        "the settings of extensions are ignored": has_extension,
        "a block's stream is checked at its end": is_unfinished and not it.stream_id,
        "closed streams are not remembered": is_block and is_dropped and complaint,
    }


def settings_in(it: Frame) -> list[int]:
    return [int.from_bytes(it.payload[at:][:2]) for at in range(0, len(it.payload), 6)]


@pytest.mark.medium
def test_mutated_input_means_the_same_as_to_an_h2_server():
    rng, outcomes = Random(SEED), Counter()
    for _ in range(40):
        conversation = Conversation(rng, [0, 1, 50])
        conversation.run(30)
        original = frames_in(conversation.transcript[len(PREFACE) :])
        for _ in range(20):
            outcomes[compare(damaged(rng, original))] += 1
    assert outcomes["both accept"] > 100
    assert outcomes["both refuse"] > 100
