"""What a joining node may meet instead of a member."""

from typing import TYPE_CHECKING

from attrs import define, field
from twisted.internet.defer import Deferred
from twisted.web.iweb import IAgent
from twisted.web.resource import Resource
from twisted.web.server import NOT_DONE_YET
from zope.interface import implementer

if TYPE_CHECKING:
    from twisted.web.server import Request


class Fixed(Resource):
    """A web server other than hraftd, which gives every request the same response."""

    isLeaf = True

    def __init__(self, code: int, body: bytes | None) -> None:
        super().__init__()
        self._code, self._body = code, body

    def render(self, request: Request) -> bytes | int:
        request.setResponseCode(self._code)
        return NOT_DONE_YET if self._body is None else self._body


@implementer(IAgent)
@define
class SilentAgent:
    """An agent that never gets a response, and counts the requests in flight."""

    under_way: int = 0
    asked: list[bytes] = field(factory=list)

    def request(self, method: bytes, uri: bytes, *_: object, **__: object) -> Deferred:
        def cancelled(_: object) -> None:
            self.under_way -= 1

        self.asked.append(uri)
        self.under_way += 1
        return Deferred(cancelled)
