"""
Node components that report their activity and use a simulated network.

They are thin subclasses of the ordinary components, so the ``hraftd dev`` page shows
what a real node does. :meth:`Instrumentation.system` makes a node use them.
"""

from __future__ import annotations

import threading
from functools import partial
from typing import TYPE_CHECKING, Any

from twisted.internet.defer import succeed

from hraftd.errors import LeaderUnreachable, Stopped
from hraftd.lab.node.disk import Disk
from hraftd.lab.node.fault_injection import Wires
from hraftd.lab.node.labels import (
    entry_label,
    request_label,
    response_label,
    server_state,
)
from hraftd.lab.states import DiskState, WireState
from hraftd.node.system import System
from hraftd.peers.links import PROBE_SECONDS, PeerLinks, ProbeFailed
from hraftd.peers.outbound import ANSWER_SECONDS, NotConnected
from hraftd.raft.messages import RequestVote
from hraftd.server.monitoring.round_trips import RoundTripTimes
from hraftd.server.raft_server import RaftServer
from hraftd.server.timers import TICK
from hraftd.storage.sqlite_storage import DiskThread, SqliteStorage

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence
    from pathlib import Path

    from twisted.internet.defer import Deferred
    from twisted.internet.interfaces import IReactorFromThreads, IReactorTime

    from hraftd.common.tuning import Tuning
    from hraftd.interfaces import Applied, LeaderRequest
    from hraftd.lab.node.reports import Reports
    from hraftd.raft.configuration import Server
    from hraftd.raft.consensus import ConsensusModule
    from hraftd.raft.messages import Call, Entry, Request, Response

#: Ticks between two reports of a node's state: a tenth of a second.
_REPORT_TICKS = 4

#: The minimum seconds between the state reports that commits trigger.
_MIN_STATE_INTERVAL = 0.01


