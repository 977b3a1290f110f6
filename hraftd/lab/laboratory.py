"""
The laboratory: what its page shows of the cluster, and what one can do to it there.

Each node reports what it does; changes to processes, wires and disks are added here.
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

#: A node reports its state ten times a second. One that has not for so many
#: milliseconds stands still, whoever has paused it.
_SILENCE = 2_000.0

_WIRES = ("whole", "slow", "cut")
_DISKS = ("healthy", "slow", "hung")

#: What is known of a node that has reported nothing.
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
    """What was asked for cannot be done. The text is a sentence that says why."""


def now() -> float:
    """Return the time in milliseconds, by the clock that the nodes' reports have."""
    return round(time.monotonic() * 1000, 2)


@define(eq=False)
class Laboratory:
    """
    What one sees of a cluster, and can do to it.

    Methods that cannot do what they are asked raise :exc:`LabError`.
    """

    nodes: Nodes
    #: Slow motion: how many times slower than usual everything is.
    times: int
    #: What has happened.
    moments: EventMerger = field(factory=EventMerger)
    #: The state of each wire that was ever changed, by both orders of its ends.
    _wires: dict[tuple[str, str], str] = field(factory=dict)
    #: The state of each disk that was ever changed. It outlasts the node's process.
    _disks: dict[str, str] = field(factory=dict)
    #: What the page was last told of each process.
    _told: dict[str, str] = field(factory=dict)
    #: What each node has reported last of itself.
    _latest: dict[str, dict[str, Any]] = field(factory=dict)

    def poll(self) -> list[Moment]:
        """Return what has happened since the last look; to be called often."""
        while self.nodes.reports:
            self.moments.add(self.nodes.reports.popleft())
        for place in self.nodes.places:
            state = self._state_of(place.id)
            before = self._told.get(place.id)
            # That a node is still to start for the first time is no news.
            if state != before and (state, before) != ("down", None):
                self._told[place.id] = state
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
        """Return what a node has reported last; of a new process, of the one before."""
        state = self.nodes.children[name].state
        if state is not None:
            self._latest[name] = state
        return self._latest.get(name, _NOTHING)

    def status(self) -> Moment:
        """Return the state of the cluster, as the page wants it."""
        at = now()
        return {
            "kind": "status",
            "at": at,
            "times": self.times,
            "pauses": sys.platform != "win32",
            "members": [self._member(place, at) for place in self.nodes.places],
        }

    def _member(self, place: NodePlan, at: float) -> dict[str, Any]:
        told = self._report(place.id)
        timer = told.get("timer")
        return {
            **told,
            "id": place.id,
            "http": place.http,
            "scheme": self.nodes.scheme,
            "state": self._told.get(place.id, "down"),
            "disk": self._disk_of(place.id),
            "votes": place.id in told["voters"],
            "timer": timer and max(0, timer - (at - told["at"])),
        }

    # What one can do.

    def change_speed(self, times: object) -> None:
        """Have all nodes do everything so many times slower than usual."""
        if type(times) is not int or not 1 <= times <= SLOWEST:
            raise LabError(f"everything can be 1 to {SLOWEST} times slower")
        self.times = times
        for place in self.nodes.places:
            self._order(place.id, times=times)

    def place(self, name: object) -> NodePlan:
        """Return a node by its name."""
        for place in self.nodes.places:
            if place.id == name:
                return place
        raise LabError(f"no node is called {name!r}")

    def anybody(self) -> NodePlan:
        """Return the latest leader, or without one any node that runs."""
        up = [one for one in self.nodes.places if self._state_of(one.id) == "up"]
        if not up:
            raise LabError("no node runs")
        reports = {one: self._report(one.id) for one in up}
        is_leader = {one: told["role"] == "leader" for one, told in reports.items()}
        return max(up, key=lambda one: (is_leader[one], reports[one]["term"]))

    def change_process(self, node: object, state: object) -> None:
        """Kill a node (``down``), pause it (``still``), or have it run (``up``)."""
        place = self.place(node)
        child = self.nodes.children[place.id]
        try:
            match state:
                case "down":
                    self.nodes.kill(place.id)
                case "still" if child.is_running:
                    child.pause()
                case "still":
                    raise LabError(f"{place.id} does not run")
                case "up" if child.is_running:
                    child.go_on()
                case "up":
                    self.nodes.start(place)
                    self._order(place.id, disk=self._disk_of(place.id))
                    self._order(place.id, times=self.times)
                    for (one, other), wire in self._wires.items():
                        if one == place.id:
                            self._order(one, other=other, state=wire)
                case _:
                    raise LabError('a process is "up", "still" or "down"')
        except (NotImplementedError, OSError) as error:
            raise LabError(f"{place.id}: {error}") from error

    def change_wires(self, node: object, others: object, state: object) -> None:
        """Cut the wires between a node and others, slow them down or mend them."""
        place = self.place(node)
        if state not in _WIRES:
            raise LabError('a wire is "whole", "slow" or "cut"')
        if not isinstance(others, list):
            raise LabError('"others" is a list of nodes')
        ends = [self.place(other).id for other in others]
        if place.id in ends:
            raise LabError(f"there is no wire from {place.id} to itself")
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
            raise LabError('a disk is "healthy", "slow" or "hung"')
        if state != self._disk_of(place.id):
            self._order(place.id, disk=state)
            self._disks[place.id] = str(state)
            self._add("disk", node=place.id, state=state)

    def _order(self, name: str, **wanted: object) -> None:
        try:
            self.nodes.children[name].order(**wanted)
        except BlockingIOError:
            raise LabError(f"{name} has to go on before you change more") from None
