"""
Coverage-guided fuzzing of the node's HTTP/2 parser and HPACK decoder.

The checks need only ``hpack``. The long run also needs ``atheris``::

    python -m tests.fuzz.http2 SECONDS CORPUS

It adds to ``CORPUS/inputs``, and stops at the first input that fails a check or
exceeds a cap on time or memory. It saves that input in ``CORPUS/failures``. To repeat
the failure, pass the file's bytes to :func:`check`.
"""

import argparse
import gc
import sys
import zlib
from io import BytesIO
from pathlib import Path
from random import Random

import hpack

from hraftd.node.etcd_api.grpc import headers, http2
from hraftd.node.etcd_api.grpc.headers import Decoder
from hraftd.node.etcd_api.grpc.http2 import WINDOW_BYTES, Http2, Http2Error, Reason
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
    RESET,
    SETTINGS,
    START,
    WHOLE,
    WINDOW,
    frame,
    frames_in,
)
from tests.fuzz.mutation import pieces

#: An input's first byte says what the rest is.
BLOCKS, BYTES, SCRIPT = range(3)

#: The steps of a script besides frames. They let a short input reach the large limits.
REPEAT, ENLARGE, RAW, RESPOND, REFUSE = range(11, 16)
_MAX_SCRIPT_BYTES, _MAX_SCRIPT_FRAMES = 700_000, 300

#: The most memory that a decoder may keep, for its table and its memo; and that a
#: connection may keep besides, for a frame and a header block, and for each stream.
_DECODER_BYTES, _BUFFER_BYTES, _STREAM_BYTES = 60_000, 56_000, 300

#: The errors for what RFC 7541 lets a decoder refuse, and hpack accepts: an integer
#: of more than five bytes (5.1), and a third resize in one block (4.2).
STRICTER = ("an integer is too long", "a resize is out of place")


def check(data: bytes) -> None:
    """Raise an exception if the node mishandles the input."""
    mode, rest = int.from_bytes(data[:1]) % 3, data[1:]
    if mode == BLOCKS:
        check_blocks(_blocks(rest))
    else:
        steps = [rest] if mode == BYTES else _script(rest)
        check_connection(steps, Random(zlib.crc32(data)))


def _blocks(data: bytes) -> list[bytes]:
    """Return header blocks, each of which follows two bytes with its length."""
    stream, blocks = BytesIO(data), []
    while size := stream.read(2):
        blocks.append(stream.read(int.from_bytes(size)))
    return blocks


