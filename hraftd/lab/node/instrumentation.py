"""
The parts of a node that report what they do, and that reach others through wires.

They are the ordinary parts with a little around them, so that what one sees is what a
node does. :meth:`Instrumentation.furnish` puts them in the place of the ordinary ones,
before the node is made.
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
    answer_in_words,
    in_words,
    request_in_words,
    seen,
)
from hraftd.node import node
from hraftd.peers.links import PROBE_SECONDS, PeerLinks, ProbeFailed
from hraftd.peers.outbound import ANSWER_SECONDS, NotConnected
from hraftd.raft.messages import RequestVote
from hraftd.server import raft_server
from hraftd.server.distance import Distances
from hraftd.server.raft_server import RaftServer
from hraftd.server.timers import TICK
from hraftd.storage.sqlite_storage import DiskThread, SqliteStorage

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence
    from pathlib import Path

    from twisted.internet.defer import Deferred
    from twisted.internet.interfaces import IReactorFromThreads, IReactorTime

    from hraftd.interfaces import Applied, LeaderRequest
    from hraftd.lab.node.reports import Reports
    from hraftd.raft.configuration import Server
    from hraftd.raft.consensus import ConsensusModule
    from hraftd.raft.messages import Call, Entry, Request, Response

#: Ticks between two reports of a node's state: a tenth of a second.
_TICKS = 4

_T = TypeVar("_T")


class Instrumentation:
    """What the parts of one node share: reports, wires, disk and server."""

    wires: Wires
    _clock: Any
    _server: RaftServer

    def __init__(self, reports: Reports) -> None:
        self.reports = reports
        self.disk = Disk()
        self._has_wires = threading.Event()
        self._role: dict[str, object] = {}
        self._commit = 0
        self._asked = 0
        self._looks = False
        self._told_at = 0.0

    def furnish(self) -> None:
        """Have nodes of this process made with the parts below."""
        made: Any = cast("Any", node)
        made.PeerLinks = partial(_Links, self)
        made.RaftServer = partial(_Server, self)
        made.SqliteStorage = partial(_Storage, self)
        cast("Any", raft_server).Distances = partial(_Distances, self)

    def obey(
        self, other: str = "", state: str = "", times: int | None = None, disk: str = ""
    ) -> None:
        """
        Change the disk, or change a wire or the speed as soon as the node has wires.

        This is for other threads than the reactor's.

        :param other: where the wire ends that is to be in this :class:`Wire` state.
        :param times: how many times longer ticks and messages are to take.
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

    # What the parts call.

    def connect(self, clock: IReactorTime) -> Wires:
        """Return the wires, all of them whole."""
        self._clock = clock
        self.wires = Wires(clock)
        self._has_wires.set()
        return self.wires

    def watch(self, server: RaftServer) -> None:
        """Report what becomes of a server."""
        self._server = server
        self._commit = server.consensus.commit_index
        self._asked = server.consensus.log.last_index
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
        Report that a message was sent, has arrived or is lost.

        Of those without words only heartbeats are worth a report: their arrival, and in
        slow motion, in which one sees them on their way, that they were sent.
        """
        what, words = shown
        if kind != "arrived":
            more["takes"] = round(1000 * self.wires.seconds(receiver))
        if words or (what == "append" and (kind == "arrived" or more["takes"])):
            more.update({"from": sender, "to": receiver})
            self.reports.detail(kind, **more, what=what, term=term, words=words)

    def appended(self, entries: Sequence[Entry]) -> None:
        """Report the writes that a leader has just put into its log."""
        core = self._consensus
        if not entries or core.led_term != entries[-1].term:
            return
        for entry in entries:
            if entry.index <= self._asked or not isinstance(entry.payload, bytes):
                continue
            self._asked = entry.index
            told = {"index": entry.index, "term": entry.term, "entry": in_words(entry)}
            self.reports.detail("asked", node=core.server_id, **told)

    def poll_soon(self) -> None:
        """Report how far the log is committed, once the algorithm knows it."""
        if not self._looks:
            self._looks = True
            self._clock.callLater(0, self._poll)

    def _poll(self) -> None:
        self._looks = False
        core = self._consensus
        # Its log may have become shorter, and then have got other entries.
        self._asked = min(self._asked, core.log.last_index)
        if core.commit_index > self._commit:
            index = self._commit = core.commit_index
            term = core.log.term_at(index)
            self.reports.detail("commit", node=core.server_id, index=index, term=term)
            if self._clock.seconds() > self._told_at + 0.01:
                # It may be killed before the next report.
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
        """Report what the server is and has."""
        # A server is not told when it gets a vote.
        self._check_role()
        status, core = self._server.status(), self._consensus
        left, tick = core.ticks_to_election, 1000 * TICK * self.wires.times
        self._told_at = self._clock.seconds()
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
    """Links that consist of wires."""

    def __init__(
        self, bench: Instrumentation, server_id: str, reactor: Any, **options: Any
    ) -> None:
        super().__init__(server_id, reactor, **options)
        self._bench = bench
        self._wires = bench.connect(options["clock"])

    def stopService(self) -> Deferred[None]:
        self._wires.stop()
        return super().stopService()

    def is_linked(self, server_id: str) -> bool:
        return self._wires.seems_open(server_id) and super().is_linked(server_id)

    def call(self, call: Call) -> Deferred[Response]:
        request, me, other = call.request, self._server_id, call.to
        is_lost = self._wires[other] is Wire.CUT or not self.is_linked(other)
        kind = "lost" if is_lost else "sent"
        self._bench.appended(getattr(request, "entries", ()))
        self._bench.message(kind, me, other, request.term, request_in_words(request))

        def answered(response: Response) -> Response:
            words = answer_in_words(request, response)
            self._bench.message("arrived", other, me, response.term, words)
            self._bench.poll_soon()
            return response

        answer = self._wires.carry(
            other,
            partial(super().call, call),
            ANSWER_SECONDS,
            NotConnected(f"{other} did not answer within {ANSWER_SECONDS:g} s"),
        )
        return answer.addCallback(answered)

    def ask(
        self, server_id: str, request: LeaderRequest, seconds: float
    ) -> Deferred[Applied | int]:
        if not self._wires.seems_open(server_id):
            error: Exception = LeaderUnreachable(f"no link to {server_id} is open")
            return self._wires.lose(server_id, 0, error)
        send = partial(super().ask, server_id, request, seconds)
        error = NotConnected(f"{server_id} did not answer within {seconds:g} s")
        return self._wires.carry(server_id, send, seconds, error)

    def probe(self, server: Server) -> Deferred[None]:
        send = partial(super().probe, server)
        error = ProbeFailed(f"{server.id} does not answer at {server.raft}")
        return self._wires.carry(server.id, send, PROBE_SECONDS, error)


class _Distances(Distances):
    """Round trips without slow motion, which lengthens the election timeout too."""

    def __init__(self, bench: Instrumentation, *arguments: Any) -> None:
        super().__init__(*arguments)
        self._bench = bench

    def round_trip(self, server_id: str) -> float | None:
        seconds = super().round_trip(server_id)
        return None if seconds is None else seconds / self._bench.wires.times


class _DiskThread(DiskThread):
    """A thread whose saves, which are the urgent jobs, wait for a :class:`Disk`."""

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
    """A storage on the laboratory's disk that reports which entries it has saved."""

    def __init__(
        self,
        bench: Instrumentation,
        data_dir: Path,
        node_id: str,
        reactor: IReactorFromThreads,
    ) -> None:
        super().__init__(data_dir, node_id, reactor)
        self._thread = _DiskThread(bench.disk, reactor, self._database.sweep)
        self._bench = bench
        self._node = node_id

    def save(
        self, hard_state: Any, entries: Sequence[Entry], *rest: Any, **more: Any
    ) -> Deferred[None]:
        self._bench.appended(entries)
        saving = super().save(hard_state, entries, *rest, **more)

        def saved(_: None) -> None:
            if entries:
                last = {"last": entries[-1].index, "term": entries[-1].term}
                self._bench.reports.detail("saved", node=self._node, **last)
            self._bench.poll_soon()

        return saving.addCallback(saved)

    def check_free_space(self) -> Deferred[int | None]:
        """Keep no reserve: the directory may be in memory, and goes soon."""
        return succeed(None)


