"""Everything that is measured, in the order of the tables."""

from __future__ import annotations

from typing import TYPE_CHECKING

from benchmarks.distance import CatchUp, LargeWrites, Latency
from benchmarks.failover import Failover
from benchmarks.load import Load
from benchmarks.measurements import Measurement, Setting
from benchmarks.overload import Overload
from benchmarks.pair import Pair
from benchmarks.recovery import Recovery
from benchmarks.relay_server import Link
from benchmarks.requests import Kind
from benchmarks.slow_disks import HungLeader, SlowFailover, SlowLeader
from benchmarks.systems.secure import SecureHraftd
from benchmarks.user_checks import UserChecks

if TYPE_CHECKING:
    from benchmarks.scenario import Scenario

__all__ = ["GROUPS", "MEASUREMENTS", "SCENARIOS"]

_STORES = ("hraftd", "etcd", "pysyncobj")

_READS, _FRESH = (Kind.LOCAL_READ,), (Kind.LINEARIZABLE_READ,)

#: Ninety of a hundred requests read.
_MIXED = (Kind.LOCAL_READ,) * 9 + (Kind.WRITE,)

#: Headings of tables, each with its rows.
_LOADS: dict[str, tuple[Load, ...]] = {
    "Writes": tuple(
        Load(
            f"writes-{count}",
            "writes on 1 connection" if count == 1 else f"writes on {count}",
            _STORES,
            connections=count,
        )
        for count in (1, 8, 32, 128, 512)
    ),
    "Reads": (
        Load(
            "reads",
            "local reads on 128",
            (*_STORES, "twisted.web"),
            connections=128,
            kinds=_READS,
        ),
        *(
            Load(
                f"reads-{count}",
                f"local reads on {count}",
                ("hraftd",),
                connections=count,
                kinds=_READS,
            )
            for count in (1, 32)
        ),
        Load(
            "linearizable",
            "linearizable reads on 128",
            _STORES,
            connections=128,
            kinds=_FRESH,
        ),
        Load(
            "lease",
            "lease reads on 128",
            ("hraftd",),
            connections=128,
            kinds=(Kind.LEASE_READ,),
        ),
        Load(
            "mixed",
            "9 local reads to 1 write on 128",
            _STORES,
            connections=128,
            kinds=_MIXED,
        ),
    ),
    "Values": tuple(
        Load(
            f"values-{name}",
            f"values of {text} on 8",
            _STORES,
            connections=8,
            setting=Setting(value_bytes=size, keys=100),
        )
        for name, text, size in (
            ("100", "100 B", 100),
            ("10k", "10 kB", 10_000),
            ("1m", "1 MB", 1_000_000),
        )
    ),
    "100 keys in a body": tuple(
        Load(
            f"bodies-{count}",
            f"100 keys in a body on {count}",
            _STORES,
            connections=count,
            keys_per_body=100,
        )
        for count in (1, 8, 32, 128)
    ),
    "Clusters": tuple(
        Load(
            f"nodes-{nodes}",
            "1 node" if nodes == 1 else f"{nodes} nodes",
            _STORES,
            connections=128,
            setting=Setting(nodes=nodes),
        )
        for nodes in (1, 3, 5, 7)
    ),
    "Keys": tuple(
        Load(
            f"keys-{keys}",
            "1 key" if keys == 1 else f"{keys:,} keys",
            _STORES,
            connections=128,
            setting=Setting(keys=keys),
        )
        for keys in (1, 1000, 1_000_000)
    ),
    "A slow disk": tuple(
        Load(
            f"slow-{count}",
            f"writes on {count}, each sync 5 ms longer",
            _STORES,
            connections=count,
            setting=Setting(is_slow=True),
        )
        for count in (1, 32, 128)
    ),
}

_BY_NAME = {load.name: load for loads in _LOADS.values() for load in loads}


def _pair(name: str, *systems: str, beside: str | None = None) -> Pair:
    """Return hraftd at a load beside others at it, or beside itself at another load."""
    load, other = _BY_NAME[name], _BY_NAME[beside or name]
    title = load.title if beside is None else f"{load.title}, beside {other.title}"
    return Pair(f"pair-{name}", title, systems, load=load, other=other)


