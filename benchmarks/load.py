"""
The throughput of one kind of request, on several clusters that take turns.

The speed of a shared machine can vary greatly from one minute to the next. All clusters
in a comparison therefore run at the same time, and each is loaded briefly while the
others are idle. Turns in the same round suffer similar noise, which keeps their ratio
meaningful.
"""

from __future__ import annotations

import shutil
from contextlib import ExitStack
from typing import TYPE_CHECKING

from attrs import define, evolve, field, frozen

from benchmarks.grpc import why_no_grpc
from benchmarks.measurements import MIB, Figures, Measurement, Setting, Trial, Turn
from benchmarks.requests import PAGE_KEYS, Keys, Kind, Workload
from benchmarks.systems.etcd import Etcd, current_revision
from benchmarks.systems.hraftd import Features, Hraftd
from benchmarks.wrk import INSTALL, TIMEOUT

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from benchmarks.systems.cluster import Cluster, Node, System
    from benchmarks.wrk import Result

__all__ = ["BASELINE", "Load"]

#: The name of the contender that runs the baseline load on hraftd.
BASELINE = "baseline"

#: Keys to delete per second of a turn. A system that runs out of them reports errors.
_DELETABLE_KEYS = 50_000

#: The number of key names, which have nine digits.
_ALL_KEYS = 10**9

#: The puts in a bulk transaction, as in grpc.go.
_BULK_KEYS = 100


@frozen(kw_only=True)
class Load(Measurement):
    """Clients that each send one kind of request in a closed loop."""

    kind: Kind
    clients: int = 64
    has_idempotency_key: bool = False
    headers: tuple[str, ...] = ()
    at_follower: bool = False
    #: Whether each call goes to the next node, as with etcd's Go client. Only for gRPC.
    is_spread: bool = False
    #: How many keys share the prefix of a range; a power of ten. Only for gRPC.
    page_keys: int = PAGE_KEYS
    setting: Setting = field(factory=Setting)
    features: Features = field(factory=Features)
    #: The number of requests to send before the first round.
    warm_up_requests: int = 1
    #: A load to compare with, which another hraftd cluster runs in the same rounds.
    baseline: Load | None = None
    #: The lowest acceptable throughput, as a share of the baseline's.
    target: float | None = None
    #: The lowest acceptable throughput, as a share of etcd's.
    etcd_target: float | None = None
    #: The lowest acceptable ratio of etcd's processor time to hraftd's.
    cpu_target: float | None = None
    #: The lowest acceptable throughput, as a share of an earlier version's. In a full
    #: run, the other checkout is measured only on loads that have this target.
    regression_target: float | None = 0.9

    def why_missing(self) -> str | None:
        if self.features.grpc:
            return why_no_grpc()
        return None if shutil.which("wrk") else INSTALL

    def measure(self, systems: Sequence[System], trial: Trial) -> Iterator[Turn]:
        """Start a new cluster for each contender, and load them in turn."""
        entries = [(system.name, self, system) for system in systems]
        if self.baseline is not None:
            entries.append((BASELINE, self.baseline, Hraftd()))
        with ExitStack() as stack:
            contenders = {
                name: load._start(system, trial, stack)
                for name, load, system in entries
            }
            names = list(contenders)
            for number in range(1, trial.rounds + 1):
                for name in names:
                    yield Turn(number, name, contenders[name].take_turn())
                # No contender should always follow the same one.
                names.reverse()

    def _start(self, system: System, trial: Trial, stack: ExitStack) -> _Contender:
        if isinstance(system, Hraftd):
            system = evolve(system, features=self.features)
        elif isinstance(system, Etcd):
            system = evolve(
                system, has_tls=self.features.tls, has_user=self.features.user
            )
        setting = self.setting
        if self.kind is Kind.DELETE:
            setting = evolve(setting, keys=_DELETABLE_KEYS * trial.seconds)
        options = system.FORWARDING_OPTIONS if self.at_follower else ()
        cluster = stack.enter_context(setting.cluster(system, trial, options))
        contender = _Contender(evolve(self, setting=setting), system, cluster, trial)
        contender.warm_up()
        return contender


