"""
What hraftd wants to reach, each as a ratio within one run, or as a plain limit.

A target of which one side was not measured, or only with fewer keys than it is about,
is neither met nor missed.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from attrs import frozen

from benchmarks.results import Middle

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from benchmarks.results import Results

__all__ = ["TARGETS", "Outcome", "Target", "outcomes"]

_MANY = 1_000_000


@frozen
class Target:
    """Something to be reached."""

    title: str
    limit: float
    #: Whether more is better.
    is_least: bool
    unit: str
    #: Of what it says, the median is to be good enough.
    value: Callable[[Results], Middle | None]

    def is_met(self, value: float) -> bool:
        """Whether that is good enough."""
        return value >= self.limit if self.is_least else value < self.limit

    @property
    def wanted(self) -> str:
        """The limit in words."""
        if not self.is_least and self.limit == 1 and self.unit == "elections":
            return "none"
        words = "at least" if self.is_least else "less than"
        return f"{words} {self.limit:g} {self.unit}".rstrip()


@frozen
class Outcome:
    """What became of a target."""

    target: Target
    value: Middle | None

    @property
    def verdict(self) -> str:
        """Yes, no, or neither."""
        if self.value is None:
            return "not measured"
        return "yes" if self.target.is_met(self.value.median) else "**no**"


def _beside(
    load: str, system: str = "hraftd", figure: str = "keys_per_second"
) -> Callable[[Results], Middle | None]:
    """Return what tells how hraftd does beside a system, or beside itself."""
    return lambda results: results.beside(f"pair-{load}", system, figure)


def _secure(load: str, system: str) -> Callable[[Results], Middle | None]:
    """Return what tells how a secure cluster of hraftd does beside a system."""
    return lambda results: results.beside(f"secure-{load}", system, "keys_per_second")


def _users(kind: str) -> Callable[[Results], Middle | None]:
    """Return what tells how a node that checks users does beside one that does not."""
    return lambda results: results.beside(
        f"users-{kind}", "hraftd with TLS", "keys_per_second"
    )


def _grpc(load: str) -> Callable[[Results], Middle | None]:
    """Return what tells how hraftd does beside etcd that is asked through gRPC."""
    return lambda results: results.beside(
        f"grpc-{load}", "etcd through gRPC", "keys_per_second"
    )


def _figure(scenario: str, name: str) -> Callable[[Results], Middle | None]:
    """Return a function that looks up one of hraftd's figures."""
    return lambda results: results.middle(scenario, "hraftd", name)


def _has_many_keys(results: Results, measurement: str) -> bool:
    figures = results.figures(measurement, "hraftd")
    return bool(figures) and all(each["keys"] >= _MANY for each in figures)


def _keys_ratio(results: Results) -> Middle | None:
    if not _has_many_keys(results, "pair-keys-1000000"):
        return None
    return _beside("keys-1000000")(results)


def _memory(results: Results) -> Middle | None:
    middle = results.middle("keys-1000000", "hraftd", "filled_mb")
    is_whole = _has_many_keys(results, "keys-1000000")
    return Middle.of([middle.most]) if is_whole and middle else None


def _recovery(results: Results) -> Middle | None:
    figures = results.figures("recovery", "hraftd")
    if any(each["entries"] < _MANY for each in figures):
        return None
    return results.middle("recovery", "hraftd", "recovery_s")


def _elections(results: Results) -> Middle | None:
    counts = [
        count
        for name in ("writes-128", "nodes-3", "keys-1000")
        if (count := results.total(name, "hraftd", "elections")) is not None
    ]
    return Middle.of([sum(counts)]) if counts else None


