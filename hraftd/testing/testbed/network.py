"""
The network between machines: paths, connections, and the ways they can fail.

Servers talk over TCP, so an individual message is never lost, duplicated or reordered
within its connection. Instead, these things can happen:

- A message is delayed, or queues behind others on a path with little bandwidth.
- Its path is blocked, in one or both directions. The message arrives when the path
  reopens, if the receiver is still listening.
- Its connection ends. The messages in flight arrive up to a random point, and the rest
  are lost.

Connections are independent of each other: a message on an old connection may arrive
after one that was sent later on a new connection.

Raft is safe even when messages are lost, duplicated and reordered (Raft 2), so a path
can also lose, duplicate and reorder Raft requests and responses: see :attr:`Path.loss`,
:attr:`Path.duplication` and :attr:`Path.overtaking`. These faults never affect client
requests that a follower forwards, because hraftd relies on TCP alone to keep a
forwarded write from being delivered, and so applied, twice.

A :class:`Connection` follows the rules of :mod:`hraftd.peers.outbound` and
:mod:`hraftd.peers.inbound`. If a Raft request times out, the connection is closed and
all requests on it fail. If a client request times out, only that request fails. A real
peer that violated the protocol would be disconnected; here a violation fails the
schedule, because all simulated servers are supposed to be correct.

Requests and results are encoded as AMP boxes and decoded again, as on a real
connection, so a message that cannot be encoded cannot be sent.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Protocol

from attrs import define, field
from twisted.internet.defer import Deferred, succeed
from twisted.protocols.amp import parseString
from twisted.python.failure import Failure

from hraftd.common.releases import CURRENT, PeerVersion
from hraftd.errors import DiskStalled, Overloaded, Stopped
from hraftd.interfaces import ReadConfirmation, ReadIndex
from hraftd.peers.client_commands import (
    CLIENT_COMMANDS,
    DECLINED,
    decode_refusal,
    encode_refusal,
)
from hraftd.peers.commands import RPCS
from hraftd.peers.outbound import ANSWER_RATE, ANSWER_SECONDS, NotConnected
from hraftd.raft.messages import RequestVote
from hraftd.testing.testbed.clock import Process

if TYPE_CHECKING:
    from collections.abc import Callable
    from random import Random

    from twisted.internet.interfaces import IDelayedCall, IReactorTime

    from hraftd.interfaces import Applied, LeaderRequest
    from hraftd.peers.schema import Schema
    from hraftd.raft.messages import Request, Response
    from hraftd.server.raft_server import RaftServer
    from hraftd.testing.testbed.checks.monitor import Monitor
    from hraftd.testing.testbed.clock import World


class _Machines(Protocol):
    """The interface through which the network queries the machines."""

    def machine_at(self, address: str) -> str | None: ...
    def is_up(self, machine: str) -> bool: ...
    def listening_at(self, address: str) -> tuple[Process, RaftServer] | None: ...


#: The maximum delay of a reordered or duplicated message, in seconds.
_MAX_REORDER_DELAY = 0.2

#: The assumed size of a short message, in bytes.
_SHORT = 200


class Network:
    """
    The simulated network: the paths between machines and their connections.

    :ivar connections: the open connections, oldest first.
    :ivar on_send: a hook for recording messages. It is called with each message that is
        sent, and returns the function to call when the message arrives.
    """

    on_send: (
        Callable[
            [MessageStream, Callable[..., object], tuple[Any, ...]],
            Callable[..., object],
        ]
        | None
    ) = None

    def __init__(self, world: World, rng: Random, machines: _Machines) -> None:
        self.world = world
        self.rng = rng
        self.machines = machines
        #: Receives messages for a machine on which no process listens yet.
        self.nobody = Process("")
        self.fastest = 0.0002
        self.slowest = 0.002
        #: Bytes per second. The path's latency is added to the transmission time.
        self.rate: float = 20 << 20
        self.connections: dict[Connection, None] = {}
        self._paths: dict[tuple[str, str], Path] = {}

    def path(self, sender: str, receiver: str) -> Path:
        """Return the path from one machine to another, creating it if necessary."""
        path = self._paths.get((sender, receiver))
        if path is None:
            path = Path(self.fastest, self.slowest)
            self._paths[sender, receiver] = path
        return path

    def block(self, sender: str, receiver: str) -> None:
        """Hold back all messages on a path until :meth:`unblock` is called."""
        self.path(sender, receiver).is_blocked = True

    def unblock(self, sender: str, receiver: str) -> None:
        """Reopen a path, and send the messages that it held back."""
        path = self.path(sender, receiver)
        path.is_blocked = False
        held, path.held = path.held, []
        for stream, size, run, arguments in held:
            stream.carry(size, run, arguments)

    def heal(self) -> None:
        """End all faults: open all paths, and make them fast and reliable."""
        for (sender, receiver), path in list(self._paths.items()):
            path.fastest = self.fastest
            path.slowest = self.slowest
            path.bandwidth = None
            path.make_reliable()
            if path.is_blocked:
                self.unblock(sender, receiver)

    def refuse(self, connection: Connection) -> None:
        """Reset a connection to a dead process, if its machine is reachable."""
        machine = connection.answerer.name
        there = connection.there.path
        back = connection.back.path
        if self.machines.is_up(machine) and not (there.is_blocked or back.is_blocked):
            # Bypass the old stream, which may lose its last messages and would lose the
            # reset with them.
            self.world.after(
                there.slowest + back.slowest,
                connection.asker,
                connection.end,
                "the peer has restarted",
            )

    def reset_random_connection(self) -> bool:
        """Reset a random connection; return whether there was one."""
        if not self.connections:
            return False
        connection = self.rng.choice(list(self.connections))
        connection.there.cut()
        connection.back.send(0, connection.end, "the connection was reset")
        return True

    def process_ended(self, process: Process, *, says_so: bool) -> None:
        """
        Close the connections of a process that has exited.

        :param says_so: whether the process's peers are told that the connections have
            closed.
        """
        for connection in list(self.connections):
            if connection.asker is process:
                connection.there.cut()
                del self.connections[connection]
            elif connection.answerer is process:
                connection.there.cut()
                if says_so:
                    connection.back.send(0, connection.end, "the peer is down")
                else:
                    connection.back.cut()


@define(eq=False)
class Path:
    """A one-way network path from one machine to another."""

    #: The shortest and the longest delay of a message, in seconds.
    fastest: float
    slowest: float
    #: The fractions of Raft messages that are lost, duplicated, or delayed so that
    #: others overtake them.
    loss: float = 0.0
    duplication: float = 0.0
    overtaking: float = 0.0
    #: The bytes per second of each connection if the path is throttled; ``None`` for
    #: the network's rate.
    bandwidth: float | None = None
    is_blocked: bool = False
    #: The messages held back until the path reopens, each with its stream.
    held: list[tuple[MessageStream, int, Callable[..., object], tuple[Any, ...]]] = (
        field(factory=list)
    )

    def make_reliable(self) -> None:
        """Stop losing, duplicating and reordering messages."""
        self.loss = self.duplication = self.overtaking = 0.0


@define(eq=False)
class MessageStream:
    """One direction of a connection, which delivers messages in order."""

    network: Network
    path: Path
    receiver: Process
    _sent: int = 0
    _arrived: int = 0
    #: When the latest message arrives.
    _last: float = 0.0
    #: When a throttled path will finish transmitting the bytes sent so far.
    _busy_until: float = 0.0
    #: After the connection has ended, the number of the last message to be delivered.
    _cut: int | None = None

    def send(self, size: int, run: Callable[..., object], *arguments: Any) -> None:
        """Send ``size`` bytes, and call ``run(*arguments)`` when they arrive."""
        run = self._notify_recording(run, arguments)
        self._sent += 1
        if self._cut is not None:
            return
        if self.path.is_blocked:
            self.path.held.append((self, size, run, arguments))
        else:
            self.carry(size, run, arguments)

    def _notify_recording(
        self, run: Callable[..., object], arguments: tuple[Any, ...]
    ) -> Callable[..., object]:
        on_send = self.network.on_send
        return run if on_send is None else on_send(self, run, arguments)

    def send_rpc(self, size: int, run: Callable[..., object], *arguments: Any) -> bool:
        """
        Send a Raft message, which the path may lose, duplicate or reorder.

        :return: whether it was lost.
        """
        path = self.path
        rng = self.network.rng
        is_lost = path.loss > 0 and rng.random() < path.loss
        if is_lost:
            self._notify_recording(run, arguments)
        elif path.overtaking and rng.random() < path.overtaking:
            self._send_out_of_order(_MAX_REORDER_DELAY * rng.random(), run, arguments)
        else:
            self.send(size, run, *arguments)
        if path.duplication and rng.random() < path.duplication:
            self._send_out_of_order(_MAX_REORDER_DELAY * rng.random(), run, arguments)
        return is_lost

    def _send_out_of_order(
        self, seconds: float, run: Callable[..., object], arguments: tuple[Any, ...]
    ) -> None:
        """Send a message that bypasses this stream's ordering."""
        run = self._notify_recording(run, arguments)
        world = self.network.world

        def arrive() -> None:
            if self._cut is None and not self.path.is_blocked:
                run(*arguments)

        world.after(seconds, self.receiver, arrive)

    def carry(
        self, size: int, run: Callable[..., object], arguments: tuple[Any, ...]
    ) -> None:
        """
        Schedule a message's arrival, based on the path's latency and bandwidth.

        The message never arrives before an earlier one on this stream.
        """
        network = self.network
        path = self.path
        delay = path.fastest + (path.slowest - path.fastest) * network.rng.random()
        sent = network.world.now + size / network.rate
        if path.bandwidth is not None:
            begin = max(self._busy_until, network.world.now)
            sent = self._busy_until = begin + size / path.bandwidth
        self._last = max(self._last, sent + delay)
        network.world.at(self._last, self.receiver, self._arrive, run, arguments)

    def _arrive(self, run: Callable[..., object], arguments: tuple[Any, ...]) -> None:
        self._arrived += 1
        if self._cut is None or self._arrived <= self._cut:
            run(*arguments)

    def cut(self) -> None:
        """
        End the stream, losing some of the messages in flight.

        The messages up to a randomly chosen one still arrive, and the rest are lost.
        """
        if self._cut is None:
            self._cut = self.network.rng.randint(self._arrived, self._sent)


