"""
Takes a watch out of Klein's hands.

While Klein waits for a route's result, it holds the request in a reference cycle. That
cycle would grow old with the watch, so that only a full collection could free it.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from twisted.web.resource import Resource
from twisted.web.server import NOT_DONE_YET

if TYPE_CHECKING:
    from twisted.web.http import Request

    from hraftd.node.web.watching.watcher import Watcher


class Stream(Resource):
    """The result of a route whose response is written by a watcher."""

    isLeaf = True

    def __init__(self, watcher: Watcher) -> None:
        self._over = watcher.over

    def render(self, request: Request) -> int:
        """End the response with the watch, and the watch with the connection."""
        over = self._over
        request.notifyFinish().addErrback(lambda _: over.cancel())
        over.addCallbacks(lambda _: request.finish(), lambda _: None)
        return NOT_DONE_YET
