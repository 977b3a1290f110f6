"""Chooses new addresses for machines, among all that no other member is using."""

from __future__ import annotations

from typing import TYPE_CHECKING

from hraftd.simulator.whole.machines import RAFT_PORT

if TYPE_CHECKING:
    from collections.abc import Sequence
    from random import Random

    from hraftd.simulator.whole.cluster import Cluster
    from hraftd.simulator.whole.machines import Machine


def readdress(cluster: Cluster, machines: Sequence[Machine], rng: Random) -> None:
    """
    Deal out hosts, host names and ports to stopped machines, each independently.

    The machines' own addresses and those of former members are dealt again. So this
    yields swaps, rotations, takeovers, other spellings, and changes of one address.
    """
    staying = [each for each in cluster.members if each not in machines]
    count = len(machines)

    def deal(used: list[str], taken: list[str], fresh: list[str]) -> list[str]:
        free = [each for each in dict.fromkeys(used) if each and each not in taken]
        extra = max(count - len(free), rng.choice((0, 0, count)))
        return rng.sample(free + fresh[:extra], count)

    if rng.random() < 0.8:
        hosts = deal(
            [each.host for each in cluster.machines],
            [each.host for each in staying],
            [cluster.new_host() for _ in machines],
        )
        for machine, host in zip(machines, hosts, strict=True):
            machine.host = host
    for attribute in ("raft_name", "http_name"):
        share = rng.choice((0.0, 0.5, 1.0))
        names = deal(
            [getattr(each, attribute) for each in cluster.machines],
            [getattr(each, attribute) for each in staying],
            [cluster.new_name() for _ in machines],
        )
        for machine, name in zip(machines, names, strict=True):
            setattr(machine, attribute, name if rng.random() < share else "")
    for machine in machines:
        machine.raft_port = RAFT_PORT + (rng.random() < 0.2)
        machine.joins = True
