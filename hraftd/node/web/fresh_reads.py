"""Waits until a read can be served, and tells the client if it had to fall back."""

from __future__ import annotations

from typing import TYPE_CHECKING

from hraftd.node.gateway.pending import Pending
from hraftd.server.requests.refusals import Refusal

if TYPE_CHECKING:
    from hraftd.node.gateway.reads import Freshness
    from hraftd.node.web.responses import Reply


def wait_until_fresh(reply: Reply, freshness: Freshness) -> Pending[None]:
    """
    Wait for a state that is not known to be fresh enough, or resolve with a refusal.

    If a read without a level falls back to this node's own copy, the response gets the
    header ``Hraftd-Fallback: local``.
    """
    fall_back = freshness.fall_back
    if fall_back is None:
        return freshness.wait()

    async def wait() -> None:
        try:
            await freshness.wait()
        except Refusal as refusal:
            await fall_back(refusal)
            reply.setHeader(b"Hraftd-Fallback", b"local")

    return Pending.run(wait())