@define
class _Contender:
    """A running cluster with its load."""

    load: Load
    system: System
    cluster: Cluster
    trial: Trial
    #: How many keys earlier turns may have created.
    _created: int = 0
    #: The first revision of the next replay.
    _revision: int = 0

    def warm_up(self) -> None:
        """
        Run the load without measuring it.

        :raises ValueError: if no request succeeds.
        """
        if self.load.kind is Kind.REPLAY:
            self._make_events()
        succeeded = 0
        while succeeded < self.load.warm_up_requests:
            result = self._run(self._node(), seconds=1)
            if not result.good:
                raise ValueError(f"no request to {self.system.name} succeeded")
            succeeded += result.good
            self._prepare_next_turn(result)

    def take_turn(self) -> Figures:
        node, term = self._node(), self.cluster.term()
        node_cpu, cpu = node.child.cpu_seconds(), self.cluster.cpu_seconds()
        result = self._run(node, self.trial.seconds)
        node_cpu = node.child.cpu_seconds() - node_cpu
        cpu = self.cluster.cpu_seconds() - cpu
        served = max(1, result.good + result.warm_up_requests)
        figures = {
            "rate": result.rate,
            "p50_ms": result.p50_us / 1000,
            "p99_ms": result.p99_us / 1000,
            "node_cpu_us": node_cpu / served * 1e6,
            "cpu_us": cpu / served * 1e6,
            "memory_mb": max(self.cluster.rss_bytes()) / MIB,
            "errors": result.errors,
            "elections": self.cluster.term() - term,
        }
        self._prepare_next_turn(result)
        return figures

    def _node(self) -> Node:
        leader = self.cluster.until_led()
        if self.load.at_follower:
            return next(node for node in self.cluster.nodes if node is not leader)
        return leader

    def _keys(self) -> Keys:
        stored = self.load.setting.keys
        match self.load.kind:
            case Kind.CREATE:
                return Keys(_ALL_KEYS, first=stored + self._created, stride=1)
            case Kind.BULK_CREATE:
                first = stored + self._created
                return Keys(_ALL_KEYS, first=first, stride=_BULK_KEYS)
            case Kind.RANGE_ONCE:
                keys = Keys(stored)
                return evolve(keys, stride=keys.stride * self.load.page_keys)
            case Kind.DELETE:
                return Keys(_ALL_KEYS, stride=1)
            case _:
                return Keys(stored)

    def _run(self, node: Node, seconds: int) -> Result:
        load = self.load
        others = tuple(each.http for each in self.cluster.nodes if each is not node)
        workload = Workload(
            load.kind,
            load.clients,
            seconds,
            self._keys(),
            load.setting.value,
            load.has_idempotency_key,
            load.headers,
            others if load.is_spread else (),
            load.page_keys,
            self._revision,
        )
        return self.system.run_load(node.http, workload)

    def _make_events(self) -> None:
        """Rewrite the keys, since a node may keep the events that it has just sent."""
        port = self._node().http
        self._revision = current_revision(port) + 1
        value = self.load.setting.value
        puts = Workload(Kind.PUT_ONCE, 16, TIMEOUT, self._keys(), value)
        self.system.run_load(port, puts)
        self.cluster.until_at_rest()

    def _prepare_next_turn(self, result: Result) -> None:
        """Wait for the cluster to go idle, and prepare the keys for the next turn."""
        self.cluster.until_at_rest()
        # Each client leaves a request in flight, and wrk builds one to inspect it.
        unanswered = result.socket_errors + self.load.clients + 1
        used = result.warm_up_requests + result.requests + unanswered
        setting = self.load.setting
        if self.load.kind is Kind.CREATE:
            self._created += used
        elif self.load.kind is Kind.BULK_CREATE:
            self._created += used * _BULK_KEYS
        elif self.load.kind is Kind.REPLAY:
            self._make_events()
        elif self.load.kind is Kind.RANGE_ONCE:
            setting.fill(self.system, self.cluster, setting.keys)
        elif self.load.kind is Kind.DELETE:
            setting.fill(self.system, self.cluster, min(used, setting.keys))
