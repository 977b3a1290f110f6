"""
Runs a student's servers, one event at a time, and records what each event leads to.

There is no clock here. Any timer may fire next, and any message that was ever sent may
arrive, so a list of events is still a possible history after some have been removed.
"""

from collections import defaultdict
from collections.abc import Callable
from functools import cache
from random import Random
from typing import Any, get_args

from attrs import define, evolve
from msgspec.structs import replace

from hraftd.course.host import InstallSnapshot, Request, Saved, Snapshot
from hraftd.course.judging.judge import Judge
from hraftd.course.judging.membership import MIN_MEMBERS
from hraftd.course.judging.rules import (
    MEMBERSHIP_STEP,
    SNAPSHOT_STEP,
    Broken,
    MissingMethods,
)
from hraftd.course.judging.snapshots import state_after
from hraftd.course.judging.turns import (
    COMMAND_PREFIX,
    Disk,
    Event,
    Message,
    MessageId,
    Turn,
)
from hraftd.course.program import Program
from hraftd.raft.messages import Entry

#: The server's method for each kind of event.
HANDLERS = {
    "RequestVote": "on_request_vote",
    "RequestVoteResponse": "on_vote_response",
    "AppendEntries": "on_append_entries",
    "AppendEntriesResponse": "on_append_response",
    "timer": "on_timer",
    "command": "on_command",
    "read": "on_read",
    "crash": "restore",
    "compact": "on_compact",
    "InstallSnapshot": "on_install_snapshot",
    "InstallSnapshotResponse": "on_snapshot_response",
    "add": "on_add_server",
    "remove": "on_remove_server",
}

#: The methods of the later steps, which a new file does not have.
_LATER_METHODS = {
    SNAPSHOT_STEP: ("on_compact", "on_install_snapshot", "on_snapshot_response"),
    MEMBERSHIP_STEP: ("on_add_server", "on_remove_server"),
}

#: The shortest timer that can be simulated, in seconds.
MIN_TIMER = 0.01
#: The longest.
MAX_TIMER = 10


@cache
def _number_fields(kind: type) -> list[str]:
    return [name for name, it in kind.__annotations__.items() if it in ("int", int)]


def _check_numbers(value: Any) -> None:
    """Check the fields that the judge computes with."""
    kind: type = type(value)
    for name in _number_fields(kind):
        if type(getattr(value, name)) is not int:
            raise TypeError(f"{name} must be an int, not {getattr(value, name)!r}")


def _check_snapshot(snapshot: Any) -> None:
    if type(snapshot) is not Snapshot:
        raise TypeError(f"expected a Snapshot, not {snapshot!r}")
    _check_numbers(snapshot)


@define(repr=False)
class Machine:
    """A simulated host, which only records its server's actions in the current turn."""

    #: All other servers, whether or not they are members.
    peers: list[str]
    random: Random
    make_disk: Callable[[Saved], Disk]
    turn: Any = None
    server: Any = None
    #: The event in which the server started. A response never reaches a later process.
    started_in: int = 0

    def send(self, peer: str, request: Request) -> None:
        if type(request) not in get_args(Request):
            raise TypeError(f"send takes a peer and a request, not {request!r}")
        if peer not in self.peers:
            raise TypeError(f"send takes the name of another server, not {peer!r}")
        if isinstance(request, InstallSnapshot):
            _check_snapshot(request.snapshot)
        entries = getattr(request, "entries", ())
        if type(entries) is not tuple or any(type(e) is not Entry for e in entries):
            raise TypeError("entries must be a tuple of Entry objects")
        self.post(peer, self.turn.event.number, request, response=None)

    def post(self, peer: str, asked_in: int, request: Any, response: Any) -> None:
        """Add a request, or the response to one, to the messages of this turn."""
        _check_numbers(response or request)
        event = self.turn.event
        sent = self.turn.sent
        position = [message.receiver for message in sent].count(peer)
        its_id = MessageId(event.number, position)
        sent.append(Message(event.server, peer, its_id, asked_in, request, response))

    def set_timer(self, seconds: float) -> None:
        if seconds <= 0:
            raise ValueError(f"a timer takes a positive time, not {seconds}")
        self.turn.timer = seconds

    def save(self, state: Saved) -> None:
        for value in state, *state.log[-1:]:
            _check_numbers(value)
        _check_snapshot(state.snapshot)
        self.turn.disk = self.make_disk(state)

    def apply(self, entry: Entry) -> None:
        if not isinstance(entry, Entry):
            raise TypeError(f"apply takes an Entry, not {entry!r}")
        self.turn.applied.append(entry)

    def load(self, snapshot: Snapshot) -> None:
        _check_snapshot(snapshot)
        self.turn.applied.append(snapshot)

    def answer(self, read: int) -> None:
        self.turn.answered.setdefault(read, len(self.turn.applied))


