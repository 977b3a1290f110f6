"""
The kinds of faults. Each is a context manager that starts and ends the fault.

Choices within a fault, such as which node it hits, come from the random generator that
it is given. Half of the time a fault targets the leader, where it has the most effect.
"""

from contextlib import ExitStack, contextmanager, suppress
from typing import TYPE_CHECKING

from tests.integration.wall_clock import WHY_NO_WALL_CLOCK
from tests.tools.nodes import TERMINATED, ended_with_one_line
from tests.tools.processes import DEADLINE, until

from .disks import WHY_NO_SYNC_DELAY, why_no_small_disk
from .wires import Clear, Lost, Refused, Slow, Stalled, Throttled, Torn

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from contextlib import AbstractContextManager
    from random import Random

    from tests.tools.nodes import NodeProcess

    from .cluster import FaultyCluster
    from .wires import Condition, Direction

    type Kind = Callable[[FaultyCluster, Random], AbstractContextManager[None]]

#: How many seconds to wait at most for a node with a hung disk to stall.
_STALL_SECONDS = 8.0


@contextmanager
def killed(
    cluster: FaultyCluster, rng: Random, only: NodeProcess | None = None
) -> Iterator[None]:
    """Kill -9 one node, sometimes several or all at once, or ``only`` a given one."""
    most = len(cluster.nodes) if rng.random() < 0.3 else 1
    with cluster.taking(rng, most, only=only) as nodes:
        for node in nodes:
            node.process.kill()
        for node in nodes:
            node.kill()
        yield
        for node in nodes:
            node.launch()
        for node in nodes:
            cluster.await_answer(node)


@contextmanager
def frozen(cluster: FaultyCluster, rng: Random) -> Iterator[None]:
    """Suspend nodes for a while, without their knowledge (SIGSTOP)."""
    with ExitStack() as still:
        nodes = still.enter_context(cluster.taking(rng, 2))
        for node in nodes:
            still.enter_context(node.suspended())
        yield


@contextmanager
def parted(cluster: FaultyCluster, rng: Random) -> Iterator[None]:
    """Partition the nodes into two sides that cannot reach each other."""
    names = cluster.names
    rng.shuffle(names)
    leader = cluster.leader()
    if leader is not None and rng.random() < 0.5:
        # An isolated leader must discover that it no longer leads.
        names.sort(key=lambda name: name != leader.id)
        side = set(names[:1])
    else:
        side = set(names[: rng.randint(1, len(names) - 1)])
    with cut_off(cluster, side, rng.choice([Stalled(), Lost(), Refused()])):
        yield


def cut_off(
    cluster: FaultyCluster, side: set[str], condition: Condition
) -> AbstractContextManager[None]:
    """Apply a condition to all links between the named nodes and the others."""
    ways = [way for way in cluster.pairs() if (way[0] in side) != (way[1] in side)]
    return _condition(cluster, ways, condition)


