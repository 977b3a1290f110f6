"""What all of etcd's services need from their node."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Any

import msgspec

from hraftd.node.etcd_api import wire
from hraftd.node.etcd_api.execution import EtcdRequests
from hraftd.node.etcd_api.old_data.minimum_revision import raise_revision
from hraftd.node.etcd_api.rights import allows
from hraftd.node.etcd_api.waiters import Waiters
from hraftd.node.gateway.etcd.roster import numeric_id
from hraftd.node.kv.etcd.errors import revision_compacted
from hraftd.node.kv.etcd.layout import COMPACTED, compacted_revision, span_of
from hraftd.node.kv.etcd.resuming import SharedWalks
from hraftd.node.kv.etcd.revisions import FIRST
from hraftd.server.requests.error_codes import ErrorCode
from hraftd.server.requests.refusals import unavailable

if TYPE_CHECKING:
    from twisted.internet.defer import Deferred

    from hraftd.node.etcd_api.wire import Answer
    from hraftd.node.kv.etcd.layout import Response
    from hraftd.node.kv.etcd.requests import WriteRequest
    from hraftd.node.web.any_request import AnyRequest
    from hraftd.node.web.context import SiteContext
    from hraftd.security.users import User


class Backend:
    """One node's state, limits and path to the log, as etcd's services use them."""

    def __init__(self, context: SiteContext) -> None:
        self._context = context
        self._server = context.server
        self.limits = context.gateway.limits
        self.store = context.gateway.store
        self.roster = context.gateway.roster
        self.watchers = context.watchers
        self.waiters = Waiters()
        self.walks = SharedWalks(self.store)
        self.access = context.access
        self.requests = EtcdRequests(context.gateway, context.clock)
        self.until_fresh = self.requests.until_fresh
        self._raising: Deferred[Any] | None = None

    @property
    def revision(self) -> int:
        """The revision of the last change to a key that this node has applied."""
        return self.store.history.etcd_revision(self._context.gateway.applied_index)

    @property
    def compacted(self) -> int:
        """The revision of the latest compaction that this node has applied."""
        return compacted_revision(self.store.stored(COMPACTED))

    @property
    def oldest_revision(self) -> int:
        """The revision before which this node cannot read all keys; 0 for none."""
        # This comes first, because it updates the history after a snapshot.
        latest = self.revision
        changes = self.store.history.revisions.complete_after
        forgotten = min(max(changes, self.store.undo.etcd_complete_after), latest)
        return max(self.compacted, forgotten if forgotten > FIRST else 0)

    @property
    def has_users(self) -> bool:
        """Whether this node identifies users, even if it does not require them."""
        return self._context.requires_users or self._context.file_users is not None

    def check_again(self, request: AnyRequest) -> None:
        """Identify a request's user again after a wait, or raise ``Refusal``."""
        if (permissions := self.access.permissions) is not None:
            permissions.check(request)

    def readable_since(self, user: User | None, key: bytes, range_end: bytes) -> int:
        """
        Return the index since which a user has had the right to read a range.

        :raises Refusal: a 503, if this node has to catch up to find out.
        """
        if (rights := self.access.rights_history) is None:
            return 0
        covers = partial(allows, key=key, range_end=range_end, is_write=False)
        if (since := rights.since(user, covers)) is None:
            message = "this node has not caught up since it read its users; try again"
            raise unavailable(ErrorCode.STALE, message)
        return since

    def check_revision(
        self, user: User | None, key: bytes, range_end: bytes, revision: int
    ) -> None:
        """Count a revision as compacted if it has values that a user must not see."""
        if revision > 0 and (since := self.readable_since(user, key, range_end)):
            self.watchers.complete_after()
            prefix = span_of(key, range_end).prefix
            if not self.store.history.is_unchanged(prefix, revision, since):
                raise revision_compacted()

    def raise_revision(self) -> None:
        """Make the revision rise soon, without changing a key."""
        if self._raising is None or self._raising.called:
            self._raising = raise_revision(self._context.gateway)

    def header(self, revision: int) -> wire.Header:
        """Return the header that every response has."""
        server = self._server
        term = server.consensus.current_term
        return numeric_id(server.cluster_id or ""), self.roster.own_id, revision, term

    def respond(self, response: Response) -> Answer:
        """Respond with the given fields, at this node's revision."""
        text = msgspec.json.encode(response).decode()
        return text, self.revision

    async def write(self, request: AnyRequest, fields: WriteRequest) -> Answer:
        """Execute a write on behalf of a request's user."""
        outcome = await self.requests.write(fields, request.as_user)
        return wire.answer_of(request, outcome)
