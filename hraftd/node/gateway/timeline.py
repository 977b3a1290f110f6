"""
A history of cluster events, as seen by one node.

A :class:`Timeline` keeps recent events, so that a status page opened after an election
can still show that election. The timeline is updated whenever the server's role, term
or leader changes. It is also polled twice a second, because no event signals that a
member has gone silent.
"""

from __future__ import annotations

from bisect import insort
from operator import attrgetter
from typing import TYPE_CHECKING

from attrs import evolve, field, frozen

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from twisted.internet.interfaces import IReactorTime

    from hraftd.server.monitoring.status import MemberStatus, Status
    from hraftd.server.raft_server import RaftServer

#: How many events are kept.
KEPT = 1000

#: A member that has been silent for this many seconds counts as lost. A leader hears
#: from each member ten times a second.
SILENT_SECONDS = 1.0


@frozen
class RoleChange:
    """A node has a new role, or the same role in a new term."""

    #: The time, as returned by :meth:`Timeline.now`.
    at: float
    node: str
    role: str
    term: int
    #: The previous role: ``unknown`` if the node was lost, ``None`` if it is new.
    before: str | None
    kind: str = field(default="role", init=False)


@frozen
class ReachabilityChange:
    """A node has started or stopped responding."""

    at: float
    node: str
    #: ``up`` or ``lost``.
    state: str
    #: The previous state; ``None`` if it was unknown.
    before: str | None
    kind: str = field(default="process", init=False)


type Moment = RoleChange | ReachabilityChange


@frozen
class _Seen:
    """What was known about a member at the last poll."""

    #: ``None`` until this node has tried for a while to reach it.
    state: str | None = None
    role: str | None = None
    term: int | None = None


class Timeline:
    """
    Recent cluster events, in chronological order.

    :ivar moments: the events, at most :data:`KEPT` of them.
    :ivar silences: seconds since each member last responded to the leader, if the
        leader has reported that to this node.
    :ivar listeners: functions to call with each new event. An event's timestamp may be
        slightly earlier than the previous event's, because it takes a while to detect
        that a node has stopped responding.
    """

    def __init__(self, server: RaftServer, clock: IReactorTime) -> None:
        self._server = server
        self._clock = clock
        self._seen: dict[str, _Seen] = {}
        #: Links take a moment to open, so no member counts as lost before this time.
        self._lost_from = self.now() + 1000 * SILENT_SECONDS
        self.moments: list[Moment] = []
        self.silences: Mapping[str, float] = {}
        self.listeners: list[Callable[[Moment], object]] = []
        server.on_change(self.poll)

    def now(self) -> float:
        """Return the time in milliseconds, from a monotonic clock."""
        return round(self._clock.seconds() * 1000, 1)

    def state_of(self, node: str) -> str | None:
        """Return whether a member is ``up`` or ``lost``; ``None`` if unknown."""
        return self._seen.get(node, _Seen()).state

    def poll(self) -> None:
        """Record any changes in the members' roles and reachability."""
        if not self._server.health.is_member:
            # A removed server receives no updates about the other members.
            return
        status = self._server.status()
        now = self.now()
        for member in status.members:
            node = member.server.id
            seen = self._seen.get(node, _Seen())
            is_me = node == status.server_id
            silent = self.silences.get(node) or _silence(member, status)
            is_up = is_me or (bool(member.linked) and silent < SILENT_SECONDS)
            state = "up" if is_up else "lost"
            if state != seen.state and (is_up or now >= self._lost_from):
                at = now if is_up else now - silent * 1000
                self._add(ReachabilityChange(at, node, state, seen.state))
                role = "unknown" if state == "lost" and seen.role else seen.role
                seen = evolve(seen, state=state, role=role)
            role = status.role if is_me else member.role
            if is_up and (seen.role, seen.term) != (role, status.term):
                self._add(RoleChange(now, node, role, status.term, seen.role))
                seen = evolve(seen, role=role, term=status.term)
            self._seen[node] = seen
        for former in self._seen.keys() - {it.server.id for it in status.members}:
            del self._seen[former]

    def _add(self, moment: Moment) -> None:
        insort(self.moments, moment, key=attrgetter("at"))
        del self.moments[:-KEPT]
        for listener in self.listeners:
            listener(moment)


def _silence(member: MemberStatus, status: Status) -> float:
    """Return the seconds since a member last responded, as known to this node."""
    is_leader = status.leader is not None and member.server.id == status.leader.id
    return (status.last_contact if is_leader else member.last_contact) or 0.0