class Instrumentation:
    """State shared by a node's instrumented components, including injected faults."""

    wires: Wires
    _clock: Any
    _server: RaftServer

    def __init__(self, reports: Reports) -> None:
        self.reports = reports
        self.disk = Disk()
        self._has_wires = threading.Event()
        self._role: dict[str, object] = {}
        self._commit = 0
        self._reported_index = 0
        self._is_poll_scheduled = False
        self._state_reported_at = 0.0

    def system(self) -> System:
        """Return a system that builds a node from the instrumented classes below."""
        return System(
            new_storage=partial(_Storage, self),
            new_links=partial(_Links, self),
            new_server=partial(_Server, self),
        )

    def apply_change(
        self,
        other: str = "",
        state: str = "",
        slowdown: int | None = None,
        disk: str = "",
    ) -> None:
        """
        Change the disk state, a connection's state or the slow-motion factor.

        Unless it changes the disk state, this method blocks until the simulated
        connections have been created.

        Do not call this from the reactor thread.

        :param other: the id of the member at the other end of the connection to change.
        :param slowdown: the slow-motion factor for ticks and messages.
        :param disk: the new :class:`DiskState`.
        """
        if disk:
            self.disk.change(DiskState(disk))
            return
        self._has_wires.wait()
        if slowdown is None:
            self._clock.callFromThread(self.wires.change, other, WireState(state))
        else:
            self.disk.change_speed(slowdown)
            self._clock.callFromThread(setattr, self.wires, "slowdown", slowdown)

    # Called by the instrumented components.

    def connect(self, clock: IReactorTime) -> Wires:
        """Create and return the simulated connections, all initially intact."""
        self._clock = clock
        self.wires = Wires(clock)
        self._has_wires.set()
        return self.wires

    def watch(self, server: RaftServer) -> None:
        """Start reporting a server's changes."""
        self._server = server
        self._commit = server.consensus.commit_index
        self._reported_index = server.consensus.log.last_index
        server.on_change(self._report_role)
        self._report_role()

    def report_message(
        self,
        kind: str,
        sender: str,
        receiver: str,
        term: int,
        label: tuple[str, str],
        **more: object,
    ) -> None:
        """
        Report that a message was sent, received or lost.

        Messages without a label are not reported, except for heartbeats. A received
        heartbeat is always reported. A sent heartbeat is reported only if it is
        delayed, as in slow motion, so that the web page can show it in flight.

        :param kind: ``sent``, ``arrived`` or ``lost``.
        :param label: the arrow's style and text, from :mod:`~hraftd.lab.node.labels`.
        """
        style, text = label
        if kind != "arrived":
            more["takes"] = round(1000 * self.wires.delay(receiver))
        is_heartbeat = style == "append" and not text
        is_visible = kind == "arrived" or more["takes"]
        if text or (is_heartbeat and is_visible):
            more.update({"from": sender, "to": receiver})
            self.reports.send_throttled(kind, **more, what=style, term=term, words=text)

    def report_appended(self, entries: Sequence[Entry]) -> None:
        """Report the writes that a leader has just appended to its log."""
        core = self._consensus
        if not entries or core.led_term != entries[-1].term:
            return
        for entry in entries:
            is_write = isinstance(entry.payload, bytes)
            if entry.index <= self._reported_index or not is_write:
                continue
            self._reported_index = entry.index
            fields = {
                "index": entry.index,
                "term": entry.term,
                "entry": entry_label(entry),
            }
            self.reports.send_throttled("asked", node=core.server_id, **fields)

    def poll_soon(self) -> None:
        """Schedule a check that reports the commit index if it has advanced."""
        if not self._is_poll_scheduled:
            self._is_poll_scheduled = True
            self._clock.callLater(0, self._poll)

    def _poll(self) -> None:
        self._is_poll_scheduled = False
        core = self._consensus
        # The log may have been truncated, and may then receive different entries.
        self._reported_index = min(self._reported_index, core.log.last_index)
        if core.commit_index > self._commit:
            index = self._commit = core.commit_index
            term = core.log.term_at(index)
            self.reports.send_throttled(
                "commit", node=core.server_id, index=index, term=term
            )
            if self._clock.seconds() > self._state_reported_at + _MIN_STATE_INTERVAL:
                # The node may be killed before its next periodic report.
                self.report_state()

    @property
    def _consensus(self) -> ConsensusModule:
        return self._server.consensus

    def _report_role(self) -> None:
        """Report the server's role and term if either has changed."""
        status = self._server.status()
        current = {"role": status.role, "term": status.term}
        if current != self._role:
            before = self._role.get("role")
            self._role = current
            self.reports.send("role", node=status.server_id, **current, before=before)

    def report_state(self) -> None:
        """Report the server's role, log and timers."""
        # Becoming a voter does not trigger a change notification.
        self._report_role()
        status = self._server.status()
        core = self._consensus
        ticks_left = core.ticks_to_election
        tick_ms = 1000 * TICK * self.wires.slowdown
        ticks_to_stall = max(0, core.timing.stall_timeout - core.ticks_saving)
        self._state_reported_at = self._clock.seconds()
        self.reports.send(
            "state",
            node=status.server_id,
            leader=status.leader and status.leader.id,
            voters=[voter.id for voter in status.configuration.voters],
            timer=None if ticks_left is None else ticks_left * tick_ms,
            patience=2 * core.timing.election_timeout * tick_ms,
            handover=ticks_to_stall * tick_ms if core.ticks_saving else None,
            stable=core.stable_index,
            **server_state(core),
        )


class _Links(PeerLinks):
    """Peer links that send their messages over the simulated network."""

    def __init__(
        self, lab: Instrumentation, server_id: str, reactor: Any, **options: Any
    ) -> None:
        super().__init__(server_id, reactor, **options)
        self._lab = lab
        self._wires = lab.connect(options["clock"])

    def stopService(self) -> Deferred[None]:
        self._wires.stop()
        return super().stopService()

    def is_linked(self, server_id: str) -> bool:
        return self._wires.appears_connected(server_id) and super().is_linked(server_id)

    def call(self, call: Call) -> Deferred[Response]:
        request = call.request
        own_id = self._server_id
        other = call.to
        is_lost = self._wires[other] is WireState.CUT or not self.is_linked(other)
        kind = "lost" if is_lost else "sent"
        self._lab.report_appended(getattr(request, "entries", ()))
        self._lab.report_message(
            kind, own_id, other, request.term, request_label(request)
        )

        def report_response(response: Response) -> Response:
            label = response_label(request, response)
            self._lab.report_message("arrived", other, own_id, response.term, label)
            self._lab.poll_soon()
            return response

        response = self._wires.send_request(
            other,
            partial(super().call, call),
            ANSWER_SECONDS,
            NotConnected(f"{other} did not respond within {ANSWER_SECONDS:g} s"),
        )
        return response.addCallback(report_response)

    def ask(
        self, server_id: str, request: LeaderRequest, seconds: float
    ) -> Deferred[Applied | int]:
        if not self._wires.appears_connected(server_id):
            error: Exception = LeaderUnreachable(f"not connected to {server_id}")
            return self._wires.time_out(server_id, 0, error)
        send = partial(super().ask, server_id, request, seconds)
        error = NotConnected(f"{server_id} did not respond within {seconds:g} s")
        return self._wires.send_request(server_id, send, seconds, error)

    def probe(self, server: Server) -> Deferred[Server | None]:
        send = partial(super().probe, server)
        error = ProbeFailed(f"{server.id} is not responding at {server.raft}")
        return self._wires.send_request(server.id, send, PROBE_SECONDS, error)


