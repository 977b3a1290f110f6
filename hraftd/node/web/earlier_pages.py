"""
``GET /key?at=INDEX``: a page of the keys as they were at that index.

The first page of a partial listing is served here too, since it can take several steps.
"""

from __future__ import annotations

from functools import partial
from operator import methodcaller
from typing import TYPE_CHECKING

from twisted.internet.defer import succeed

from hraftd.common.parsing import ReadLevel
from hraftd.common.steps import run_in_steps
from hraftd.node.gateway.reads import Consistency
from hraftd.node.kv.listings import Listings
from hraftd.node.kv.scopes import Scope
from hraftd.node.kv.undo import Forgotten
from hraftd.node.web.access.partial_listings import ReadablePart, accepts_part
from hraftd.node.web.fresh_reads import wait_until_fresh
from hraftd.node.web.key_responses import keys_listed
from hraftd.server.requests.error_codes import ErrorCode
from hraftd.server.requests.refusals import Refusal

if TYPE_CHECKING:
    from twisted.internet.interfaces import IReactorTime

    from hraftd.node.gateway.gateway import Gateway
    from hraftd.node.gateway.reads import Freshness
    from hraftd.node.web.access.control import AccessControl
    from hraftd.node.web.connections.backpressure import Output
    from hraftd.node.web.connections.request import Request
    from hraftd.node.web.parsing.target import Page
    from hraftd.server.raft_server import RaftServer

_UNKNOWN_INDEX = "that index is unknown to this cluster; list the keys again"
_ERASED = "earlier values of these keys have been erased; list the keys again"
_FORGOTTEN = (
    "this node no longer knows the state at which the listing began, because its keys "
    "changed too long ago, or after a restart or a restore; list the keys again, "
    "without long pauses"
)
_BEFORE_RIGHT = "the user got the right to these keys after that index; list them again"


class EarlierPages:
    """Serves the pages that name their index."""

    def __init__(
        self,
        gateway: Gateway,
        server: RaftServer,
        clock: IReactorTime,
        access: AccessControl,
    ) -> None:
        self._gateway = gateway
        self._server = server
        self._clock = clock
        self._rights_history = access.rights_history
        self._listings = Listings(gateway.store, lambda: gateway.applied_index)

    async def respond(
        self, request: Request, freshness: Freshness, page: Page
    ) -> bytes:
        """Respond with a page once this node has reached its index, or refuse it."""
        gateway = self._gateway
        if not freshness.is_fresh():
            await wait_until_fresh(request, freshness).as_deferred()
        if page.at is not None and page.at > gateway.applied_index:
            # This node is behind, or the index belongs to another cluster.
            await gateway.until_fresh(Consistency(ReadLevel.LINEARIZABLE))

        output: Output = request.channel.output
        budget = request.channel.site.output_budget

        async def read(*, has_room: bool) -> bytes:
            cluster = self._server.cluster_id
            index = gateway.applied_index if page.at is None else page.at
            if index > gateway.applied_index or page.cluster not in (None, cluster):
                raise Refusal(ErrorCode.UNKNOWN_INDEX, _UNKNOWN_INDEX)
            self._check_right(request, page.prefix, index)
            after = page.after or ""
            skip = left_out = None
            if request.as_user is not None and accepts_part(request):
                part = ReadablePart(request.as_user.rights.own_api, page.prefix)
                if left_out := part.left_out():
                    skip = part.skip
            steps = self._listings.page(index, page.prefix, after, page.limit, skip)
            try:
                listing, ttls = await run_in_steps(steps, self._clock.callLater)
            except Forgotten:
                raise Refusal(ErrorCode.COMPACTED, _FORGOTTEN) from None
            if gateway.store.lasting.erased_after(Scope(page.prefix), index):
                raise Refusal(ErrorCode.COMPACTED, _ERASED)
            render = partial(
                keys_listed, request, index, listing, ttls, cluster, left_out
            )
            if has_room or not budget.is_full:
                return render()
            # Other pages have waited for the same steps, and have filled the budget.
            return await output.build(listing.size, lambda: succeed(render()))

        if not budget.is_full:
            return await read(has_room=False)
        size = gateway.tuning.listing_bytes
        return await output.build(size, partial(read, has_room=True))

    def _check_right(self, request: Request, prefix: str, index: int) -> None:
        """Refuse a state whose keys have changed before the user could read them."""
        rights = self._rights_history
        covers = methodcaller("may_read_all", prefix)
        if rights is not None and rights.hides(request.as_user, covers, prefix, index):
            raise Refusal(ErrorCode.COMPACTED, _BEFORE_RIGHT)
