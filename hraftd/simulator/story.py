"""
Describes a recorded simulation in words, and picks the most interesting period.

Both :mod:`hraftd.simulator.diagram` and :mod:`hraftd.simulator.page` use these
descriptions.
"""

from __future__ import annotations

import re
from bisect import bisect
from collections import defaultdict
from itertools import pairwise
from typing import TYPE_CHECKING

from attrs import frozen

from hraftd.lab.node.labels import request_label, response_label
from hraftd.raft.messages import Request, Response

if TYPE_CHECKING:
    from collections.abc import Iterator

    from hraftd.simulator.recording import Message, Recording, State

#: The roles of servers that do not count towards a majority.
WITHOUT_VOTE = ("learner", "nonvoter", "removed")

#: Transcript events to skip, because they are shown in another way or the affected
#: server has its own line for them.
_SHOWN_ELSEWHERE = {
    *("elected", "compacted", "abandoned", "truncated", "kill", "power", "pause"),
    *("skew", "stop", "disk error", "slow disk", "disk full", "blackout", "died"),
    "hung disk",
}

#: Descriptions of network faults. The remaining network faults are described by listing
#: which servers cannot reach which.
_NETWORK_FAULTS = {
    "clog": "messages between two servers are slow",
    "thin link": "a server's messages queue for bandwidth",
    "distance": "the servers move far apart",
    "lose": "some messages get lost",
    "duplicate": "some messages arrive twice",
    "reorder": "some messages overtake others",
    "reset": "a connection breaks",
}

#: The tone of each kind of server event, and its weight in choosing the period to show.
_SERVER_EVENTS = {
    "started": ("good", 1.5),
    "founded": ("good", 3.0),
    "restored": ("good", 8.0),
    "resumes": ("good", 1.0),
    "stopped": ("bad", 1.5),
}

#: Seconds that are shown before the first event.
_BEFORE = 0.012
#: Seconds that are shown after the last event.
_AFTER = 0.15

#: The maximum duration of an automatically chosen period.
_MAX_SECONDS = 2.5
#: The maximum number of messages in it.
_MAX_MESSAGES = 90


@frozen
class Sentence:
    """One line of the commentary on a recorded simulation."""

    time: float
    text: str
    #: ``good``, ``bad``, or empty for neutral.
    tone: str
    #: The kind of event, and its weight in choosing the period to show.
    kind: str = ""
    weight: float = 0.0


def part_of(
    recording: Recording, first: float | None, last: float | None
) -> tuple[float, float]:
    """
    Return the start and end of the period to show, in seconds.

    If neither ``first`` nor ``last`` is given, choose the busiest period or, if there
    was a violation, up to one second leading up to it.
    """
    now = recording.schedule.world.now
    if first is None and last is None:
        return _busiest(recording, now)
    if first is None:
        first = (last or 0.0) - 1.0
    if last is None:
        last = first + 1.0
    first = max(0.0, min(first, now))
    return first, max(first + 0.001, min(last, now))


def _busiest(recording: Recording, now: float) -> tuple[float, float]:
    sent = [message.sent for message in recording.messages if message_label(message)[1]]
    sent += [one.invoked for one in recording.schedule.clients.operations]
    sent.sort()
    if recording.violated is not None:
        some = sent[-2 * _MAX_MESSAGES :]
        return max([0.0, recording.violated - 1.0, *some[:1]]), recording.violated
    described = [one for one in sentences(recording) if one.weight]
    best = (0.0, 0.0)
    chosen = (0.0, min(1.0, now))
    for at, begin in enumerate(described):
        first = max(0.0, begin.time - _BEFORE)
        weights: dict[str, float] = {}
        for end in described[at:]:
            last = min(end.time + _AFTER, now)
            is_full = bisect(sent, last) - bisect(sent, first) > _MAX_MESSAGES
            if is_full or last - first > _MAX_SECONDS:
                break
            # A second event of the same kind adds no weight.
            weights[end.kind] = end.weight
            # If two periods have the same weight, the shorter one is easier to read.
            score = sum(weights.values()), first - last
            if score > best:
                best = score
                chosen = (first, last)
    return chosen


# Sentences.


def sentences(recording: Recording) -> list[Sentence]:
    """Return the descriptions of all notable events in chronological order."""
    found = [*_roles(recording), *_lines(recording), *_pauses(recording)]
    if recording.violated is not None:
        text = f"violated: {recording.violation}"
        found.append(Sentence(recording.violated, text, "bad"))
    return sorted(found, key=lambda sentence: sentence.time)