class _RoundTripTimes(RoundTripTimes):
    """Reports round-trip times to peers, divided by the slow-motion factor."""

    def __init__(self, lab: Instrumentation, *arguments: Any) -> None:
        super().__init__(*arguments)
        self._lab = lab

    def round_trip(self, server_id: str) -> float | None:
        seconds = super().round_trip(server_id)
        return None if seconds is None else seconds / self._lab.wires.slowdown


class _DiskThread(DiskThread):
    """A storage thread on which a :class:`Disk` delays saves (the urgent jobs)."""

    def __init__(
        self, disk: Disk, reactor: IReactorFromThreads, idle: Callable[[], bool]
    ) -> None:
        super().__init__(reactor, idle)
        self._disk = disk

    def run[T](self, work: Callable[[], T], *, is_urgent: bool = False) -> Deferred[T]:
        def delayed() -> T:
            self._disk.wait()
            return work()

        return super().run(delayed if is_urgent else work, is_urgent=is_urgent)


class _Storage(SqliteStorage):
    """Storage that uses the simulated disk, and reports the entries it has saved."""

    def __init__(
        self,
        lab: Instrumentation,
        data_dir: Path,
        node_id: str,
        reactor: IReactorFromThreads,
        tuning: Tuning,
    ) -> None:
        new_thread = partial(_DiskThread, lab.disk, reactor)
        super().__init__(data_dir, node_id, reactor, new_thread, tuning=tuning)
        self._lab = lab
        self._node = node_id

    def save(
        self, hard_state: Any, entries: Sequence[Entry], *rest: Any, **more: Any
    ) -> Deferred[None]:
        self._lab.report_appended(entries)
        saving = super().save(hard_state, entries, *rest, **more)

        def saved(_: None) -> None:
            if entries:
                last = {"last": entries[-1].index, "term": entries[-1].term}
                self._lab.reports.send_throttled("saved", node=self._node, **last)
            self._lab.poll_soon()

        return saving.addCallback(saved)

    def check_free_space(self, *, may_reserve: bool = True) -> Deferred[int | None]:
        """Do not reserve disk space: the directory is temporary, and may be in RAM."""
        return succeed(None)


class _Server(RaftServer):
    """A server that reports its state and the messages that it receives."""

    def __init__(self, lab: Instrumentation, *arguments: Any, **options: Any) -> None:
        new_round_trips = partial(_RoundTripTimes, lab)
        super().__init__(*arguments, **options, new_round_trips=new_round_trips)
        self._lab = lab
        self._ticks = 0
        lab.watch(self)

    def stopService(self) -> Deferred[None]:
        self._lab.disk.release()
        return super().stopService()

    def _tick(self) -> None:
        # In slow motion the algorithm sees only some of the ticks. Leases are measured
        # in seconds, so they merely expire earlier than necessary.
        self._ticks += 1
        if self._ticks % self._lab.wires.slowdown == 0:
            super()._tick()
        if self._ticks % _REPORT_TICKS == 0:
            self._lab.reports.reset_throttle()
            self._lab.report_state()

    def handle(self, request: Request) -> Deferred[Response]:
        lab = self._lab
        own_id = self.server_id
        sender = (
            request.candidate_id
            if isinstance(request, RequestVote)
            else request.leader_id
        )
        if lab.wires[sender] is WireState.CUT:
            # The message was sent before the wire was cut, or before the sender knew.
            error = Stopped(f"the simulated connection to {sender} is cut")
            return lab.wires.time_out(sender, ANSWER_SECONDS, error)
        lab.report_message(
            "arrived", sender, own_id, request.term, request_label(request)
        )
        details = {}
        if isinstance(request, RequestVote):
            details["why"] = self.consensus.why_no_vote(request)

        def report_response(response: Response) -> Response:
            label = response_label(request, response)
            lab.report_message("sent", own_id, sender, response.term, label, **details)
            return response

        lab.poll_soon()
        return super().handle(request).addCallback(report_response)
