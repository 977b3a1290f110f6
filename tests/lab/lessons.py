"""Synthetic lessons in the laboratory, with events at the rates of real nodes."""

import json
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from collections.abc import Iterator

type Event = dict[str, Any]

NAMES = [f"node{number}" for number in range(5)]

#: The milliseconds between two elections.
TERM_LENGTH = 300_000


def decode(stream: bytes) -> list[Event]:
    """Return the events in a stream of server-sent events."""
    return [json.loads(block[6:]) for block in stream.split(b"\n\n")[:-1]]


def lesson(minutes: int, writes: int) -> Iterator[Event]:
    """
    Yield the events of five nodes, with evenly spaced writes.

    After a second node4 is cut off for good. The others take turns as the leader.
    """
    length = minutes * 60_000
    last = 0
    for at in range(0, length, 100):
        term = 1 + at // TERM_LENGTH
        leader = NAMES[(term - 1) % 4]
        followers = [name for name in NAMES[:4] if name != leader]
        if at % TERM_LENGTH == 0:
            for name in NAMES[:4]:
                role = "leader" if name == leader else "follower"
                yield {
                    "kind": "role",
                    "at": at,
                    "node": name,
                    "role": role,
                    "term": term,
                }
            for name in followers:
                yield _message(at, name, leader, "voted", "yes", term)
        if at == 1000:
            cut = {"node": "node4", "others": NAMES[:4], "state": "cut"}
            yield {"kind": "wires", "at": at, **cut}
        for name in NAMES:
            if name != leader:
                yield _message(at, leader, name, "append", "", term)
        is_busy = last < writes * (at + 100) // length
        while last < writes * (at + 100) // length:
            last += 1
            yield from _write(at, leader, followers, last, term)
        if is_busy or at % 200 == 0:
            members = [_member(at, name, leader, last, term) for name in NAMES]
            yield {"kind": "status", "at": at + 9, "times": 1, "members": members}


def _message(at: int, sender: str, to: str, what: str, words: str, term: int) -> Event:
    times = {"sent": at, "at": at + 1, "takes": 0}
    label = {"what": what, "words": words, "term": term}
    return {"kind": "message", "from": sender, "to": to, **times, **label}


def _write(
    at: int, leader: str, followers: list[str], index: int, term: int
) -> Iterator[Event]:
    entry = {"at": at, "index": index, "term": term}
    yield {"kind": "asked", "node": leader, "entry": f"key{index}=value", **entry}
    for name in followers:
        yield _message(at + 1, leader, name, "append", f"+{index}", term)
        yield _message(at + 3, name, leader, "has", f"has {index}", term)
    for name in (leader, *followers):
        yield {"kind": "saved", "node": name, "at": at, "last": index, "term": term}
        yield {"kind": "commit", "node": name, **entry}


def _member(at: int, name: str, leader: str, last: int, term: int) -> Event:
    if name == "node4":
        last = min(last, 1)
        term = 1
    indexes = range(max(1, last - 15), last + 1)
    peers = [peer for peer in NAMES if peer != name] if name == leader else []
    return {
        **{"kind": "state", "at": at, "node": name, "id": name, "leader": leader},
        **{"http": "localhost:11000", "scheme": "http:", "voters": NAMES},
        **{"state": "up", "disk": "healthy", "votes": True, "tolerates": 1},
        **{"role": "leader" if name == leader else "follower", "term": term},
        **{"vote": leader, "yes": [], "timer": 500 + at % 499, "patience": 1000.0},
        **{"last": last, "commit": last, "stable": last, "handover": None},
        "tail": [term for _ in indexes],
        "texts": [f"key{index}=value" for index in indexes],
        "next": dict.fromkeys(peers, last + 1),
        "match": dict.fromkeys(peers, last),
    }
