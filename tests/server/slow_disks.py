"""A group of servers whose disks can be slow."""

from typing import TYPE_CHECKING

from tests.tools.servers import ServerGroup, set_command

if TYPE_CHECKING:
    from hraftd.server.raft_server import RaftServer


def cluster(names: str = "abc", **options: object) -> ServerGroup:
    """Return a cluster that ``a`` leads."""
    group = ServerGroup(**options)
    group.first("a")
    for name in names[1:]:
        group.join(name)
    group.ticks(20)
    return group


def write(group: ServerGroup, value: str = "v") -> float:
    """Write on the leader, and return how many seconds that took."""
    began = group.clock.seconds()
    answer = group.leader().propose(set_command("k", value))
    group.until(lambda: answer.called)
    assert answer.result.index
    return group.clock.seconds() - began


def slow_parts(server: RaftServer) -> list[tuple[str, str]]:
    return [(one.problem.value, one.server_id) for one in server.status().slow]
