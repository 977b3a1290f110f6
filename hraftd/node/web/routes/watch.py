"""
The route ``GET /watch``, which streams key changes as they happen.

This module parses the request, and either rejects it or starts the response.
:mod:`hraftd.node.web.watching.watcher` sends the changes.

Every node serves watchers from its own history of changes, so watchers add no load to
the leader.
"""

from __future__ import annotations

from operator import methodcaller
from typing import TYPE_CHECKING

from twisted.internet.defer import Deferred

from hraftd.common.parsing import ReadLevel
from hraftd.node.gateway import availability
from hraftd.node.gateway.availability import Need
from hraftd.node.gateway.reads import Consistency
from hraftd.node.web.app import new_app
from hraftd.node.web.parsing.target import parse_index, query, size_of
from hraftd.node.web.responses import begin_events
from hraftd.node.web.watching.heartbeats import HeartbeatWatcher
from hraftd.node.web.watching.stream import Stream
from hraftd.node.web.watching.watcher import MISSED, Watcher
from hraftd.server.requests.error_codes import ErrorCode
from hraftd.server.requests.refusals import Refusal, invalid

if TYPE_CHECKING:
    from hraftd.node.gateway.gateway import Gateway
    from hraftd.node.web.access.control import AccessControl
    from hraftd.node.web.connections.request import Request
    from hraftd.node.web.watching.heartbeats import Heartbeats
    from hraftd.server.raft_server import RaftServer

#: Identifies the cluster in each response. A client sends it back when it resumes,
#: because the same index may exist in another cluster.
_CLUSTER = b"Hraftd-Cluster"

#: Asks for heartbeats, and promises them in the response. It is not a query parameter,
#: because older nodes reject the parameters that they do not know.
_HEARTBEAT = b"Hraftd-Heartbeat"

#: The error for an index that belongs to another cluster or was never issued.
_UNKNOWN_INDEX = "that index is unknown to this cluster; list the keys again"

_BEFORE_RIGHT = "the user got the right to these keys later; list the keys again"


class WatchAPI:
    """The route ``/watch``."""

    app = new_app()

    def __init__(
        self,
        gateway: Gateway,
        server: RaftServer,
        heartbeats: Heartbeats,
        access: AccessControl,
    ) -> None:
        """
        Set up the route, which serves watches from this node's change history.

        :param heartbeats: schedules the heartbeats of this node's watchers.
        """
        self._limits = gateway.limits
        self._until_fresh = gateway.until_fresh
        self._server = server
        self._rights_history = access.rights_history
        self._heartbeats = heartbeats
        self.watchers = heartbeats.watchers

    @app.route("/watch", methods=["GET"])
    def watch(self, request: Request) -> Deferred[Stream | bytes] | Stream | bytes:
        """Stream an event for each change, until either side disconnects."""
        parameters = query(request, ("after", "prefix"))
        prefix = parameters.get("prefix", "")
        if size_of(prefix, "the prefix") > self._limits.max_key_bytes:
            most = self._limits.max_key_bytes
            raise invalid(f"the prefix is longer than {most} bytes")
        after = _last_event_id(request)
        if "after" in parameters:
            from_query = parse_index("after", parameters["after"])
            after = from_query if after is None else after
        self.watchers.check_capacity()
        if request.getHeader(_CLUSTER) not in (None, self._cluster):
            raise self._gone(ErrorCode.UNKNOWN_INDEX, _UNKNOWN_INDEX)
        rights = self._rights_history
        covers = methodcaller("may_read_all", prefix)
        since = 0
        if rights is not None:
            if (index := rights.since(request.as_user, covers)) is None:
                known = rights.until_known(request.as_user, covers)
                return Deferred.fromCoroutine(known).addCallback(
                    lambda _: self.watch(request)
                )
            since = index
            request.may_continue = rights.without_break(covers)
        if after is None:
            # Otherwise old changes that this node has yet to apply would look new.
            availability.require(self._server, Need.LOCAL_READ)
            self.watchers.check_not_cut_off()
            after = self.watchers.applied
        elif after > self.watchers.applied:
            # This node is behind, or the index belongs to another cluster.
            fresh = self._until_fresh(Consistency(ReadLevel.LINEARIZABLE))
            return fresh.addCallback(
                lambda _: self._begin(request, prefix, after, since)
            )
        return self._begin(request, prefix, after, since)

    def _begin(
        self, request: Request, prefix: str, after: int, since: int
    ) -> Stream | bytes:
        """:param since: the index since which the user may read the prefix."""
        start = max(after, self.watchers.complete_after())
        if not self.watchers.history.is_unchanged(prefix, start, since):
            raise Refusal(ErrorCode.COMPACTED, _BEFORE_RIGHT, first=since + 1)
        if after < start:
            raise self._gone(ErrorCode.COMPACTED, MISSED)
        if erased := self.watchers.erased_after(prefix, after):
            raise Refusal(ErrorCode.COMPACTED, MISSED, first=erased + 1)
        if after > self.watchers.applied:
            raise self._gone(ErrorCode.UNKNOWN_INDEX, _UNKNOWN_INDEX)
        begin_events(request)
        request.responseHeaders.setRawHeaders(_CLUSTER, [self._cluster])
        if request.method == b"HEAD":
            return b""
        if request.getHeader(_HEARTBEAT) == b"true":
            request.responseHeaders.setRawHeaders(_HEARTBEAT, [b"true"])
            return Stream(HeartbeatWatcher(self._heartbeats, request, prefix, after))
        return Stream(Watcher(self.watchers, request, prefix, after, (prefix,)))

    @property
    def _cluster(self) -> bytes:
        return (self._server.cluster_id or "").encode()

    def _gone(self, code: ErrorCode, reason: str) -> Refusal:
        return Refusal(code, reason, first=self.watchers.complete_after() + 1)


def _last_event_id(request: Request) -> int | None:
    """
    Return the index in the ``Last-Event-ID`` header; ``None`` if it is absent.

    A client that reconnects sends this header to resume after that index.
    """
    found = request.requestHeaders.getRawHeaders(b"Last-Event-ID", [])
    if not found:
        return None
    if len(found) > 1:
        raise invalid("duplicate Last-Event-ID header")
    return parse_index("Last-Event-ID", found[0].decode("utf-8", "replace"))
