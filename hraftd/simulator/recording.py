"""
Records what a diagram shows: all messages, and the states of all servers.

Create a :class:`Recording` before the schedule runs. The recording wraps the network's
methods to observe messages, the monitor's methods to observe servers, and the world's
methods to observe pauses. As a result, there is no overhead without a recording, and
recording a schedule does not change its history. Faults and operator actions are kept
in the :class:`~hraftd.testing.testbed.trace.Transcript`, which the recording enables.

For each message, the recording stores when it was sent and when its receiver handled
it. In between, the message may have been held up by a blocked path or a paused process.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from attrs import define, evolve, field, frozen

from hraftd.lab.node.labels import server_state
from hraftd.server.timers import TICK
from hraftd.testing.testbed.network import Connection

if TYPE_CHECKING:
    from collections.abc import Callable

    from hraftd.raft.consensus import ConsensusModule
    from hraftd.simulator.schedule import Schedule
    from hraftd.testing.testbed.network import MessageStream


def hear(target: object, **listeners: Callable[..., object]) -> None:
    """Wrap the named methods of ``target`` so that each first calls its listener."""

    def heard(name: str, listener: Callable[..., object]) -> Callable[..., object]:
        method = getattr(target, name)

        def call(*arguments: Any, **options: Any) -> object:
            listener(*arguments, **options)
            return method(*arguments, **options)

        return call

    vars(target).update((name, heard(name, one)) for name, one in listeners.items())


@frozen
class State:
    """The state of a server from a given time until its next change."""

    time: float
    #: The role as a node reports it, or ``down``.
    role: str
    term: int = 0
    #: The tick at which the server's election timeout expires; ``None`` for a leader.
    campaigns: int | None = None
    #: The same deadline in seconds. Servers do not all tick at the same instant.
    due: float = field(default=0.0, eq=False)
    #: The result of :func:`~hraftd.lab.node.labels.server_state`; empty if the server
    #: is down.
    seen: dict[str, Any] = field(factory=dict)


@define
class Interval:
    """A period during which a server was paused or a network path was blocked."""

    began: float
    #: ``None`` if it lasts beyond the end of the recording.
    ended: float | None = None


@define(eq=False)
class Message:
    """A request or a response between two servers."""

    sender: str
    receiver: str
    #: A Raft request or response, or a forwarded client request or its result or error.
    content: object
    #: The request that this message responds to; ``None`` if it is itself a request.
    question: Message | None
    stream: MessageStream
    sent: float
    #: When its receiver handled it; ``None`` if it never did.
    arrived: float | None = None
    #: Whether it was still in flight, rather than lost, when the recording ended.
    is_under_way: bool = False


@define(eq=False)
class Recording:
    """The messages and server states recorded during one simulation run."""

    schedule: Schedule
    #: All messages, in the order in which they were sent.
    messages: list[Message] = field(factory=list)
    #: The successive states of each server.
    states: dict[str, list[State]] = field(factory=dict)
    pauses: dict[str, list[Interval]] = field(factory=dict)
    #: The periods during which each path was blocked, keyed by sender and receiver.
    blocks: dict[tuple[str, str], list[Interval]] = field(factory=dict)
    #: The violation that ended the schedule, if any, and its time.
    violation: Exception | None = None
    violated: float | None = None
    #: The running servers.
    cores: dict[str, ConsensusModule] = field(factory=dict)
    _questions: dict[tuple[Connection, int], Message] = field(factory=dict)

    def __attrs_post_init__(self) -> None:
        schedule = self.schedule
        world = schedule.world
        network = schedule.cluster.network
        schedule.transcript.is_open = True
        network.on_send = self._sent
        hear(
            schedule.monitor,
            poll=self._polled,
            enter=self._entered,
            leave=self._left,
            record_error=self._on_error,
        )
        hear(
            world,
            pause=lambda process: self._begin(self.pauses, process.name),
            resume=lambda process, **_: self._end(self.pauses, process.name),
        )
        hear(
            network,
            block=lambda *way: self._begin(self.blocks, way),
            unblock=lambda *way: self._end(self.blocks, way),
        )

    def _begin(self, all_intervals: dict[Any, list[Interval]], what: object) -> None:
        intervals = all_intervals.setdefault(what, [])
        if not intervals or intervals[-1].ended is not None:
            intervals.append(Interval(self.schedule.world.now))

    def _end(self, all_intervals: dict[Any, list[Interval]], what: object) -> None:
        intervals = all_intervals.get(what)
        if intervals and intervals[-1].ended is None:
            intervals[-1].ended = self.schedule.world.now

    # Servers.

    def _entered(self, core: ConsensusModule, *_: object) -> None:
        self.cores[core.server_id] = core
        self._polled(core.server_id)

    def _polled(self, server_id: str) -> None:
        core = self.cores.get(server_id)
        if core is None:
            return
        now = self.schedule.world.now
        left = core.ticks_to_election
        shown = server_state(core)
        campaigns = None if left is None else core.now + left
        due = now + (left or 0) * TICK
        state = State(now, shown["role"], core.current_term, campaigns, due, shown)
        self._add(server_id, state)

    def _left(self, server_id: str) -> None:
        self.cores.pop(server_id, None)
        self._end(self.pauses, server_id)
        self._add(server_id, State(self.schedule.world.now, "down"))

    def _on_error(self, error: Exception) -> None:
        if self.violation is None:
            self.violation = error
            self.violated = self.schedule.world.now

    def _add(self, server_id: str, state: State) -> None:
        states = self.states.setdefault(server_id, [])
        if not states or evolve(states[-1], time=state.time) != state:
            states.append(state)

    # Messages.

    def _sent(
        self,
        stream: MessageStream,
        run: Callable[..., object],
        arguments: tuple[Any, ...],
    ) -> Callable[..., object]:
        """Record a sent message; return ``run``, wrapped to record the arrival too."""
        connection = getattr(run, "__self__", None)
        if not isinstance(connection, Connection) or len(arguments) != 2:
            # A Hello, or the end of a connection.
            return run
        number, content = arguments
        ends = connection.asker.name, connection.answerer.name
        is_request = stream is connection.there
        sender, receiver = ends if is_request else ends[::-1]
        question = None if is_request else self._questions.get((connection, number))
        now = self.schedule.world.now
        message = Message(sender, receiver, content, question, stream, now)
        self.messages.append(message)
        if is_request:
            self._questions[connection, number] = message

        def arrived(*arguments: Any) -> object:
            if message.arrived is None:
                message.arrived = self.schedule.world.now
            return run(*arguments)

        return arrived

    def finish(self) -> None:
        """End the recording. Call this after the simulation has run."""
        now = self.schedule.world.now
        for message in self.messages:
            path = message.stream.path
            receiver = message.stream.receiver
            is_late = path.is_blocked or now <= message.sent + path.slowest
            is_on_its_way = is_late and receiver.is_alive
            message.is_under_way = message.arrived is None and is_on_its_way
