"""
Writes a recorded simulation as an interactive HTML page that replays it.

The result is the ``hraftd dev`` page, packed into a single file. The page receives the
same kinds of events that real nodes report.
"""

from __future__ import annotations

from itertools import combinations, product
from math import inf
from operator import itemgetter
from typing import TYPE_CHECKING, Any

from hraftd.lab.stage_files import as_one_file
from hraftd.server.timers import TICK
from hraftd.simulator.recording import State
from hraftd.simulator.story import WITHOUT_VOTE, message_label, part_of, sentences

if TYPE_CHECKING:
    from collections.abc import Iterator

    from hraftd.simulator.recording import Recording

type _Event = dict[str, Any]


def write_page(recording: Recording, text: str, **question: object) -> str:
    """
    Return the text of an HTML page that replays a finished recording.

    :param text: the introductory text of the page.
    :param question: for a puzzle, the fields of its question, such as ``choices``. They
        are passed to the ``showPuzzle`` function in ``stage.js``.
    """
    first, _ = part_of(recording, None, None)
    if recording.violation is not None:
        # Show the events that led up to the violation.
        first = max(0.0, (recording.violated or 0.0) - 2.0)
    events = [
        # Pauses come first, because killing a paused server ends the pause and the
        # process at the same instant.
        *_pauses(recording),
        *_states(recording),
        *_partitions(recording),
        *_messages(recording),
        *_words(recording),
    ]
    events += [
        {"kind": "state", **{name: one[name] for name in ("at", "node", "state")}}
        for one in events
        if one["kind"] == "process"
    ]
    if question:
        # Showing the violation would give away the answer.
        events = [one for one in events if "violated" not in one.get("text", "")]
    events.sort(key=itemgetter("at"))
    end = _ms(recording.schedule.world.now)
    return as_one_file(
        {
            "text": text,
            "begin": _ms(first),
            "end": end,
            "events": [_beginning(recording), *events],
            **question,
        }
    )


def _ms(seconds: float) -> float:
    return round(seconds * 1000, 3)


def _beginning(recording: Recording) -> _Event:
    """Return the state of the cluster before anything has started."""
    timeout = recording.schedule.cluster.timing.election_timeout
    nothing = {"role": "follower", "term": 0, "last": 0, "commit": 0, "state": "down"}
    more = {"tail": [], "texts": [], "patience": _ms(2 * timeout * TICK)}
    members = [{"id": name, **nothing, **more} for name in sorted(recording.states)]
    return {"kind": "status", "at": 0.0, "members": members}


def _states(recording: Recording) -> Iterator[_Event]:
    """Yield an event for each change in a server's state or log."""
    for server, states in recording.states.items():
        old = State(0.0, "down")
        reported = dict[str, object]()
        for state in states:
            at = {"at": _ms(state.time), "node": server}
            was_down = old.role == "down"
            is_down = state.role == "down"
            if was_down or is_down:
                process = "down" if is_down else "up"
                yield {**at, "kind": "process", "state": process, "text": ""}
            now: dict[str, object] = {}
            if not is_down:
                if (old.role, old.term) != (state.role, state.term):
                    role = {"role": state.role, "term": state.term}
                    yield {**at, "kind": "role", **role, "text": ""}
                votes = state.role not in WITHOUT_VOTE
                now |= {"votes": votes, **state.seen}
                if state.campaigns != old.campaigns:
                    now["due"] = _ms(state.due)
            changed = {
                name: one for name, one in now.items() if reported.get(name) != one
            }
            reported |= changed
            if changed:
                yield {**at, "kind": "state", **changed}
            old = state


def _pauses(recording: Recording) -> Iterator[_Event]:
    for server, intervals in recording.pauses.items():
        for one in intervals:
            at = {"node": server, "kind": "process", "text": ""}
            yield {**at, "at": _ms(one.began), "state": "paused"}
            if one.ended is not None:
                yield {**at, "at": _ms(one.ended), "state": "up"}


def _partitions(recording: Recording) -> Iterator[_Event]:
    """Yield events for when two-way partitions between servers begin and end."""
    blocks = recording.blocks
    for one, other in combinations(sorted(recording.states), 2):
        there = blocks.get((one, other), [])
        back = blocks.get((other, one), [])
        for way, other_way in product(there, back):
            began = max(way.began, other_way.began)
            ended = min(way.ended or inf, other_way.ended or inf)
            wires = {"kind": "wires", "node": one, "others": [other], "text": ""}
            if began < ended:
                yield {**wires, "at": _ms(began), "state": "cut"}
            if began < ended < inf:
                yield {**wires, "at": _ms(ended), "state": "healthy"}


def _messages(recording: Recording) -> Iterator[_Event]:
    for message in recording.messages:
        style, words = message_label(message)
        if style == "forwarded" or message.is_under_way:
            continue
        sent = _ms(message.sent)
        yield {
            "kind": "message",
            "at": sent if message.arrived is None else _ms(message.arrived),
            "sent": sent,
            "from": message.sender,
            "to": message.receiver,
            "what": style,
            "term": getattr(message.content, "term", 0),
            "words": words,
            "lost": message.arrived is None,
        }


def _words(recording: Recording) -> Iterator[_Event]:
    for one in sentences(recording):
        if not one.time:
            # Skip the initial start of each server, which is not interesting.
            continue
        who = one.text.split()[0].rstrip(",")
        node = who if who in recording.states else None
        words = {"text": one.text, "tone": one.tone}
        yield {"kind": "words", "at": _ms(one.time), "node": node, **words}
