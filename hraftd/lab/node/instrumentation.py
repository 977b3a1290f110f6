"""
Node components that report their activity and use a simulated network.

They are thin subclasses of the ordinary components, so the ``hraftd dev`` page shows
what a real node does. :meth:`Instrumentation.instrument` installs the subclasses before
the node is created.
"""

from __future__ import annotations

import threading
from functools import partial
from typing import TYPE_CHECKING, Any, TypeVar, cast

from twisted.internet.defer import succeed

from hraftd.errors import LeaderUnreachable, Stopped
from hraftd.lab.node.disk import Disk, DiskState
from hraftd.lab.node.fault_injection import Wire, Wires
from hraftd.lab.node.labels import (
    entry_label,
    request_label,
    response_label,
    seen,
)
from hraftd.node import node
from hraftd.node.system import System
from hraftd.peers.links import PROBE_SECONDS, PeerLinks, ProbeFailed
from hraftd.peers.outbound import ANSWER_SECONDS, NotConnected
from hraftd.raft.messages import RequestVote
from hraftd.server import raft_server
from hraftd.server.raft_server import RaftServer
from hraftd.server.round_trips import RoundTripTimes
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
_TICKS = 4

_T = TypeVar("_T")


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

    def instrument(self) -> None:
        """Patch the node's modules to use the instrumented classes below."""
        node_module: Any = cast("Any", node)
        node_module.PeerLinks = partial(_Links, self)
        node_module.RaftServer = partial(_Server, self)
        node_module.System = partial(System, new_storage=partial(_Storage, self))
        cast("Any", raft_server).RoundTripTimes = partial(_RoundTripTimes, self)

    def apply_change(
        self, other: str = "", state: str = "", times: int | None = None, disk: str = ""
    ) -> None:
        """
        Change the disk state, a connection's state or the slow-motion factor.

        Unless it changes the disk state, this method blocks until the simulated
        connections have been created.

        Do not call this from the reactor thread.

        :param other: the id of the member at the other end of the connection to change.
        :param times: the slow-motion factor for ticks and messages.
        :param disk: the new :class:`DiskState`.
        """
        if disk:
            self.disk.change(DiskState(disk))
            return
        self._has_wires.wait()
        if times is None:
            self._clock.callFromThread(self.wires.change, other, Wire(state))
        else:
            self.disk.change_speed(times)
            self._clock.callFromThread(setattr, self.wires, "times", times)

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
        server.on_change(self._check_role)
        self._check_role()

    def message(
        self,
        kind: str,
        sender: str,
        receiver: str,
        term: int,
        shown: tuple[str, str],
        **more: object,
    ) -> None:
        """
        Report that a message was sent, received or lost.

        Messages without a label are not reported, except for heartbeats. A received
        heartbeat is always reported. A sent heartbeat is reported only if it is
        delayed, as in slow motion, so that the web page can show it in flight.
        """
        what, words = shown
        if kind != "arrived":
            more["takes"] = round(1000 * self.wires.seconds(receiver))
        if words or (what == "append" and (kind == "arrived" or more["takes"])):
            more.update({"from": sender, "to": receiver})
            self.reports.detail(kind, **more, what=what, term=term, words=words)

    def appended(self, entries: Sequence[Entry]) -> None:
        """Report the writes that a leader has just appended to its log."""
        core = self._consensus
        if not entries or core.led_term != entries[-1].term:
            return
        for entry in entries:
            if entry.index <= self._reported_index or not isinstance(
                entry.payload, bytes
            ):
                continue
            self._reported_index = entry.index
            fields = {
                "index": entry.index,
                "term": entry.term,
                "entry": entry_label(entry),
            }
            self.reports.detail("asked", node=core.server_id, **fields)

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
            self.reports.detail("commit", node=core.server_id, index=index, term=term)
            if self._clock.seconds() > self._state_reported_at + 0.01:
                # The node may be killed before its next periodic report.
                self.report_state()

    @property
    def _consensus(self) -> ConsensusModule:
        return self._server.consensus

    def _check_role(self) -> None:
        status = self._server.status()
        now = {"role": status.role, "term": status.term}
        if now != self._role:
            before, self._role = self._role.get("role"), now
            self.reports.send("role", node=status.server_id, **now, before=before)

    def report_state(self) -> None:
        """Report the server's role, log and timers."""
        # Becoming a voter does not trigger a change notification.
        self._check_role()
        status, core = self._server.status(), self._consensus
        left, tick = core.ticks_to_election, 1000 * TICK * self.wires.times
        self._state_reported_at = self._clock.seconds()
        self.reports.send(
            "state",
            node=status.server_id,
            leader=status.leader and status.leader.id,
            voters=[voter.id for voter in status.configuration.voters],
            timer=None if left is None else left * tick,
            patience=2 * core.timing.election_timeout * tick,
            stable=core.stable_index,
            **seen(core),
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
        request, me, other = call.request, self._server_id, call.to
        is_lost = self._wires[other] is Wire.CUT or not self.is_linked(other)
        kind = "lost" if is_lost else "sent"
        self._lab.appended(getattr(request, "entries", ()))
        self._lab.message(kind, me, other, request.term, request_label(request))

        def answered(response: Response) -> Response:
            words = response_label(request, response)
            self._lab.message("arrived", other, me, response.term, words)
            self._lab.poll_soon()
            return response

        answer = self._wires.carry(
            other,
            partial(super().call, call),
            ANSWER_SECONDS,
            NotConnected(f"{other} did not respond within {ANSWER_SECONDS:g} s"),
        )
        return answer.addCallback(answered)

    def ask(
        self, server_id: str, request: LeaderRequest, seconds: float
    ) -> Deferred[Applied | int]:
        if not self._wires.appears_connected(server_id):
            error: Exception = LeaderUnreachable(f"not connected to {server_id}")
            return self._wires.lose(server_id, 0, error)
        send = partial(super().ask, server_id, request, seconds)
        error = NotConnected(f"{server_id} did not respond within {seconds:g} s")
        return self._wires.carry(server_id, send, seconds, error)

    def probe(self, server: Server) -> Deferred[Server | None]:
        send = partial(super().probe, server)
        error = ProbeFailed(f"{server.id} is not responding at {server.raft}")
        return self._wires.carry(server.id, send, PROBE_SECONDS, error)


class _RoundTripTimes(RoundTripTimes):
    """Reports round-trip times to peers, divided by the slow-motion factor."""

    def __init__(self, lab: Instrumentation, *arguments: Any) -> None:
        super().__init__(*arguments)
        self._lab = lab

    def round_trip(self, server_id: str) -> float | None:
        seconds = super().round_trip(server_id)
        return None if seconds is None else seconds / self._lab.wires.times


class _DiskThread(DiskThread):
    """A storage thread on which a :class:`Disk` delays saves (the urgent jobs)."""

    def __init__(
        self, disk: Disk, reactor: IReactorFromThreads, idle: Callable[[], bool]
    ) -> None:
        super().__init__(reactor, idle)
        self._disk = disk

    def run(self, work: Callable[[], _T], *, is_urgent: bool = False) -> Deferred[_T]:
        def delayed() -> _T:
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
        self._lab.appended(entries)
        saving = super().save(hard_state, entries, *rest, **more)

        def saved(_: None) -> None:
            if entries:
                last = {"last": entries[-1].index, "term": entries[-1].term}
                self._lab.reports.detail("saved", node=self._node, **last)
            self._lab.poll_soon()

        return saving.addCallback(saved)

    def check_free_space(self, *, may_reserve: bool = True) -> Deferred[int | None]:
        """Do not reserve disk space: the directory is temporary, and may be in RAM."""
        return succeed(None)


class _Server(RaftServer):
    """A server that reports its state and the messages that it receives."""

    def __init__(self, lab: Instrumentation, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, **options)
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
        if self._ticks % self._lab.wires.times == 0:
            super()._tick()
        if self._ticks % _TICKS == 0:
            self._lab.reports.renew()
            self._lab.report_state()

    def handle(self, request: Request) -> Deferred[Response]:
        lab, me = self._lab, self.server_id
        sender = (
            request.candidate_id
            if isinstance(request, RequestVote)
            else request.leader_id
        )
        if lab.wires[sender] is Wire.CUT:
            # The message was sent before the wire was cut, or before the sender knew.
            error = Stopped(f"the simulated connection to {sender} is cut")
            return lab.wires.lose(sender, ANSWER_SECONDS, error)
        shown = request_label(request)
        lab.message("arrived", sender, me, request.term, shown)
        why = {}
        if isinstance(request, RequestVote):
            why["why"] = self.consensus.why_no_vote(request)

        def answer(response: Response) -> Response:
            words = response_label(request, response)
            lab.message("sent", me, sender, response.term, words, **why)
            return response

        lab.poll_soon()
        return super().handle(request).addCallback(answer)
