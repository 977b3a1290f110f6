"""
Streams cluster events to the browser pages that are open on this node.

Each page makes a request for server-sent events (``GET /events``). It first receives
the past events kept by :class:`~hraftd.node.gateway.timeline.Timeline`, then each new
event as it happens, and the state of the cluster once a second. The state is built once
for all pages, and only while at least one is open.

All times come from the node's monotonic clock, and each state report includes that
clock's current value. The page can therefore work out how long ago each event happened
and show it in the viewer's local time, even if the node's wall clock is wrong.
"""

from __future__ import annotations

import json
import shlex
from typing import TYPE_CHECKING

from attrs import asdict

from hraftd.node.kv.etcd.layout import KEYS
from hraftd.node.web.responses import in_milliseconds
from hraftd.node.web.watching.leader_report import LeaderReport
from hraftd.node.web.watching.page_rights import rights_event
from hraftd.node.web.watching.watcher import Watcher

if TYPE_CHECKING:
    from collections.abc import Mapping

    from twisted.internet.interfaces import IDelayedCall

    from hraftd.node.gateway.timeline import Moment
    from hraftd.node.web.connections.request import Request
    from hraftd.node.web.context import SiteContext
    from hraftd.node.web.watching.watchers import Watchers
    from hraftd.server.monitoring.status import MemberStatus, Status

#: Seconds between two reports of the cluster's state.
_EVERY_SECONDS = 1.0

_encode = json.JSONEncoder(ensure_ascii=False, separators=(",", ":")).encode


def _event(content: Mapping[str, object]) -> bytes:
    # The data has to be one line, and JSON escapes line breaks.
    return f"data: {_encode(content)}\n\n".encode()


def _announce_rights(request: Request, secure_directory: str | None) -> bytes:
    """
    Return the event that tells a page which keys its user may read and write.

    The stream ends when those rights change, so that the page reconnects and gets the
    new ones.
    """
    if request.as_user is None:
        return b""
    rights = rights_event(request.as_user, secure_directory)
    request.may_continue = lambda user: rights_event(user, secure_directory) == rights
    return _event(rights)


class EventStream(Watcher):
    """The event stream of one open status page. It counts as a watcher."""

    __slots__ = ()

    watches_keys = False

    def __init__(self, watchers: Watchers, request: Request) -> None:
        Watcher.__init__(self, watchers, request, "", watchers.applied)

    def send(self, event: bytes, *, can_be_left_out: bool = False) -> None:
        """Send an event, but drop an optional one if the client is not keeping up."""
        if not (can_be_left_out and self._is_paused):
            self.request.write(event)

    def send_next(self) -> bool:
        """Do nothing: the status update sent every second keeps the stream alive."""
        return False