def _roles(recording: Recording) -> Iterator[Sentence]:
    for server, states in recording.states.items():
        for before, state in pairwise(states):
            change = None if before.role == state.role else _change(before, state)
            if change is not None:
                kind, weight, words = change
                tone = "good" if kind == "elected" else ""
                yield Sentence(state.time, f"{server} {words}", tone, kind, weight)


def _change(before: State, state: State) -> tuple[str, float, str] | None:
    """
    Describe a role change, or return ``None`` if it is not worth mentioning.

    :return: the kind of change, its importance and its description.
    """
    match before.role, state.role:
        case _, "pre-candidate":
            words = "has not heard from a leader, and starts a pre-vote"
            return "pre-candidate", 1.0, words
        case _, "candidate":
            return "candidate", 2.0, f"asks for votes in term {state.term}"
        case _, "leader":
            return "elected", 4.0, f"leads term {state.term}"
        case ("down", _) | (_, "down"):
            return None
        case "leader", _:
            return "deposed", 2.5, "steps down"
        case "learner" | "nonvoter" | "removed", "follower":
            return "member", 2.0, "becomes a voter"
        case "follower", _:
            return "member", 2.0, "is no longer a voter"
    return None


def _pauses(recording: Recording) -> Iterator[Sentence]:
    for server, intervals in recording.pauses.items():
        for one in intervals:
            text = f"{server} is paused and handles no events"
            yield Sentence(one.began, text, "bad", "pause", 3.0)


def _lines(recording: Recording) -> Iterator[Sentence]:
    for line in recording.schedule.transcript.said:
        # Drop the details that only a transcript needs.
        what = re.split(" after | at s", line.what)[0]
        kind = line.kind or ""
        if kind in _SHOWN_ELSEWHERE:
            continue
        if line.who == "*" and what.startswith("trouble: "):
            text = _NETWORK_FAULTS.get(kind) or _cut_off(recording, line.time)
            if text:
                yield Sentence(line.time, text, "bad", kind, 3.0)
        elif line.who == "*":
            yield Sentence(line.time, what, "good")
        elif line.who == "ops" and kind:
            is_done = kind.endswith(": done") and not kind.startswith("take")
            outcome = kind.partition(": ")[2]
            text = f"operators {what.partition(': ')[0]}: {outcome}"
            yield Sentence(line.time, text, "", kind, 4.0 if is_done else 0.3)
        elif line.who in recording.states:
            tone, weight = _SERVER_EVENTS.get(kind or what, ("bad", 3.0))
            before = [one for one in recording.states[line.who] if one.time < line.time]
            is_leader = tone == "bad" and before and before[-1].role == "leader"
            who = f"{line.who}, the leader," if is_leader else line.who
            yield Sentence(line.time, f"{who} {what}", tone, kind or what, weight)


def _cut_off(recording: Recording, time: float) -> str:
    """Describe the network paths that became blocked at this time, if any."""
    unheard = defaultdict[str, list[str]](list)
    for (sender, receiver), intervals in sorted(recording.blocks.items()):
        if any(one.began == time for one in intervals):
            unheard[sender].append(receiver)
    senders = defaultdict[str, list[str]](list)
    for sender, receivers in unheard.items():
        senders[_listed(receivers)].append(sender)
    ways = {_listed(some): others for others, some in senders.items()}
    described = []
    for some, others in ways.items():
        if ways.get(others) != some:
            described.append(f"{some} cannot reach {others}")
        elif (len(some), some) < (len(others), others):
            described.append(
                f"{some} {'are' if ' ' in some else 'is'} cut off from {others}"
            )
    return "; ".join(described)


def _listed(names: list[str]) -> str:
    *others, last = names
    return f"{', '.join(others)} and {last}" if others else last


# Messages.


def message_label(message: Message) -> tuple[str, str]:
    """
    Return the style and the label of a message's arrow.

    The labels are the same as in ``hraftd dev``. Routine messages, such as heartbeats,
    get an empty label. The style is ``forwarded`` for a client request that is
    forwarded to the leader, and for its response.
    """
    question = message.question
    content = message.content
    if question is None and isinstance(content, Request):
        return request_label(content)
    if question is not None and isinstance(question.content, Request):
        assert isinstance(content, Response)
        return response_label(question.content, content)
    name = f"at {content}" if isinstance(content, int) else type(content).__name__
    return "forwarded", name
