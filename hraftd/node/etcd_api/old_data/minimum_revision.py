"""
Keeps the header's revision from falling at an upgrade (:mod:`.kv.etcd.revisions`).

A minimum revision is needed if an older release has used this node's data directory. To
notice that, a marker file holds the latest term in which the node needed no minimum.

The marker is not synced. If it is lost, the revision rises once without a change.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Any

from twisted.application.service import Service

from hraftd.common.markers import MarkerFile
from hraftd.node.gateway.forwarding import OnFollower
from hraftd.node.kv.commands import Delete
from hraftd.node.kv.etcd.layout import MINIMUM, MINIMUM_NEEDED
from hraftd.server.requests.refusals import Refusal

if TYPE_CHECKING:
    from pathlib import Path

    from twisted.internet.defer import Deferred
    from twisted.internet.interfaces import IReactorTime

    from hraftd.node.gateway.gateway import Gateway
    from hraftd.server.raft_server import RaftServer

#: How long after its announcement the minimum is set. By then all nodes have noticed,
#: so they switch to the new numbers at the same entry.
_SETTLE_SECONDS = 1.5


def raise_revision(gateway: Gateway) -> Deferred[Any]:
    """Raise the revision without changing a key. A refusal is ignored."""
    is_too_early = gateway.history.revisions.needs_minimum
    return _delete(gateway, MINIMUM_NEEDED if is_too_early else MINIMUM)


def _delete(gateway: Gateway, name: str) -> Deferred[Any]:
    written = gateway.write(Delete(name), OnFollower.FORWARD)
    return written.addErrback(lambda failure: failure.trap(Refusal))


class MinimumRevision(Service):
    """Notices the data of an older release, and sets the minimum."""

    def __init__(
        self,
        server: RaftServer,
        gateway: Gateway,
        clock: IReactorTime,
        data_dir: Path | None,
    ) -> None:
        """Examine what the node has recovered, before it may create a cluster."""
        self._server = server
        self._gateway = gateway
        self._clock = clock
        self._revisions = gateway.history.revisions
        self._marker = MarkerFile(data_dir, "revisions")
        self._marked_term = self._read_mark()
        #: When the minimum may be set; ``None`` unless it has been announced.
        self._due: float | None = None
        self._writing: Deferred[Any] | None = None
        status = server.status()
        if status.term > self._marked_term:
            self._revisions.require_minimum(
                gateway.history.client_index(status.last_log_index)
            )
        server.on_change(self._poll)

    def stopService(self) -> None:
        """Update the marker, or a quick restart would miss the latest minimum."""
        self._mark_term()
        Service.stopService(self)

    def _read_mark(self) -> int:
        with suppress(ValueError):
            return int(self._marker.read() or b"")
        return 0

    def _mark_term(self) -> None:
        term = (
            0 if self._revisions.needs_minimum else self._server.consensus.current_term
        )
        if term != self._marked_term:
            # On a full disk, a later attempt may succeed.
            with suppress(OSError):
                self._marker.write(b"%d\n" % term)
                self._marked_term = term

    def _poll(self) -> None:
        if not self.running:
            return
        now = self._clock.seconds()
        self._mark_term()
        if not (self._revisions.needs_minimum and self._server.health.has_caught_up):
            self._due = None
        elif self._revisions.announced <= self._revisions.minimum:
            self._write(MINIMUM_NEEDED)
        elif self._due is None:
            self._due = now + _SETTLE_SECONDS
        elif now >= self._due:
            self._write(MINIMUM)

    def _write(self, name: str) -> None:
        self._due = None
        if self._writing is None or self._writing.called:
            self._writing = _delete(self._gateway, name)
