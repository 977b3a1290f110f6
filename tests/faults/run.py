"""
One run: a cluster, clients, faults that a seed chooses, and the verdict.

A run has four phases. First, *faults* come and go, one or two at a time. Then
everything is *healed*: within a deadline, each node must be a voter again and the
clients must be served. The clients stop, and the nodes must *converge* on the same keys
at the same applied index. Last comes the *verdict* on what the clients saw.
"""

import time
from contextlib import ExitStack, closing
from random import Random
from typing import TYPE_CHECKING

from attrs import field, frozen

from tests.tools.linearizability import Failed, Ok, check
from tests.tools.nodes import Connection, until_caught_up
from tests.tools.processes import DEADLINE

from .clients import Clients
from .cluster import FaultyCluster
from .kinds import KINDS, NEED_SYNC_DELAY

if TYPE_CHECKING:
    from collections.abc import Sequence
    from pathlib import Path

    from tests.tools.nodes import NodeProcess

    from .etcd_clients import EtcdClients

#: The search budget for the history of one key: about half a minute.
_BUDGET = 2_000_000


@frozen
class Plan:
    """Everything that determines a run, except thread scheduling."""

    seed: int
    #: Names of kinds of faults.
    kinds: Sequence[str]
    nodes: int = 3
    #: How long faults are injected. Starting, healing and checking take about ten
    #: seconds more.
    seconds: float = 10.0

    def __str__(self) -> str:
        return (
            f"python -m tests.faults --seed {self.seed} --runs 1 --nodes {self.nodes} "
            f"--run-seconds {self.seconds:g} --kinds {','.join(self.kinds)}"
        )


@frozen
class Report:
    """What happened in a successful run."""

    operations: int
    unknown: int
    declined: int
    #: The number of terms, including those in which no leader was elected.
    terms: int
    keys: int
    #: The faults, in the order in which they began.
    faults: Sequence[str] = field(factory=tuple)

    def __str__(self) -> str:
        return (
            f"{len(self.faults)} faults, {self.terms} terms; {self.operations} "
            f"operations, {self.unknown} of unknown outcome, {self.declined} declined; "
            f"all linearizable, {self.keys} keys identical on all nodes"
        )


def run_plan(plan: Plan, directory: Path) -> Report:
    """
    Run a plan, and return what happened.

    :raises AssertionError: if any check fails.
    """
    cluster = FaultyCluster(
        directory,
        plan.seed,
        disks="filled" in plan.kinds,
        clocks="jumped" in plan.kinds,
        sync_delays=not NEED_SYNC_DELAY.isdisjoint(plan.kinds),
    )
    with ExitStack() as ending:
        ending.callback(cluster.end)
        nodes = cluster.cluster(plan.nodes)
        with Clients(nodes, plan.seed) as clients:
            faults = inject_faults(plan, cluster, clients)
            cluster.heal()
            clients.wait_for_more(50, DEADLINE)
        found = judge(clients, nodes)
        for node in nodes:
            check_log(node)
        outcomes = [operation.outcome for operation in clients.history] + [
            outcome for _, outcome in clients.once.values()
        ]
        done = sum(isinstance(outcome, Ok) for outcome in outcomes)
        declined = sum(isinstance(outcome, Failed) for outcome in outcomes)
        return Report(
            operations=len(outcomes),
            unknown=len(outcomes) - done - declined,
            declined=declined,
            terms=max(node.status()["term"] for node in nodes),
            keys=len(found),
            faults=faults,
        )


def inject_faults(
    plan: Plan, cluster: FaultyCluster, clients: Clients | EtcdClients
) -> list[str]:
    """Inject faults until the time is up, and return their names."""
    rng = Random(plan.seed)
    faults: list[str] = []
    end = time.monotonic() + plan.seconds
    while time.monotonic() < end and not clients.impossible:
        with ExitStack() as faulty:
            for kind in rng.sample(plan.kinds, min(len(plan.kinds), rng.randint(1, 2))):
                faulty.enter_context(KINDS[kind](cluster, rng))
                faults.append(kind)
                clients.run_for(rng.uniform(0.1, 0.8))
            clients.run_for(rng.uniform(0.3, 2.0))
        clients.run_for(rng.uniform(0.0, 1.0))
    return faults


def judge(clients: Clients, nodes: Sequence[NodeProcess]) -> dict[str, str]:
    """
    Check that the nodes converge and that all responses were truthful. Return all keys
    and values.
    """
    index = until_caught_up(nodes)
    found = clients.read_all(nodes[0])
    for node in nodes:
        with closing(Connection(node.http_port)) as connection:
            for key in (*clients.keys, *clients.once):
                answer = connection.ask("GET", f"/key/{key}?level=local")
                assert answer.status in (200, 404), answer
                value = answer.content.get(key) if answer.status == 200 else None
                assert value == found.get(key), f"{node.id} differs at {index}"
    verdict(clients, found)
    return found


def verdict(clients: Clients, found: dict[str, str]) -> None:
    """
    Check that the responses to the clients were truthful.

    :param found: the final keys and values.
    """
    assert not clients.impossible, clients.impossible[:3]
    for key, (value, outcome) in clients.once.items():
        match outcome:
            case Ok():
                assert found.get(key) == value, f"{key} was acknowledged but is lost"
            case Failed():
                assert key not in found, f"{key} was declined but exists"
            case _:
                assert found.get(key) in (None, value), f"{key} is {found[key]}"
    violation = check(clients.history, _BUDGET)
    assert violation is None, str(violation)


def check_log(node: NodeProcess) -> None:
    """Check that a node has logged no unexpected error."""
    log = node.log
    at = log.find("Traceback")
    assert at < 0, f"{node.id} logged: {log[max(0, at - 500) : at + 2000]}"
