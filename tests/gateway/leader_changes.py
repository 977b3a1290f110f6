"""Gateways whose leader can be frozen and woken."""

from typing import TYPE_CHECKING, Any

from twisted.python.failure import Failure

from hraftd.node.gateway.forwarding import OnFollower
from hraftd.node.gateway.gateway import Gateway
from hraftd.node.kv.commands import Set
from hraftd.raft.ready import RESPONSE_TICKS, Timing
from tests.tools.servers import ServerGroup
from tests.tools.sites import build_gateway

if TYPE_CHECKING:
    from twisted.internet.defer import Deferred

SET = Set((("foo", "bar"),))

#: Enough ticks to notice that a server does not respond.
SOON = RESPONSE_TICKS + 3


def cluster(election_timeout: int = 20) -> ServerGroup:
    """Return the leader ``a`` and the followers ``b`` and ``c``."""
    group = ServerGroup(timing=Timing(election_timeout=election_timeout))
    group.first("a")
    for server_id in "bc":
        group.join(server_id)
    group.ticks(8)
    return group


def gateway(group: ServerGroup, server_id: str) -> Gateway:
    return build_gateway(
        group.servers[server_id],
        group.stores[server_id],
        group.clock,
        on_follower=OnFollower.FORWARD,
    )


def freeze(group: ServerGroup, server_id: str) -> None:
    group.world.pause(group.machines[server_id].running.process)


def wake(group: ServerGroup, server_id: str) -> None:
    group.world.resume(group.machines[server_id].running.process, timers_first=True)


def outcome(group: ServerGroup, pending: Deferred[Any], ticks: int) -> Any:
    """Return the result or the error, which must arrive within ``ticks``."""
    outcomes: list[Any] = []
    pending.addBoth(outcomes.append)
    group.until(lambda: bool(outcomes), ticks)
    [result] = outcomes
    return result.value if isinstance(result, Failure) else result