def _script(data: bytes) -> list[bytes | tuple[int, int]]:
    """Return the client's bytes, and between them the server's actions on streams."""
    stream, steps, last, count = BytesIO(data), [START], b"", 0
    room = _MAX_SCRIPT_BYTES
    while len(head := stream.read(4)) == 4 and count < _MAX_SCRIPT_FRAMES:
        kind, flags, stream_id, payload = head[0] % 16, *head[1:3], stream.read(head[3])
        times = flags if kind == REPEAT else 1
        if kind in (RESPOND, REFUSE):
            steps += (kind, stream_id), b""
            continue
        if kind == RAW:
            last = payload
        elif kind == ENLARGE:
            last = frame(head[0] // 16, flags, stream_id, (payload * 16_384)[:16_384])
        elif kind != REPEAT:
            last = frame(kind, flags, stream_id, payload)
        count, room = count + times, room - len(last) * times
        if room < 0:
            break
        steps[-1] += last * times
    return steps


def _objects(root: object, shared: frozenset[int] = frozenset()) -> dict[int, object]:
    """Return all that an object keeps alive, by id."""
    found, level = {}, [root]
    while level:
        new = {id(it): it for it in level if not isinstance(it, type)}
        new = {key: new[key] for key in new.keys() - found.keys() - shared}
        found |= new
        # The collector does not list the keys of a dictionary of strings.
        keys = [key for it in new.values() if isinstance(it, dict) for key in it]
        level = gc.get_referents(*new.values()) + keys
    return found


_FRESH = Http2(9)
_SHARED = frozenset(_objects(_FRESH).keys() & _objects(Http2(9)).keys())


def _retained_bytes(root: object) -> int:
    return sum(map(sys.getsizeof, _objects(root, _SHARED).values()))


def check_blocks(blocks: list[bytes], max_bytes: int = 6000) -> int:
    """Check that the decoder agrees with hpack. Return how many blocks were valid."""
    decoder, judge = Decoder(max_bytes), hpack.Decoder(max_bytes)
    for number, block in enumerate(blocks):
        if not _agree(decoder, judge, block):
            return number
    assert _retained_bytes(decoder) <= _DECODER_BYTES
    # Both tables must have the same oldest field, and nothing after it.
    oldest = 61 + len(judge.header_table.dynamic_entries)
    for index in (oldest, oldest + 1):
        block = bytes([0x80 + index] if index < 0x7F else [0xFF, index - 0x7F])
        _agree(decoder, judge, block)
    return len(blocks)


def _agree(decoder: Decoder, judge: hpack.Decoder, block: bytes) -> bool:
    """Check that both decode a block alike, and return whether it is valid."""
    try:
        expected = dict(judge.decode(block, raw=True))
    except hpack.HPACKError:
        expected = None
    try:
        found = decoder.decode(block)
    except hpack.HPACKError as error:
        found = None
        if str(error) in STRICTER and _may_be_excessive(block):
            return False
    assert found == expected
    return found is not None


def _may_be_excessive(block: bytes) -> bool:
    """Return whether a block starts with three resizes, or may have a long integer."""
    at = resizes = 0
    while at < len(block) and block[at] >> 5 == 1:
        is_longer, at, resizes = block[at] == 0x3F, at + 1, resizes + 1
        while is_longer and at < len(block):
            is_longer, at = block[at] >= 0x80, at + 1
    # No valid integer needs its fourth extra byte, so that is 0x80 if a fifth follows.
    return resizes > 2 or b"\x80\0" in block or b"\x80\x80" in block


def check_connection(steps: list[bytes | tuple[int, int]], rng: Random) -> None:
    """Check that a connection keeps its bounds, however its input is split."""
    whole, split, open_streams = Http2(9), Http2(9), set()
    assert whole.take_output() == split.take_output()
    sent, counted, acknowledged = b"", 0, 0
    for step in steps:
        if isinstance(step, tuple):
            if step[1] in open_streams:
                open_streams.remove(step[1])
                assert _act(whole, *step) == _act(split, *step)
            continue
        outcome, output = _receive(whole, [step]), whole.take_output()
        assert outcome == _receive(split, pieces(rng, step))
        assert output == split.take_output()
        if isinstance(outcome, Reason):
            return
        parts, reset, _, control_frames = outcome
        for stream_id, part, _ in parts:
            if isinstance(part, dict):
                assert stream_id % 2
                assert stream_id not in open_streams
                assert sum(len(k) + len(v) + 32 for k, v in part.items()) <= 16_384
                open_streams.add(stream_id)
            assert stream_id in open_streams
            counted += isinstance(part, dict)
        open_streams -= reset
        assert all(whole.room(it) == split.room(it) for it in (0, *open_streams))

        sent += step
        frames = frames_in(sent[len(PREFACE) :])
        # Each frame opens a call, brings data, ends a request, or counts as control.
        counted += control_frames + sum(it[1:] == (b"", True) for it in parts)
        assert counted >= sum(not _has_data(it) for it in frames)
        # Only counted frames get an answer, and only bytes that arrived are returned.
        for it in frames_in(output):
            assert len(it.payload) <= 8
            if it.kind == WINDOW and not it.stream_id:
                acknowledged += int.from_bytes(it.payload)
        assert sum(it.kind != WINDOW for it in frames_in(output)) <= control_frames
        arrived = sum(len(it.payload) for it in frames if it.kind == DATA)
        assert 0 <= arrived - acknowledged < WINDOW_BYTES // 2
    most = _DECODER_BYTES + _BUFFER_BYTES + _STREAM_BYTES * len(open_streams)
    assert _retained_bytes(split) <= min(most, 3000 + 40 * len(sent))


def _has_data(it) -> bool:
    padding = 1 + it.payload[0] if it.flags & PADDED and it.payload else 0
    return it.kind == DATA and len(it.payload) > padding


def _receive(connection: Http2, chunks) -> Reason | tuple[list, set, set, int]:
    """Return all that some input means, or why it ends the connection."""
    parts, reset, widened, control_frames = [], set(), set(), 0
    for chunk in chunks:
        try:
            received = connection.receive(chunk)
        except Http2Error as error:
            connection.go_away(error.reason)
            return error.reason
        parts += received.parts
        reset |= received.reset
        widened |= received.widened
        control_frames += received.control_frames
    return parts, reset, widened, control_frames


def _act(connection: Http2, action: int, stream_id: int) -> bytes:
    if action == REFUSE:
        connection.reset(stream_id, Reason.REFUSED_STREAM)
    else:
        connection.send_headers(stream_id, b"\x88")
        connection.send_data(stream_id, bytes(max(0, connection.room(stream_id))))
        connection.send_headers(stream_id, b"", is_last=True)
    return connection.take_output()


def seed_inputs() -> list[bytes]:
    """Return inputs that use every kind of frame and field, and approach each limit."""
    encoder = hpack.Encoder()
    call = [
        (":method", "POST"),
        (":path", "/etcdserverpb.KV/Put"),
        ("token", "a", True),
    ]
    blocks = [encoder.encode([*call, ("grpc-timeout", f"{n}u")]) for n in range(90)]
    encoder.header_table_size = 100
    blocks.append(encoder.encode([("a", "b" * 200)], huffman=False))
    # A proxy's fields, which are not indexed, fill the memo.
    code = encoder.huffman_coder.encode
    repeated = [b"\4\x83" + code(b"%04d" % (3000 + n)) for n in range(600)]
    talk = [
        (SETTINGS, 0, 0, b"\0\4\0\1\0\0\0\5\0\0\x40\0\0\2\0\0\0\0"),
        (HEADERS, WHOLE, 1, blocks[0]),
        (DATA, END, 1, b"hello"),
        (HEADERS, PADDED | PRIORITISED, 3, b"\1" + bytes(6)),
        (MORE, WHOLE, 3, blocks[1]),
        (DATA, PADDED, 3, b"\1a\0"),
        (HEADERS, WHOLE | END, 3, b""),
        (WINDOW, 0, 0, b"\0\0\1\0"),
        (WINDOW, 0, 3, b"\x7f\0\0\0"),
        (PING, 0, 0, bytes(8)),
        (PRIORITY, 0, 9, bytes(5)),
        (RESET, 0, 1, bytes(4)),
        (GOAWAY, 0, 0, bytes(8)),
    ]
    opening = (HEADERS, WHOLE, 1, POST)
    scripts = [
        talk,
        [*talk[:3], (RESPOND, 0, 1, b""), *talk[3:]],
        [opening, (REFUSE, 0, 1, b""), (DATA, END, 1, b""), (REPEAT, 9, 0, b"")],
        [opening, (ENLARGE + 16 * DATA, 0, 1, b"a"), (REPEAT, 33, 0, b"")],
        [(HEADERS, 0, 1, POST), (MORE, 0, 1, POST), (REPEAT, 62, 0, b"")],
        [(HEADERS, 0, 1, b""), (ENLARGE + 16 * MORE, 0, 1, POST), (REPEAT, 9, 0, b"")],
    ]
    inputs = [bytes([BYTES]) + START + b"".join(frame(*it) for it in talk)]
    for some in (blocks[:2], blocks[:-1], [blocks[0], blocks[-1]], repeated):
        joined = b"".join(len(it).to_bytes(2) + it for it in some)
        inputs.append(bytes([BLOCKS]) + joined)
    for script in scripts:
        joined = b"".join(bytes([*it[:3], len(it[3])]) + it[3] for it in script)
        inputs.append(bytes([SCRIPT]) + joined)
    return inputs


def main() -> None:
    parser = argparse.ArgumentParser("python -m tests.fuzz.http2", description=__doc__)
    parser.add_argument("seconds", type=int)
    parser.add_argument("corpus", type=Path)
    given = parser.parse_args()
    try:
        import atheris
    except ImportError:
        parser.error("this needs atheris; install it with 'pip install atheris'")
    inputs, failures = given.corpus / "inputs", given.corpus / "failures"
    for folder in (inputs, failures):
        folder.mkdir(parents=True, exist_ok=True)
    for number, data in enumerate(seed_inputs()):
        (inputs / f"seed-{number}").write_bytes(data)
    # Only the product's branches guide the search.
    for owner in (headers, http2, Decoder, Http2):
        for it in vars(owner).values():
            if hasattr(it, "__code__") and it.__module__.startswith("hraftd."):
                atheris.instrument_func(it)
    options = [
        f"-max_total_time={given.seconds}",
        f"-artifact_prefix={failures}/",
        *("-rss_limit_mb=512", "-malloc_limit_mb=64", "-timeout=10"),
        *("-max_len=5000", "-print_final_stats=1"),
    ]
    atheris.Setup([sys.argv[0], *options, str(inputs)], check)
    atheris.Fuzz()


if __name__ == "__main__":
    main()
