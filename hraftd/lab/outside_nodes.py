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
from hraftd.node.status import NodeStatus, is_status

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
            document = reply.content
        except NotSent, ResponseLost:
            document = {}
        self._being_asked.remove(plan.id)
        status = NodeStatus.parse(document)
        # Another program may be listening at the address.
        is_ours = is_status(document) and status.me.id == plan.id
        self._nodes.record_outside(plan.id, _as_report(status) if is_ours else None)


def _as_report(status: NodeStatus) -> dict[str, Any]:
    """Convert a node's status into the state report that a child would send."""
    return {
        "node": status.me.id,
        "role": status.role,
        "term": status.term,
        "leader": status.leader and status.leader.id,
        "voters": [member.id for member in status.members if member.is_voter],
        "last": status.last_log_index,
        "commit": status.commit_index,
        "tolerates": status.failures_tolerated,
        "outside": True,
        # The page shows nothing for these.
        "vote": "",
        "timer": None,
        "tail": [],
        "texts": [],
        "next": {},
        "match": {},
    }
