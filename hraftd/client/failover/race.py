"""Finds a healthy node by asking all at once, when there is no time to ask in turn."""

from __future__ import annotations

from typing import TYPE_CHECKING

from twisted.internet.defer import Deferred

from hraftd.client.errors import Refused, Unavailable
from hraftd.client.failover.retry import Call
from hraftd.client.messages.request import Request, RequestKind
from hraftd.client.messages.validation import query
from hraftd.client.transport.waiters import sleep

if TYPE_CHECKING:
    from twisted.python.failure import Failure

    from hraftd.client.failover.retry import Session

#: Seconds for which only the preferred node is asked, and between attempts at a node.
_PAUSE = 0.2

#: Seconds for which slower nodes may overrule a refusal by another than the preferred
#: one, which may have outdated users.
_REFUSAL_DELAY = 1.0


async def find_healthy_node(session: Session, prefix: str) -> None:
    """
    Wait until a node serves a linearizable read; the client then tries that one first.

    :param prefix: a prefix of keys that the client may read.
    :raises Refused: if a node refuses the read, and no other serves it in time.
    """
    parameters = query(prefix=prefix or None, limit="1", level="linearizable")
    request = Request(RequestKind.READ, "GET", "/key", parameters)
    found: Deferred[None] = Deferred()

    async def ask(address: str, delay: float) -> None:
        while True:
            await sleep(session.reactor, delay)
            try:
                return await session.send(Call(request, lambda _: None, None, address))
            except Refused:
                if address != first:
                    await sleep(session.reactor, _REFUSAL_DELAY)
                raise
            except Unavailable:
                delay = _PAUSE

    def ended(result: Failure | None) -> None:
        # The other nodes' requests are cancelled.
        if not found.called:
            found.callback(result)

    first, *others = session.endpoints.route(by_leader=True)
    asking = [Deferred.fromCoroutine(ask(first, 0))]
    asking += [Deferred.fromCoroutine(ask(address, _PAUSE)) for address in others]
    for each in asking:
        each.addBoth(ended)
    try:
        await found
    finally:
        for each in asking:
            each.cancel()