def _secure_pair(name: str, *systems: str) -> Pair:
    """Return a secure cluster of hraftd at a load beside others at the same."""
    load = _BY_NAME[name]
    title = f"{load.title}, with TLS and users"
    return Pair(
        f"secure-{name}",
        title,
        systems,
        load=load,
        other=load,
        ours=SecureHraftd(),
        # The first of them is for the handshakes, see benchmarks.wrk.
        turn_seconds=4,
    )


def _grpc_pair(name: str) -> Pair:
    """Return hraftd at a load, through HTTP, beside etcd at the same through gRPC."""
    load = _BY_NAME[name]
    title = f"{load.title}, beside etcd through gRPC"
    return Pair(f"grpc-{name}", title, ("etcd through gRPC",), load=load, other=load)


_DURABLE = ("hraftd", "etcd")

#: Groups of scenarios; the name of a group selects all of them on the command line.
SCENARIOS: dict[str, tuple[Scenario, ...]] = {
    "slow-disks": (
        HungLeader("disk-hung", "leader's disk hangs", _DURABLE),
        SlowLeader("disk-slow", "leader's syncs take 0.3 s", _DURABLE),
        SlowFailover("disk-failover", "all syncs take 0.6 s, leader killed", _DURABLE),
    ),
    "distance": (
        Latency(
            "wan-writes-2",
            "1,000 writes/s, 2 ms",
            _DURABLE,
            Link(2),
            Kind.WRITE,
            rate=1000,
        ),
        Latency(
            "wan-writes-20",
            "100 writes/s, 20 ms",
            _DURABLE,
            Link(20),
            Kind.WRITE,
            rate=100,
        ),
        Latency(
            "wan-leader-reads",
            "200 reads/s at the leader, 20 ms",
            _DURABLE,
            Link(20),
            Kind.LINEARIZABLE_READ,
            rate=200,
        ),
        Latency(
            "wan-follower-reads",
            "200 reads/s at a follower, 20 ms",
            _DURABLE,
            Link(20),
            Kind.LINEARIZABLE_READ,
            rate=200,
            at_follower=True,
        ),
        CatchUp(
            "wan-snapshot",
            "snapshot of 100 MB, 80 ms",
            _DURABLE,
            Link(80),
            backlog_bytes=100_000_000,
            limit=60,
            by_snapshot=True,
        ),
        LargeWrites(
            "wan-large-writes",
            "8 values of 1 MiB, 10 Mbit/s",
            _DURABLE,
            Link(20, mbit_per_second=10),
        ),
        CatchUp(
            "wan-backlog",
            "1.5 MB of log, 1 Mbit/s",
            _DURABLE,
            Link(20, mbit_per_second=1),
            backlog_bytes=1_500_000,
            limit=30,
        ),
    ),
}

#: Everything, below headings.
GROUPS: dict[str, tuple[Measurement, ...]] = {
    "Side by side": (
        *(_pair(f"writes-{count}", "etcd") for count in (1, 32, 128)),
        _pair("reads", "etcd", "twisted.web"),
        _pair("linearizable", "etcd"),
        _pair("lease", "hraftd", beside="reads"),
        *(_grpc_pair(f"writes-{count}") for count in (1, 32, 128)),
        *(_grpc_pair(name) for name in ("reads", "linearizable", "lease")),
        *(
            _pair(f"bodies-{count}", "hraftd", beside=f"writes-{count}")
            for count in (1, 8, 32, 128)
        ),
        _pair("nodes-5", "hraftd", beside="nodes-3"),
        _pair("keys-1000000", "hraftd", beside="keys-1000"),
        _secure_pair("writes-32", "hraftd"),
        _secure_pair("writes-128", "hraftd", "etcd with TLS"),
        _secure_pair("reads-32", "hraftd"),
        _secure_pair("reads", "hraftd"),
        *(
            UserChecks(
                f"users-{name}",
                f"{title} with TLS, with and without users",
                ("hraftd with TLS",),
                kind=kind,
            )
            for name, title, kind in (
                ("writes", "writes", Kind.WRITE),
                ("reads", "local reads", Kind.LOCAL_READ),
            )
        ),
    ),
    **_LOADS,
    "Faults": (
        Failover("failover", "kill -9 of the leader, until a write", _STORES),
        Recovery("recovery", "start with 1,000,000 entries", ("hraftd",)),
        Overload("overload", "2,000 connections of writes", ("hraftd", "etcd")),
    ),
    **SCENARIOS,
}

MEASUREMENTS: dict[str, Measurement] = {
    measurement.name: measurement for group in GROUPS.values() for measurement in group
}
