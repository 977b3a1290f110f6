"""
Finds the nodes of ``hraftd dev`` that the user has restarted in another terminal.

Such a node is an ordinary process, which sends no reports and simulates no faults. Its
``/status`` shows its role and how far its log goes, but not its entries or its timer.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from attrs import define, field
from twisted.internet.defer import Deferred

from hraftd.client.messages.request import Request, RequestKind
from hraftd.client.transport.connections import NotSent, ResponseLost

if TYPE_CHECKING:
    from hraftd.client.transport.connections import Connections
    from hraftd.lab.children import Nodes
    from hraftd.lab.plan import NodePlan

#: Seconds after which a node that has not responded no longer counts as running.
_TIMEOUT = 2.0

_STATUS = Request(RequestKind.LOCAL, "GET", "/status", {})


@define(eq=False)
class OutsideNodes:
    """Asks for the status of each node whose child process has exited."""

    _nodes: Nodes
    _connections: Connections
    _being_asked: set[str] = field(factory=set, init=False)

    def poll(self) -> None:
        """Update ``Nodes.outside``. Call this a few times a second."""
        for plan in self._nodes.plans:
            if self._nodes.children[plan.id].is_running:
                self._nodes.record_outside(plan.id, None)
            elif plan.id not in self._being_asked:
                self._being_asked.add(plan.id)
                Deferred.fromCoroutine(self._ask(plan))

    async def _ask(self, plan: NodePlan) -> None:
        try:
            reply = await self._connections.ask(plan.http, _STATUS, _TIMEOUT)
            report = _as_report(reply.content)
        except NotSent, ResponseLost, LookupError, TypeError:
            # Nothing listens there, or it is another program.
            report = {}
        self._being_asked.remove(plan.id)
        is_ours = report.get("node") == plan.id
        self._nodes.record_outside(plan.id, report if is_ours else None)


def _as_report(status: Any) -> dict[str, Any]:
    """Convert a node's status into the state report that a child would send."""
    members = status["members"]
    return {
        "node": status["me"]["id"],
        "role": status["role"],
        "term": status["term"],
        "leader": status["leader"] and status["leader"]["id"],
        "voters": [one["id"] for one in members if one["suffrage"] == "voter"],
        "last": status["last_log_index"],
        "commit": status["commit_index"],
        "tolerates": status["failures_tolerated"],
        "outside": True,
        # The page shows nothing for these.
        "vote": "",
        "timer": None,
        "tail": [],
        "texts": [],
        "next": {},
        "match": {},
    }
