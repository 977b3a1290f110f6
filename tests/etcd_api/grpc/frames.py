"""HTTP/2 frames, written and cut apart without the product's code."""

from typing import NamedTuple

DATA, HEADERS, PRIORITY, RESET, SETTINGS, PUSH, PING, GOAWAY, WINDOW, MORE = range(10)
END, WHOLE, PADDED, PRIORITISED = 1, 4, 8, 32

#: The header block for ``:method: POST``.
POST = b"\x83"


class Frame(NamedTuple):
    kind: int
    flags: int
    stream_id: int
    payload: bytes


def frame(kind: int, flags: int = 0, stream_id: int = 0, payload: bytes = b"") -> bytes:
    head = len(payload).to_bytes(3) + bytes([kind, flags]) + stream_id.to_bytes(4)
    return head + payload


def setting(number: int, value: int) -> bytes:
    return frame(SETTINGS, payload=number.to_bytes(2) + value.to_bytes(4))


def frames_in(data: bytes) -> list[Frame]:
    """Return the complete frames at the start of some bytes."""
    frames, at = [], 0
    while (end := at + 9 + int.from_bytes(data[at : at + 3])) <= len(data):
        stream_id = int.from_bytes(data[at + 5 : at + 9])
        frames.append(Frame(data[at + 3], data[at + 4], stream_id, data[at + 9 : end]))
        at = end
    return frames


PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
START = PREFACE + frame(SETTINGS)
