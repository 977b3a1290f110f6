"""
The cluster state and fault injection behind the ``hraftd dev`` web page.

The nodes report their own activity. This module adds events for changes to processes,
disks and the simulated connections ("wires") between nodes.
"""

from __future__ import annotations

import json
import sys
import time
from typing import TYPE_CHECKING, Any

from attrs import define, field

from hraftd.cli.arguments.dev_options import SLOWEST
from hraftd.lab.event_merger import EventMerger
from hraftd.lab.states import DiskState, ProcessState, WireState

if TYPE_CHECKING:
    from hraftd.lab.children import Nodes
    from hraftd.lab.event_merger import Event
    from hraftd.lab.plan import NodePlan

#: Milliseconds without a state report after which a node counts as paused, even if it
#: was paused from outside. A node reports ten times a second.
_SILENCE_TIMEOUT = 2_000.0

#: The maximum size of the tour's progress, in characters of JSON.
_MAX_PROGRESS = 2_000

#: The placeholder state of a node that has not reported yet.
_UNKNOWN_STATE: dict[str, Any] = {
    "at": 0,
    "role": "unknown",
    "term": 0,
    "last": 0,
    "commit": 0,
    "tail": [],
    "texts": [],
    "voters": [],
}


class LabError(Exception):
    """The requested change is not possible. The message says why."""


def now() -> float:
    """Return the time in milliseconds, on the same clock as the nodes' reports."""
    return round(time.monotonic() * 1000, 2)


def clock_offset() -> float:
    """Return the milliseconds to add to :func:`now`, to get the time of day."""
    return 1000 * time.time() - now()