@contextmanager
def one_way(cluster: FaultyCluster, rng: Random) -> Iterator[None]:
    """Block links in one direction only."""
    ways = cluster.pairs()
    leader = cluster.leader()
    if leader is not None and rng.random() < 0.7:
        # The leader can send but not receive, or the other way round.
        heard = rng.choice([0, 1])
        ways = [way for way in ways if way[heard] == leader.id]
    else:
        ways = rng.sample(ways, rng.randint(1, len(ways) // 2))
    with _condition(cluster, ways, rng.choice([Stalled(), Lost()])):
        yield


@contextmanager
def bridged(cluster: FaultyCluster, rng: Random) -> Iterator[None]:
    """
    Connect each node only to its neighbours. With three nodes, one is a bridge that
    forms a majority with either of the others (openraft 2080).
    """
    names = cluster.names
    rng.shuffle(names)
    count = len(names)
    near = {
        (names[at], names[(at + step) % count])
        for at in range(count if count > 3 else count - 1)
        for step in (1, -1)
        if count > 3 or 0 <= at + step < count
    }
    near |= {way[::-1] for way in near}
    ways = [way for way in cluster.pairs() if way not in near]
    with _condition(cluster, ways, rng.choice([Stalled(), Lost(), Refused()])):
        yield


@contextmanager
def slowed(cluster: FaultyCluster, rng: Random) -> Iterator[None]:
    """Add latency to links, sometimes more than the election timeout."""
    ways = cluster.pairs()
    ways = rng.sample(ways, rng.randint(1, len(ways)))
    with _condition(cluster, ways, Slow(rng.choice([0.02, 0.1, 0.4, 1.0]))):
        yield


@contextmanager
def throttled(cluster: FaultyCluster, rng: Random) -> Iterator[None]:
    """Limit the bandwidth of some links, sometimes to less than the clients need."""
    ways = cluster.pairs()
    ways = rng.sample(ways, rng.randint(1, len(ways)))
    bits_per_second = rng.choice([30_000, 100_000, 1_000_000])
    with _condition(cluster, ways, Throttled(bits_per_second)):
        yield


@contextmanager
def torn(cluster: FaultyCluster, rng: Random) -> Iterator[None]:
    """Repeatedly break connections in the middle of a frame."""
    with _condition(cluster, cluster.pairs(), Torn(rng.choice([3, 20, 100]))):
        yield


@contextmanager
def filled(cluster: FaultyCluster, rng: Random) -> Iterator[None]:
    """Fill a node's disk, so that it exits, and restart it once there is space."""
    with cluster.taking(rng) as nodes:
        before = {node.id: len(node.log) for node in nodes}
        for node in nodes:
            cluster.disks[node.id].fill()
        yield
        for node in nodes:
            if not node.is_running:
                said = ended_with_one_line(node, node.log[: before[node.id]])
                assert "could not be written" in said
            cluster.disks[node.id].free()
            if not node.is_running:
                node.launch()
                cluster.await_answer(node)


@contextmanager
def slow_disk(cluster: FaultyCluster, rng: Random) -> Iterator[None]:
    """Delay every sync of one node, sometimes of several or all."""
    most = len(cluster.nodes) if rng.random() < 0.5 else 1
    with cluster.taking(rng, most) as nodes:
        for node in nodes:
            cluster.sync_delays[node.id].set(rng.choice([0.05, 0.3, 0.6]))
        yield
        for node in nodes:
            cluster.sync_delays[node.id].clear()


@contextmanager
def hung_disk(cluster: FaultyCluster, rng: Random) -> Iterator[None]:
    """
    Hang the disk of the leader or of a follower, often until the node has stalled.

    Sometimes the node is then killed, having applied entries that it never saved.
    """
    lasts_until_stalled, is_killed = rng.random() < 0.5, rng.random() < 0.3
    with cluster.taking(rng) as nodes:
        for node in nodes:
            cluster.sync_delays[node.id].hang()
        yield
        for node in nodes:
            if lasts_until_stalled:
                # A node that another fault has cut off may have nothing to save.
                with suppress(AssertionError):
                    until(lambda n=node: is_stalled(n), seconds=_STALL_SECONDS)
            if is_killed:
                node.kill()
            cluster.sync_delays[node.id].clear()
            if is_killed:
                node.launch()
                cluster.await_answer(node)


def is_stalled(node: NodeProcess) -> bool:
    """Return whether a node fails its health check, as it does when its disk hangs."""
    return node.ask("GET", "/healthz").status == 503


@contextmanager
def jumped(cluster: FaultyCluster, rng: Random) -> Iterator[None]:
    """Make each wall clock jump by hours, and then back."""
    for clock in cluster.clocks.values():
        clock.jump(rng.choice([-48, -2, -1, 1, 2, 48]))
    yield
    for clock in cluster.clocks.values():
        if rng.random() < 0.5:
            clock.jump(0)


@contextmanager
def removed(cluster: FaultyCluster, rng: Random) -> Iterator[None]:
    """Remove a node, and add it again with or without its data."""
    with cluster.taking(rng) as nodes:
        [leaving] = nodes or [None]
        leader = cluster.leader()
        answer = None
        if leaving is not None and leader is not None:
            with suppress(OSError):
                answer = leader.ask("DELETE", f"/nodes/{leaving.id}", timeout=3)
        yield
        if answer is None or leaving is None or leader is None:
            return
        if answer.status == 200 and rng.random() < 0.5:
            leaving.kill()
            # It may have joined again by itself after a restart.
            if not cluster.try_remove(leaving):
                leaving.start()
                return
            # The node must keep its votes and its log until it has certainly been
            # removed.
            cluster.wipe(leaving)
            leaving.join = [node.http for node in cluster.nodes if node is not leaving]
            leaving.launch()
            cluster.await_answer(leaving)
        else:
            with suppress(OSError):
                cluster.add(leaving)


@contextmanager
def restarted(cluster: FaultyCluster, rng: Random) -> Iterator[None]:
    """Restart the nodes one after the other."""
    yield
    for node in rng.sample(cluster.nodes, len(cluster.nodes)):
        with cluster.taking(rng, 1, only=node) as nodes:
            for one in nodes:
                one.terminate()
                assert one.ended(DEADLINE) == TERMINATED, one.log[-2000:]
                one.launch()
                cluster.await_answer(one)


@contextmanager
def handed_over(cluster: FaultyCluster, rng: Random) -> Iterator[None]:
    """Ask the leader to transfer its leadership."""
    leader = cluster.leader()
    if leader is not None:
        with suppress(OSError):
            wanted = {"id": rng.choice(cluster.names)}
            leader.ask("POST", "/leader", wanted, timeout=3)
    yield


@contextmanager
def _condition(
    cluster: FaultyCluster, ways: list[Direction], condition: Condition
) -> Iterator[None]:
    cluster.wires.set(ways, condition)
    yield
    cluster.wires.set(ways, Clear())


#: All fault kinds, by name.
KINDS: dict[str, Kind] = {
    kind.__name__: kind
    for kind in (
        *(killed, frozen, parted, one_way, bridged, slowed, torn, filled, jumped),
        *(removed, restarted, handed_over, throttled, slow_disk, hung_disk),
    )
}

#: The kinds that need a cluster with ``sync_delays``.
NEED_SYNC_DELAY = frozenset({"slow_disk", "hung_disk"})


def why_not(name: str) -> str | None:
    """Return a one-line reason why a fault cannot be injected here, if any."""
    if name == "filled":
        return why_no_small_disk()
    if name == "jumped":
        return WHY_NO_WALL_CLOCK
    if name in NEED_SYNC_DELAY:
        return WHY_NO_SYNC_DELAY
    return None