class ClusterEvents:
    """
    Streams cluster events to every browser showing this node's status page.

    :ivar watchers: all watchers on this node, including these event streams.
    """

    def __init__(self, context: SiteContext) -> None:
        """Start with no event streams."""
        self._context = context
        self._gateway = context.gateway
        self._server = context.server
        self._clock = context.clock
        self.watchers = context.watchers
        self._timeline = context.timeline
        self._timeline.listeners.append(self._send_moment)
        self._leader = LeaderReport(context.members)
        self._asks_peer_port = context.options.urls is not None
        self._status_warnings = context.status_warnings
        self._application = context.gateway.application.name
        #: Whether to query the leader. If pages are served over TLS but this node has
        #: no TLS settings for contacting other nodes, they would reject the request.
        self._reaches_leader = True
        self._has_access = context.file_users is not None or self._asks_peer_port
        #: The value of ``--secure`` that a further node on this machine would need.
        self._secure_directory: str | None = None
        if context.file_users is not None:
            directory = context.file_users.security.directory
            self._secure_directory = shlex.quote(str(directory.absolute()))
        self._streams: dict[EventStream, None] = {}
        self._timer: IDelayedCall | None = None
        self._rates: dict[str, float | None] = {}
        #: Totals at the last report: the time, the number of key changes, the number of
        #: batches saved, and the time spent saving them.
        self._measured: tuple[float, int, int, float] | None = None

    def open(self, request: Request) -> EventStream:
        """Start streaming events to a request whose response headers are set."""
        self._reaches_leader = self._has_access or not request.isSecure()
        if not self._streams:
            self._rates = {"writes": None, "latency": None}
            self._measured = None
            self._measure()
            self._poll()
            self._timer = self._clock.callLater(_EVERY_SECONDS, self._report)
        stream = EventStream(self.watchers, request)
        past = [_event(asdict(moment)) for moment in self._timeline.moments]
        rights = _announce_rights(request, self._secure_directory)
        stream.send(b"".join([rights, *past, _event(self._state())]))
        self._streams[stream] = None

        def ended[T](result: T) -> T:
            del self._streams[stream]
            if not self._streams and self._timer is not None:
                self._timer.cancel()
                self._timer = None
                self._leader.forget()
                self._timeline.silences = {}
            return result

        stream.over.addBoth(ended)
        return stream

    def _send_moment(self, moment: Moment) -> None:
        if self._streams:
            event = _event(asdict(moment))
            for stream in list(self._streams):
                stream.send(event)

    def _report(self) -> None:
        self._timer = self._clock.callLater(_EVERY_SECONDS, self._report)
        self._measure()
        self._poll()
        self._send_state()

    def _send_state(self) -> None:
        event = _event(self._state())
        for stream in list(self._streams):
            stream.send(event, can_be_left_out=True)

    def _poll(self) -> None:
        """Check which members are responding, and fetch the leader's view of them."""
        leader = self._server.status().leader
        if leader is None or self._server.leads:
            self._leader.clear_members()
        elif self._reaches_leader and (
            address := leader.raft if self._asks_peer_port else leader.http
        ):
            is_first = not self._leader.members
            asked = self._leader.refresh(leader.id, address)
            if is_first:
                # A page that has just opened should not wait for the next report.
                asked.addCallback(lambda _: self._send_state())
        self._timeline.silences = {
            member.id: member.last_contact_ms / 1000
            for member in self._leader.members.values()
            if member.last_contact_ms is not None
        }
        self._timeline.poll()

    def _measure(self) -> None:
        """Measure the write rate and disk latency over the last second."""
        sync = self._server.counts.sync
        now = (
            self._clock.seconds(),
            self._gateway.history.end,
            sum(sync.counts),
            sync.total,
        )
        before, self._measured = self._measured, now
        if before is None:
            return
        seconds, changes, saves, took = (
            new - old for new, old in zip(now, before, strict=True)
        )
        self._rates["writes"] = round(changes / seconds, 1)
        self._rates["latency"] = round(1000 * took / saves, 2) if saves else None

    def _state(self) -> dict[str, object]:
        status = self._server.status()
        has_leader_report = bool(self._leader.members)
        ours = status.cluster_id
        problems = [other.instead_of(ours) for other in status.other_clusters]
        others = [self._server.advise(problem) for problem in problems]
        is_secure = self._secure_directory is not None
        return {
            "kind": "status",
            "at": self._timeline.now(),
            "me": status.server_id,
            "cluster": status.cluster_id,
            "application": self._application,
            "leader": status.leader and status.leader.id,
            "term": status.term,
            "keys": len(self._gateway.store),
            "hasEtcdKeys": any(self._gateway.store.records(KEYS, "")),
            "isSecure": is_secure,
            "hasUsers": is_secure or self._context.requires_users,
            "index": status.last_applied,
            "isFresh": self._is_fresh(status),
            "tolerates": (
                status.failures_tolerated
                if self._server.leads or not has_leader_report
                else self._leader.tolerates
            ),
            "members": [self._member(status, member) for member in status.members],
            "rates": self._rates,
            "weaknesses": [*others, *self._status_warnings()],
            "slow": self._slow(status),
        }

    def _slow(self, status: Status) -> list[str]:
        """
        Describe each slow disk or network link.

        If both this node and the leader report the same one, use the leader's message.
        """
        own = {(one.problem.part, one.server_id): one.message for one in status.slow}
        reported = {(one.part, one.id): one.message for one in self._leader.slow}
        return list((own if self._server.leads else own | reported).values())

    def _is_fresh(self, status: Status) -> bool:
        """Return whether this node has applied everything known to be committed."""
        if self._server.leads:
            return self._server.is_established_leader
        return status.leader is not None and status.last_applied >= status.commit_index

    def _member(self, status: Status, member: MemberStatus) -> dict[str, object]:
        """Return a member's details, with ``None`` for any that are unknown."""
        server = member.server
        is_me = server.id == status.server_id
        reported = self._leader.members.get(server.id)
        last = status.last_log_index if is_me else member.match_index
        silent = in_milliseconds(status.last_contact if is_me else member.last_contact)
        if reported is not None and not is_me:
            last = reported.match_index
            silent = reported.last_contact_ms
        state = self._timeline.state_of(server.id) or "up"
        if not self._server.health.is_member:
            # A removed server receives no updates about the other members.
            state = "unknown"
            silent = None
        # "last" is 0 until a member has responded to its leader for the first time.
        return {
            "id": server.id,
            "http": server.http,
            "raft": server.raft,
            "votes": server.is_voter,
            "state": state,
            "role": status.role if is_me else member.role,
            "term": status.term,
            "last": last or None,
            "silent": silent,
        }
