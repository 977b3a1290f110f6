"""
The cluster state and fault injection behind the ``hraftd dev`` web page.

The nodes report their own activity. This module adds events for changes to processes,
disks and the simulated connections ("wires") between nodes.
"""

from __future__ import annotations

import sys
import time
from typing import TYPE_CHECKING, Any

from attrs import define, field

from hraftd.cli.dev_options import SLOWEST
from hraftd.lab.event_merger import EventMerger

if TYPE_CHECKING:
    from hraftd.lab.children import Nodes
    from hraftd.lab.event_merger import Moment
    from hraftd.lab.plan import NodePlan

#: Milliseconds without a state report after which a node counts as paused, even if it
#: was paused from outside. A node reports ten times a second.
_SILENCE = 2_000.0

_WIRES = ("whole", "slow", "cut")
_DISKS = ("healthy", "slow", "hung")

#: The placeholder state of a node that has not reported yet.
_NOTHING: dict[str, Any] = {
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


@define(eq=False)
class Laboratory:
    """
    A development cluster's state, and the operations that its web page offers.

    Methods raise :exc:`LabError` if an operation is invalid or fails.
    """

    nodes: Nodes
    #: Slow motion: how many times slower than usual everything is.
    times: int
    #: The cluster's recent events.
    moments: EventMerger = field(factory=EventMerger)
    #: The state of each wire that was ever changed, stored for both directions.
    _wires: dict[tuple[str, str], str] = field(factory=dict)
    #: The state of each disk that was ever changed. It outlasts the node's process.
    _disks: dict[str, str] = field(factory=dict)
    #: The state of each process that was last sent to the page.
    _announced: dict[str, str] = field(factory=dict)
    #: Each node's latest state report.
    _latest: dict[str, dict[str, Any]] = field(factory=dict)

    def poll(self) -> list[Moment]:
        """Return the events since the last call. Call this frequently."""
        while self.nodes.reports:
            self.moments.add(self.nodes.reports.popleft())
        for place in self.nodes.places:
            state = self._state_of(place.id)
            before = self._announced.get(place.id)
            # A node that has not started for the first time yet needs no event.
            if state != before and (state, before) != ("down", None):
                self._announced[place.id] = state
                self._add("process", node=place.id, state=state, before=before)
        return self.moments.take(now())

    def _add(self, kind: str, **content: object) -> None:
        self.moments.add({"kind": kind, "at": now(), **content})

    def _state_of(self, name: str) -> str:
        child = self.nodes.children[name]
        if child.state is None or not child.is_running:
            return "down"
        is_silent = now() - child.state["at"] > _SILENCE
        return "still" if child.is_paused or is_silent else "up"

    def _disk_of(self, name: str) -> str:
        return self._disks.get(name, "healthy")

    def _report(self, name: str) -> dict[str, Any]:
        """Return a node's latest state report, even if it has restarted since."""
        state = self.nodes.children[name].state
        if state is not None:
            self._latest[name] = state
        return self._latest.get(name, _NOTHING)

    def status(self) -> Moment:
        """Return the state of the cluster, in the format that the web page expects."""
        at = now()
        return {
            "kind": "status",
            "at": at,
            "times": self.times,
            "pauses": sys.platform != "win32",
            "members": [self._member(place, at) for place in self.nodes.places],
        }

    def _member(self, place: NodePlan, at: float) -> dict[str, Any]:
        report = self._report(place.id)
        timer = report.get("timer")
        return {
            **report,
            "id": place.id,
            "http": place.http,
            "scheme": self.nodes.scheme,
            "state": self._announced.get(place.id, "down"),
            "disk": self._disk_of(place.id),
            "votes": place.id in report["voters"],
            "timer": timer and max(0, timer - (at - report["at"])),
        }

    # Operations.

    def change_speed(self, times: object) -> None:
        """Set the slow-motion factor of all nodes."""
        if type(times) is not int or not 1 <= times <= SLOWEST:
            raise LabError(f"the slow-motion factor must be between 1 and {SLOWEST}")
        self.times = times
        for place in self.nodes.places:
            self._order(place.id, times=times)

    def place(self, name: object) -> NodePlan:
        """Return a node by its name."""
        for place in self.nodes.places:
            if place.id == name:
                return place
        raise LabError(f"unknown node {name!r}")

    def any_node(self) -> NodePlan:
        """
        Return the leader, or any running node if there is no leader.

        If several nodes claim to be the leader, return the one with the highest term.
        """
        up = [one for one in self.nodes.places if self._state_of(one.id) == "up"]
        if not up:
            raise LabError("no node is running")
        reports = {one: self._report(one.id) for one in up}
        is_leader = {one: report["role"] == "leader" for one, report in reports.items()}
        return max(up, key=lambda one: (is_leader[one], reports[one]["term"]))

    def change_process(self, node: object, state: object) -> None:
        """Kill (``down``), pause (``still``), or start or resume (``up``) a node."""
        place = self.place(node)
        child = self.nodes.children[place.id]
        try:
            match state:
                case "down":
                    self.nodes.kill(place.id)
                case "still" if child.is_running:
                    child.pause()
                case "still":
                    raise LabError(f"{place.id} is not running")
                case "up" if child.is_running:
                    child.resume()
                case "up":
                    self.nodes.start(place)
                    self._order(place.id, disk=self._disk_of(place.id))
                    self._order(place.id, times=self.times)
                    for (one, other), wire in self._wires.items():
                        if one == place.id:
                            self._order(one, other=other, state=wire)
                case _:
                    raise LabError(
                        'invalid process state; expected "up" (running), "still" '
                        '(paused) or "down" (killed)'
                    )
        except (NotImplementedError, OSError) as error:
            raise LabError(f"{place.id}: {error}") from error

    def change_wires(self, node: object, others: object, state: object) -> None:
        """Cut, slow down or restore a node's simulated connections to other nodes."""
        place = self.place(node)
        if state not in _WIRES:
            raise LabError(
                'invalid connection state; expected "whole" (healthy), "slow" or "cut"'
            )
        if not isinstance(others, list):
            raise LabError('"others" must be a list of node ids')
        ends = [self.place(other).id for other in others]
        if place.id in ends:
            raise LabError(f"cannot change a connection from {place.id} to itself")
        changed = [
            other
            for other in ends
            if self._wires.get((place.id, other), "whole") != state
        ]
        for other in changed:
            for one, end in ((place.id, other), (other, place.id)):
                self._wires[one, end] = str(state)
                self._order(one, other=end, state=state)
        if changed:
            self._add("wires", node=place.id, others=changed, state=state)

    def change_disk(self, node: object, state: object) -> None:
        """Make a node's disk ``slow``, ``hung`` or ``healthy``."""
        place = self.place(node)
        if state not in _DISKS:
            raise LabError('the disk state must be "healthy", "slow" or "hung"')
        if state != self._disk_of(place.id):
            self._order(place.id, disk=state)
            self._disks[place.id] = str(state)
            self._add("disk", node=place.id, state=state)

    def _order(self, name: str, **wanted: object) -> None:
        try:
            self.nodes.children[name].order(**wanted)
        except BlockingIOError:
            raise LabError(
                f"{name} is paused; resume it before making more changes"
            ) from None