TARGETS: Sequence[Target] = (
    Target(
        "Writes on 128 connections, against etcd",
        4.5,
        True,
        "times",
        _beside("writes-128", "etcd"),
    ),
    Target(
        "Writes on 32 connections, against etcd",
        3.5,
        True,
        "times",
        _beside("writes-32", "etcd"),
    ),
    Target(
        "Writes on 1 connection, against etcd",
        1.1,
        True,
        "times",
        _beside("writes-1", "etcd"),
    ),
    Target(
        "99th percentile of writes on 128, against etcd",
        0.5,
        False,
        "times",
        _beside("writes-128", "etcd", "p99_ms"),
    ),
    Target(
        "Local reads, against etcd's serializable ones",
        10,
        True,
        "times",
        _beside("reads", "etcd"),
    ),
    Target(
        "Local reads, against bare twisted.web",
        3.8,
        True,
        "times",
        _beside("reads", "twisted.web"),
    ),
    Target(
        "Linearizable reads, against etcd",
        5,
        True,
        "times",
        _beside("linearizable", "etcd"),
    ),
    *(
        Target(f"{what}, against etcd through gRPC", limit, True, "times", _grpc(load))
        for what, limit, load in (
            ("Writes of 128 clients", 3, "writes-128"),
            ("Writes of 32 clients", 3, "writes-32"),
            ("Writes of 1 client", 1, "writes-1"),
            ("Local reads", 4.5, "reads"),
            ("Linearizable reads", 3, "linearizable"),
            ("Lease reads", 5, "lease"),
        )
    ),
    Target("Lease reads, against local ones", 0.9, True, "times", _beside("lease")),
    *(
        Target(
            f"Keys each second, 100 in a body against 1, on {connections}",
            20,
            True,
            "times",
            _beside(f"bodies-{connections}"),
        )
        for connections in (1, 8, 32, 128)
    ),
    Target(
        "Writes with 5 nodes, against 3",
        0.6,
        True,
        "times",
        _beside("nodes-5"),
    ),
    Target(
        "Writes with 1,000,000 keys, against 1,000", 0.8, True, "times", _keys_ratio
    ),
    *(
        Target(
            f"{what} with TLS and users, against without",
            0.55,
            True,
            "times",
            _secure(load, "hraftd"),
        )
        for what, load in (
            ("Writes on 32", "writes-32"),
            ("Writes on 128", "writes-128"),
            ("Local reads on 32", "reads-32"),
            ("Local reads on 128", "reads"),
        )
    ),
    Target(
        "Writes on 128 with TLS and users, against etcd with TLS",
        3,
        True,
        "times",
        _secure("writes-128", "etcd with TLS"),
    ),
    *(
        Target(
            f"{what} with TLS and users, against TLS alone",
            0.95,
            True,
            "times",
            _users(kind),
        )
        for what, kind in (("Writes", "writes"), ("Local reads", "reads"))
    ),
    Target(
        "Elections under writes on 128, in all rounds",
        1,
        False,
        "elections",
        _elections,
    ),
    Target(
        "Memory of any node with 1,000,000 keys of 100 B", 500, False, "MB", _memory
    ),
    Target("Start with 1,000,000 entries", 8, False, "s", _recovery),
    *(
        Target(title, limit, False, unit, _figure(scenario, name))
        for title, limit, unit, scenario, name in (
            ("Outage when the leader's disk hangs", 3, "s", "disk-hung", "outage_s"),
            (
                "Writes with a slow leader, against before",
                3,
                "times",
                "disk-slow",
                "slowdown",
            ),
            ("Writes at an RTT of 2 ms", 1.5, "RTT", "wan-writes-2", "p50_rtt"),
            ("Writes at an RTT of 20 ms", 1.5, "RTT", "wan-writes-20", "p50_rtt"),
            ("Reads at a distant leader", 1.1, "RTT", "wan-leader-reads", "p50_rtt"),
            (
                "Reads at a distant follower",
                1.1,
                "RTT",
                "wan-follower-reads",
                "p50_rtt",
            ),
            ("Snapshot of 100 MB at 80 ms", 4, "s", "wan-snapshot", "catch_up_s"),
            ("Elections at 10 Mbit/s", 1, "elections", "wan-large-writes", "elections"),
        )
    ),
)


def outcomes(results: Results) -> list[Outcome]:
    """Return what became of each target."""
    return [Outcome(target, target.value(results)) for target in TARGETS]