@define(eq=False)
class Laboratory:
    """
    A development cluster's state, and the operations that its web page offers.

    Methods raise :exc:`LabError` if an operation is invalid or fails.
    """

    nodes: Nodes
    #: Slow motion: how many times slower than usual everything is.
    slowdown: int
    _events: EventMerger = field(factory=EventMerger)
    #: How often the tour's progress has changed.
    _tour_revision: int = 0
    #: The state of each wire that was ever changed, stored for both directions.
    _wires: dict[tuple[str, str], WireState] = field(factory=dict)
    #: The state of each disk that was ever changed. It outlasts the node's process.
    _disks: dict[str, DiskState] = field(factory=dict)
    #: The state of each process that was last sent to the page.
    _announced: dict[str, ProcessState] = field(factory=dict)
    #: The nodes that count as paused only because their reports have stopped.
    _silent: set[str] = field(factory=set)
    #: The latest role and term of each node that runs in another terminal.
    _outside_roles: dict[str, dict[str, Any]] = field(factory=dict)
    #: Each node's latest state report.
    _latest: dict[str, dict[str, Any]] = field(factory=dict)

    def poll(self) -> list[Event]:
        """Return the events since the last call. Call this frequently."""
        while self.nodes.reports:
            self._events.add(self.nodes.reports.popleft())
        for plan in self.nodes.plans:
            self._report_outside_role(plan.id)
            state = self._process_state(plan.id)
            before = self._announced.get(plan.id)
            has_never_run = state is ProcessState.STOPPED and before is None
            if state != before and not has_never_run:
                self._announced[plan.id] = state
                change = {"state": state, "before": before}
                words = self._describe_silence(plan.id, state)
                self._add_event("process", node=plan.id, **change, **words)
        return self._events.pop_ready(now())

    def _describe_silence(self, name: str, state: ProcessState) -> dict[str, str]:
        """Return an event's text if the page has neither paused nor resumed a node."""
        was_silent = name in self._silent
        self._silent.discard(name)
        if state is ProcessState.PAUSED and not self.nodes.children[name].is_paused:
            self._silent.add(name)
            return {"text": f"{name} has stopped reporting"}
        is_back = was_silent and state is ProcessState.RUNNING
        return {"text": f"{name} reports again"} if is_back else {}

    def _report_outside_role(self, name: str) -> None:
        """Add the event that a node would send itself, if it were our child."""
        report = self.nodes.outside.get(name)
        before = self._outside_roles.pop(name, {})
        if report is not None:
            current = {"role": report["role"], "term": report["term"]}
            self._outside_roles[name] = current
            if current != before:
                self._add_event("role", node=name, **current, before=before.get("role"))

    def _add_event(self, kind: str, **content: object) -> None:
        self._events.add({"kind": kind, "at": now(), **content})

    def _process_state(self, name: str) -> ProcessState:
        if name in self.nodes.outside:
            return ProcessState.RUNNING
        child = self.nodes.children[name]
        if child.state is None or not child.is_running:
            return ProcessState.STOPPED
        is_silent = now() - child.state["at"] > _SILENCE_TIMEOUT
        if child.is_paused or is_silent:
            return ProcessState.PAUSED
        return ProcessState.RUNNING

    def _disk_state(self, name: str) -> DiskState:
        return self._disks.get(name, DiskState.HEALTHY)

    def _latest_report(self, name: str) -> dict[str, Any]:
        """Return a node's latest state report, even if it has restarted since."""
        state = self.nodes.children[name].state
        latest = self._latest.get(name, _UNKNOWN_STATE)
        if name in self.nodes.outside:
            latest = {**self.nodes.outside[name], "at": now()}
        elif state is not None and state["at"] >= latest["at"]:
            latest = state
        self._latest[name] = latest
        return latest

    def status(self) -> Event:
        """Return the state of the cluster, in the format that the web page expects."""
        at = now()
        return {
            "kind": "status",
            "at": at,
            "times": self.slowdown,
            "pauses": sys.platform != "win32",
            "members": [self._member_status(plan, at) for plan in self.nodes.plans],
        }

    def _member_status(self, plan: NodePlan, at: float) -> dict[str, Any]:
        """Return one node's part of the status at the time ``at``."""
        report = self._latest_report(plan.id)
        timer = report.get("timer")
        if timer:
            # The election timer has kept running since the report.
            timer = max(0, timer - (at - report["at"]))
        return {
            **report,
            "id": plan.id,
            "http": plan.http,
            "scheme": self.nodes.scheme,
            "state": self._announced.get(plan.id, ProcessState.STOPPED),
            "disk": self._disk_state(plan.id),
            "votes": plan.id in report["voters"],
            "timer": timer,
        }

    # Operations. The parameters of change_* are the fields of the page's requests.

    def change_speed(self, times: object) -> None:
        """Set the slow-motion factor of all nodes."""
        if type(times) is not int or not 1 <= times <= SLOWEST:
            raise LabError(f"the slow-motion factor must be between 1 and {SLOWEST}")
        self.slowdown = times
        for plan in self.nodes.plans:
            self._send_change(plan.id, slowdown=times)

    def change_tour(self, progress: object) -> None:
        """
        Record how far the tour has come; ``tour.js`` describes the fields.

        Several pages may report the same revision, and only the first one counts.
        """
        match progress:
            case {"revision": int(revision), "step": int(step)} if (
                step >= 0 and len(json.dumps(progress)) <= _MAX_PROGRESS
            ):
                if revision > self._tour_revision:
                    self._tour_revision = revision
                    self._add_event("tour", progress=progress)
            case _:
                raise LabError("invalid progress of the tour")

    def find_node(self, name: object) -> NodePlan:
        """Return a node by its name."""
        for plan in self.nodes.plans:
            if plan.id == name:
                return plan
        raise LabError(f"unknown node {name!r}")

    def best_node(self) -> NodePlan:
        """
        Return the leader, or any running node if there is no leader.

        If several nodes claim to be the leader, return the one with the highest term.
        """
        running = [
            plan
            for plan in self.nodes.plans
            if self._process_state(plan.id) is ProcessState.RUNNING
        ]
        if not running:
            raise LabError("no node is running")

        def rank(plan: NodePlan) -> tuple[bool, int]:
            report = self._latest_report(plan.id)
            return report["role"] == "leader", report["term"]

        return max(running, key=rank)

    def change_process(self, node: object, state: object) -> None:
        """Kill, pause, resume or restart a node, to put it in a ``ProcessState``."""
        plan = self.find_node(node)
        child = self.nodes.children[plan.id]
        self._check_control(plan.id)
        try:
            match state:
                case ProcessState.STOPPED:
                    self.nodes.kill(plan.id)
                case ProcessState.PAUSED if child.is_running:
                    child.pause()
                case ProcessState.PAUSED:
                    raise LabError(f"{plan.id} is not running")
                case ProcessState.RUNNING if child.is_running:
                    child.resume()
                case ProcessState.RUNNING:
                    self._restart(plan)
                case _:
                    raise LabError(
                        'invalid process state; expected "up", "paused" or "down"'
                    )
        except (NotImplementedError, OSError) as error:
            raise LabError(f"{plan.id}: {error}") from error

    def _restart(self, plan: NodePlan) -> None:
        """Start a node's process again, with the current faults and speed."""
        self.nodes.start(plan)
        self._send_change(plan.id, disk=self._disk_state(plan.id))
        self._send_change(plan.id, slowdown=self.slowdown)
        for (sender, receiver), state in self._wires.items():
            if sender == plan.id:
                self._send_change(sender, other=receiver, state=state)

    def change_wires(self, node: object, others: object, state: object) -> None:
        """Cut, slow down or restore a node's simulated connections to other nodes."""
        name = self.find_node(node).id
        if state not in list(WireState):
            raise LabError(
                'invalid connection state; expected "healthy", "slow" or "cut"'
            )
        if not isinstance(others, list):
            raise LabError('"others" must be a list of node ids')
        peers = [self.find_node(other).id for other in others]
        if name in peers:
            raise LabError(f"cannot change a connection from {name} to itself")
        changed = [
            peer
            for peer in peers
            if self._wires.get((name, peer), WireState.HEALTHY) != state
        ]
        if state != WireState.HEALTHY:
            self._check_control(name, *peers)
        for peer in changed:
            for sender, receiver in ((name, peer), (peer, name)):
                self._wires[sender, receiver] = WireState(str(state))
                self._send_change(sender, other=receiver, state=state)
        if changed:
            self._add_event("wires", node=name, others=changed, state=state)

    def change_disk(self, node: object, state: object) -> None:
        """Make a node's disk ``slow``, ``hung`` or ``healthy``."""
        plan = self.find_node(node)
        if state not in list(DiskState):
            raise LabError('the disk state must be "healthy", "slow" or "hung"')
        if state != DiskState.HEALTHY:
            self._check_control(plan.id)
        if state != self._disk_state(plan.id):
            self._send_change(plan.id, disk=state)
            self._disks[plan.id] = DiskState(str(state))
            self._add_event("disk", node=plan.id, state=state)

    def _check_control(self, *names: str) -> None:
        """Refuse to change the nodes that run in another terminal."""
        for name in names:
            if name in self.nodes.outside:
                raise LabError(
                    f"{name} runs in another terminal; to control it from this page, "
                    "stop it there and start it here"
                )

    def _send_change(self, name: str, **change: object) -> None:
        try:
            self.nodes.children[name].send_change(**change)
        except BlockingIOError:
            raise LabError(
                f"{name} is paused; resume it before making more changes"
            ) from None