class _Server(RaftServer):
    """A server that reports what it is, and which messages reach it."""

    def __init__(self, bench: Instrumentation, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, **options)
        self._bench = bench
        self._ticks = 0
        bench.watch(self)

    def stopService(self) -> Deferred[None]:
        self._bench.disk.release()
        return super().stopService()

    def _tick(self) -> None:
        # In slow motion the algorithm sees only some of the ticks. Leases are counted
        # in seconds, so they only end earlier than they had to.
        self._ticks += 1
        if self._ticks % self._bench.wires.times == 0:
            super()._tick()
        if self._ticks % _TICKS == 0:
            self._bench.reports.renew()
            self._bench.report_state()

    def handle(self, request: Request) -> Deferred[Response]:
        bench, me = self._bench, self.server_id
        sender = (
            request.candidate_id
            if isinstance(request, RequestVote)
            else request.leader_id
        )
        if bench.wires[sender] is Wire.CUT:
            # It was sent before the wire was cut, or before the sender knew of it.
            error = Stopped(f"the wire to {sender} is cut")
            return bench.wires.lose(sender, ANSWER_SECONDS, error)
        shown = request_in_words(request)
        bench.message("arrived", sender, me, request.term, shown)
        why = {}
        if isinstance(request, RequestVote):
            why["why"] = self.consensus.why_no_vote(request)

        def answer(response: Response) -> Response:
            words = answer_in_words(request, response)
            bench.message("sent", me, sender, response.term, words, **why)
            return response

        bench.poll_soon()
        return super().handle(request).addCallback(answer)