class Cluster:
    """
    The servers of one history: five if the seed is odd, and otherwise three.

    In the step of membership there are always five, of which four or three are
    founders.
    """

    def __init__(self, program: Program, step: int, seed: int, is_strict: bool) -> None:
        self.program = program
        self.step = step
        self.names = list("abcde" if seed % 2 else "abc")
        self.founders = self.names
        if step >= MEMBERSHIP_STEP:
            self.names = list("abcde")
            self.founders = self.founders[:4]
        self.judge = Judge(self.names, frozenset(self.founders), step, is_strict)
        self.machines: dict[str, Machine] = {}
        for name in self.names:
            peers = [peer for peer in self.names if peer != name]
            random = Random(f"{seed} {name}")
            self.machines[name] = Machine(peers, random, self.judge.make_disk)
        self.turns: list[Turn] = []
        #: Every message that was ever sent, by kind, sender and receiver, and by ID.
        self._sent = defaultdict[tuple[str, str, str], dict[object, Message]](dict)
        self._last_event = self._last_command = 0

    def play(self, event: Event) -> list[Message]:
        """Let an event happen if it can; return what is sent, or raise ``Broken``."""
        message = None
        if event.sender:
            message = self._find_message(event)
            if not message:
                return []
        elif not self._is_possible(event):
            return []
        # An event that is replayed keeps its number.
        self._last_event = event.number or self._last_event + 1
        message_id = message.id if message else None
        event = replace(event, number=self._last_event, message_id=message_id)
        turn = Turn(event, message, self.judge.disks[event.server])
        self.turns.append(turn)
        self._run(turn)
        self.judge.check(turn)
        leaving = turn.sent
        if event.lost_entries:
            # The leader would take a yes to mean that all of its entries had arrived.
            leaving = [sent for sent in leaving if not sent.response]
        for sent in leaving:
            self._sent[sent.kind, sent.sender, sent.receiver][sent.id] = sent
        return leaving

    def _is_possible(self, event: Event) -> bool:
        """Return whether a host would pass an event to its server, as things stand."""
        disk = self.judge.disks[event.server]
        match event.kind:
            case "timer":
                return event.server in self.judge.has_timer
            case "compact":
                applied = self.judge.commits.last_applied[event.server]
                return applied >= max(1, disk.saved.snapshot.last_index)
            case "add":
                return event.subject not in disk.members
            case "remove":
                return event.subject in disk.members and len(disk.members) > MIN_MEMBERS
        return True

    def _find_message(self, event: Event) -> Message | None:
        """Return an event's message, or the latest like it if that was never sent."""
        similar = self._sent[event.kind, event.sender, event.server]
        if not similar:
            return None
        found = similar.get(event.message_id) or next(reversed(similar.values()))
        if found.response and found.asked_in < self.machines[event.server].started_in:
            return None
        if event.lost_entries:
            entries = found.request.entries[: -event.lost_entries]
            return replace(found, request=evolve(found.request, entries=entries))
        return found

    def _run(self, turn: Turn) -> None:
        """Run the student's code, and record its actions in the turn."""
        host = self.machines[turn.event.server]
        host.turn = self.program.running = turn
        try:
            self._call(host, turn)
        except (Exception, SystemExit) as error:
            raise Broken("error", self.program.explain(error)) from error
        finally:
            self.program.running = None
        if turn.event.kind == "start":
            self._check_methods(host.server)
        if turn.timer and not MIN_TIMER <= turn.timer <= MAX_TIMER:
            supported = f"{MIN_TIMER} to {MAX_TIMER} seconds"
            raise Broken("limit", f"Use timers of {supported}, not {turn.timer:g}.")
        # The order of a set of peers differs from one process to the next.
        turn.sent.sort(key=lambda sent: sent.receiver)

    def _check_methods(self, server: object) -> None:
        """Send a student who has not begun a later step to its assignment."""
        for step, methods in _LATER_METHODS.items():
            missing = [name for name in methods if not hasattr(server, name)]
            if missing and step <= self.step:
                advice = f"Run: python -m hraftd.course assignment {step}"
                raise MissingMethods(f"Server lacks {', '.join(missing)}.\n{advice}")

    def _call(self, host: Machine, turn: Turn) -> None:
        """Call the server's method for an event."""
        event = turn.event
        message = turn.message
        server = host.server
        if message and message.response:
            handler = getattr(server, HANDLERS[event.kind])
            handler(message.sender, message.request, message.response)
        elif message:
            method = HANDLERS[event.kind]
            expected = f"{event.kind}Response"
            response = getattr(server, method)(message.request)
            if type(response).__name__ != expected:
                raise TypeError(f"{method} must return {expected}, not {response!r}")
            host.post(message.sender, message.asked_in, message.request, response)
        elif event.kind in ("start", "crash"):
            host.started_in = event.number
            peers = [name for name in self.founders if name != event.server]
            host.server = self.program.start(event.server, peers, host, turn.disk.saved)
        elif event.kind == "timer":
            server.on_timer()
        elif event.kind == "command":
            self._last_command += 1
            turn.command = b"%s%d" % (COMMAND_PREFIX, self._last_command)
            server.on_command(turn.command)
        elif event.kind == "read":
            server.on_read(lambda: host.answer(event.number))
        elif event.kind == "compact":
            server.on_compact(
                state_after(self.judge.commits.last_applied[event.server])
            )
        elif event.subject:
            getattr(server, HANDLERS[event.kind])(event.subject)