@define(eq=False)
class Connection:
    """
    A connection on which one server sends requests and another answers them.

    It replaces :class:`~hraftd.peers.outbound.OutboundPeer` in a peer link.
    """

    network: Network
    monitor: Monitor
    clock: IReactorTime
    asker: Process
    answerer: Process
    #: The answering server.
    server: RaftServer
    there: MessageStream
    back: MessageStream
    on_end: Callable[[str], object] = lambda _: None
    version: PeerVersion = CURRENT
    advertised: tuple[str, str] | None = None
    #: Set by the link. Simulated connections count no bytes.
    traffic: object = None
    is_over: bool = False
    _last_number: int = 0
    #: The requests that are waiting for a response.
    _pending: dict[int, Deferred[Any]] = field(factory=dict)
    #: The timeouts of the pending Raft requests, oldest first, and the timer for the
    #: oldest.
    _timeouts: dict[int, float] = field(factory=dict)
    _timer: IDelayedCall | None = None

    # The requesting side.

    @property
    def lost(self) -> Deferred[None]:
        return succeed(None)

    def close(self) -> None:
        self.end("the probe has finished")

    def call(
        self, request: Request, seconds: float = ANSWER_SECONDS
    ) -> Deferred[Response]:
        """Send a Raft RPC. If it times out, the connection is closed."""
        carried, size = _round_trip(RPCS[type(request)].question, request)
        answer = self._ask()
        self._timeouts[self._last_number] = seconds + size / ANSWER_RATE
        if self._timer is None:
            self._time_oldest()
        if self.there.send_rpc(size, self._handle, self._last_number, carried):
            self._end_soon()
        return answer.addBoth(self._call_ended, self._last_number)

    def _call_ended(self, result: object, number: int) -> object:
        was_oldest = number == next(iter(self._timeouts))
        del self._timeouts[number]
        if was_oldest:
            self._time_oldest()
        return result

    def _time_oldest(self) -> None:
        if self._timer is not None and self._timer.active():
            self._timer.cancel()
        self._timer = None
        if self._timeouts and not self.is_over:
            seconds = next(iter(self._timeouts.values()))
            late = "the peer did not respond in time"
            self._timer = self.clock.callLater(seconds, self.end, late)

    def _end_soon(self) -> None:
        """Close the connection after a timeout, as TCP does if data never arrives."""
        lost = "a message was lost"
        self.network.world.after(ANSWER_SECONDS, self.asker, self.end, lost)

    def _ask(self) -> Deferred[Any]:
        self._last_number += 1
        answer = self._pending[self._last_number] = Deferred()
        if not self.answerer.is_alive:
            # Its machine, if it is up, no longer recognises this connection.
            self.network.refuse(self)
        return answer

    def ask(
        self, request: LeaderRequest, seconds: float, _tuning: object = None
    ) -> Deferred[Any]:
        """Forward a client request. A timeout leaves the connection open."""
        answer = self._ask()
        carried, size = _round_trip(CLIENT_COMMANDS[type(request)].question, request)
        self.there.send(size, self._serve, self._last_number, carried)
        if request == ReadIndex(ReadConfirmation.MAJORITY):
            answer.addCallback(self.monitor.expect_read_index(self.asker.name))
        return answer.addTimeout(seconds, self.clock)

    def answered(self, number: int, result: object) -> None:
        answer = None if self.is_over else self._pending.pop(number, None)
        # A duplicate response finds no pending request.
        if answer is not None:
            answer.callback(
                Failure(result) if isinstance(result, Exception) else result
            )

    def end(self, reason: str) -> None:
        """Close the client end of the connection, and fail all pending requests."""
        if self.is_over:
            return
        self.is_over = True
        self.there.cut()
        self.network.connections.pop(self, None)
        self.on_end(reason)
        pending, self._pending = self._pending, {}
        for answer in pending.values():
            if not answer.called:
                answer.errback(NotConnected(reason))

    # The responding side.

    def _handle(self, number: int, request: Request) -> None:
        def answered(response: Response) -> None:
            self.monitor.answered(self.server.server_id, request, response)
            if self.back.send_rpc(_SHORT, self.answered, number, response):
                self._end_soon()

        def declined(failure: Failure) -> None:
            failure.trap(DiskStalled)
            self.back.send(_SHORT, self.answered, number, failure.value)

        speaker = (
            request.candidate_id
            if isinstance(request, RequestVote)
            else request.leader_id
        )
        if speaker != self.asker.name:
            self.monitor.record_error(
                AssertionError(f"{self.asker.name} speaks for {speaker}")
            )
        handled = self.server.handle(request)
        handled.addCallbacks(answered, declined).addErrback(self._close)

    def _close(self, failure: Failure) -> None:
        """Close the connection after a server shutdown or a protocol violation."""
        if failure.check(Stopped) is None:
            self.monitor.failed(failure)
        self.back.send(0, self.end, "the peer has closed the connection")
        self.there.cut()

    def _serve(self, number: int, request: LeaderRequest) -> None:
        def served(outcome: Applied | int) -> None:
            carried, size = _round_trip(CLIENT_COMMANDS[type(request)].answer, outcome)
            self.back.send(size, self.answered, number, carried)

        def declined(failure: Failure) -> None:
            if isinstance(failure.value, DECLINED):
                error = failure.value
                cause = error.cause.encode() if isinstance(error, Overloaded) else None
                refusal = decode_refusal(encode_refusal(error), cause)
                self.back.send(_SHORT, self.answered, number, refusal)
            else:
                self._close(failure)

        self.server.serve(request).addCallbacks(served, declined).addErrback(
            self._close
        )


def _round_trip(schema: Schema, message: object) -> tuple[Any, int]:
    """Return a message as its receiver would decode it, and its size in bytes."""
    written = schema.write(b"", message)
    [box] = parseString(written)
    return schema.read(box), len(written)
