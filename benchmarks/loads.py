"""Everything that is measured, with its targets, in the order of the tables."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from attrs import evolve

from benchmarks import overload
from benchmarks.clients import ClientCalls
from benchmarks.distance import CatchUp, LargeWrites, Latency
from benchmarks.failover import Failover
from benchmarks.grpc import WATCHES
from benchmarks.library import TUNED, LibraryCalls
from benchmarks.load import Load
from benchmarks.locks import Handovers
from benchmarks.measurements import Measurement, Setting
from benchmarks.one_at_a_time import OneAtATime
from benchmarks.recovery import Recovery, Restart
from benchmarks.relay_server import Link
from benchmarks.requests import TOKEN, Kind
from benchmarks.secure_overload import SecureOverload
from benchmarks.slow_disks import HungLeader, SlowFailover, SlowLeader
from benchmarks.stalls import PrefixDelete, RangeDelete, Restore, Revocation
from benchmarks.systems.hraftd import Features
from hraftd.common.tuning import DEFAULT_TUNING

if TYPE_CHECKING:
    from benchmarks.scenario import Scenario

__all__ = [
    "CLIENTS",
    "CPU_LOADS",
    "GROUPS",
    "HANDOVERS",
    "LIBRARY",
    "LOADS",
    "MEASUREMENTS",
    "SCENARIOS",
]

_STORES = ("hraftd", "etcd", "pysyncobj")
_DURABLE = ("hraftd", "etcd")

_POST = Load("post", "POST /key", _STORES, kind=Kind.WRITE)
_GET = Load("get", "GET", _STORES, kind=Kind.LOCAL_READ)

#: What a request has after a proxy with tracing. Two values differ in each request.
_PROXY_HEADERS = (
    "X-Forwarded-For: 203.0.113.7",
    "X-Forwarded-Proto: https",
    f"X-Request-Id: {TOKEN}",
    f"traceparent: 00-{TOKEN}-00f067aa0ba902b7-01",
    "User-Agent: benchmark/1.0",
    "Accept: */*",
    "Cookie: session=0123456789abcdef",
)


def _request(name: str, title: str, kind: Kind, target: float, **fields: Any) -> Load:
    """Return a load that is compared with etcd, and with a plain POST."""
    return Load(
        name, title, _DURABLE, kind=kind, baseline=_POST, target=target, **fields
    )


def _grpc(
    name: str, title: str, kind: Kind, *, is_secure: bool = False, **fields: Any
) -> Load:
    """
    Return a load that is sent to both hraftd and etcd through etcd's gRPC API.

    It has no regression target, because hraftd 0.5.0 does not serve that API.
    """
    features = Features(grpc=True, tls=is_secure, user=is_secure)
    return Load(
        name,
        title,
        _DURABLE,
        kind=kind,
        features=features,
        regression_target=None,
        **fields,
    )


def _with_etcd_user(load: Load, title: str) -> Load:
    """Return a gRPC load whose nodes have etcd's users, but no TLS."""
    return evolve(
        load,
        name=f"{load.name}-user",
        title=title,
        features=Features(grpc=True, user=True),
        baseline=load,
        target=0.85,
        etcd_target=None,
    )


_GRPC_PUT = _grpc("grpc-put", "Put", Kind.PUT, etcd_target=0.95)
_GRPC_GET = _grpc("grpc-get", "Range, linearizable", Kind.LINEARIZABLE_READ)
_GRPC_PAGES = _grpc(
    "grpc-pages",
    "Pages of 500 values of 2 KB for four clients",
    Kind.PAGES,
    clients=4,
    setting=Setting(keys=5000, value_bytes=2000),
    etcd_target=0.55,
)


def _idempotent(
    name: str, title: str, kind: Kind, target: float, **fields: Any
) -> Load:
    """Like ``_request``, but with idempotency keys, marked * in the tables."""
    return _request(
        name, f"{title} *", kind, target, has_idempotency_key=True, **fields
    )


_PUT = _idempotent("put-idempotent", "PUT", Kind.PUT, 0.6)


def _variant(baseline: Load, name: str, title: str, **changes: Any) -> Load:
    """Return a load that shows what one change to another load costs hraftd."""
    return evolve(
        baseline,
        name=name,
        title=title,
        systems=("hraftd",),
        baseline=baseline,
        target=None,
        **changes,
    )


def _with_token(load: Load, title: str) -> Load:
    """Return an HTTP load whose requests carry a token of one of etcd's users."""
    features = evolve(load.features, user=True)
    variant = _variant(load, f"{load.name}-user", title, features=features)
    return evolve(variant, target=0.7, regression_target=None)


_LEASE_GET = evolve(_GET, name="get-lease", kind=Kind.LEASE_READ)
_GATEWAY_PUT = Load("gateway-put", "/v3/kv/put", _DURABLE, kind=Kind.GATEWAY_PUT)
_GATEWAY_GET = Load(
    "gateway-get",
    "Range through the JSON API",
    _DURABLE,
    kind=Kind.GATEWAY_READ,
    features=Features(etcd_keys=True),
)


def _real_clients(baseline: Load, name: str) -> tuple[Load, ...]:
    """
    Return a load with the headers of a proxy, and with a new connection.

    The first has no baseline, because a plain read would be answered from the cache.
    """
    ways = (
        ("proxy", "with proxy headers", _PROXY_HEADERS, None),
        ("close", "with a new connection", ("Connection: close",), baseline),
    )
    return tuple(
        evolve(
            baseline,
            name=f"{name}-{suffix}",
            title=f"{baseline.title} {title}",
            systems=_DURABLE,
            headers=headers,
            baseline=plain,
            target=None,
            regression_target=None,
        )
        for suffix, title, headers, plain in ways
    )


#: Groups of loads; the name of a group selects all of them on the command line.
LOADS: dict[str, tuple[Load, ...]] = {
    "requests": (
        _POST,
        _request("put", "PUT", Kind.PUT, 0.9),
        _PUT,
        _idempotent("put-ttl", "PUT with ttl", Kind.PUT_WITH_TTL, 0.5),
        _idempotent("put-if-absent", "PUT with If-None-Match", Kind.CREATE, 0.45),
        _idempotent("delete", "DELETE", Kind.DELETE, 0.5),
        _idempotent("txn", "POST /txn", Kind.TRANSACTION, 0.4),
        _idempotent(
            "put-forwarded", "PUT at a follower", Kind.PUT, 0.4, at_follower=True
        ),
        _request("list", "Listing 10 keys", Kind.LIST, 0.5),
        _GET,
        Load(
            "get-linearizable",
            "GET, linearizable",
            _DURABLE,
            kind=Kind.LINEARIZABLE_READ,
        ),
        evolve(
            _POST,
            name="single-client",
            title="POST /key with one client",
            clients=1,
        ),
    ),
    "http": (*_real_clients(_GET, "get"), *_real_clients(_PUT, "put")),
    "gateway": (
        _GATEWAY_PUT,
        Load("gateway-txn", "/v3/kv/txn", _DURABLE, kind=Kind.GATEWAY_TRANSACTION),
        _with_token(_LEASE_GET, "GET at level lease, as root"),
        _with_token(_GATEWAY_GET, "Range in JSON"),
        _with_token(_GATEWAY_PUT, "Put in JSON"),
    ),
    "grpc": (
        _GRPC_PUT,
        _grpc(
            "grpc-put-follower",
            "Put at a follower",
            Kind.PUT,
            at_follower=True,
            etcd_target=0.9,
        ),
        _grpc(
            "grpc-put-spread",
            "Puts spread over three nodes",
            Kind.PUT,
            is_spread=True,
            etcd_target=0.85,
        ),
        _grpc("grpc-put-lease", "Put with a lease", Kind.PUT_WITH_TTL),
        _grpc("grpc-put-secure", "Put with TLS and a user", Kind.PUT, is_secure=True),
        _with_etcd_user(_GRPC_PUT, "Put with one of etcd's users"),
        _grpc("grpc-txn", "Txn", Kind.TRANSACTION),
        _grpc(
            "grpc-update", "Txn as Kubernetes sends it", Kind.UPDATE, etcd_target=0.9
        ),
        _grpc(
            "grpc-bulk",
            "Txn of 100 puts from 16 clients",
            Kind.BULK,
            clients=16,
            etcd_target=0.5,
        ),
        _GRPC_GET,
        _with_etcd_user(_GRPC_GET, "Range with one of etcd's users"),
        _grpc(
            "grpc-get-secure",
            "Range with TLS and a user",
            Kind.LINEARIZABLE_READ,
            is_secure=True,
        ),
        _grpc("grpc-range-10", "Prefix of 10 keys", Kind.RANGE, etcd_target=0.8),
        _grpc(
            "grpc-range-scattered",
            "Prefix of 10 keys, anywhere among 600,000",
            Kind.RANGE,
            setting=Setting(keys=600_000),
            etcd_target=0.8,
        ),
        _grpc("grpc-range-100", "Prefix of 100 keys", Kind.RANGE, page_keys=100),
        _grpc("grpc-range-1000", "Prefix of 1,000 keys", Kind.RANGE, page_keys=1000),
        _grpc(
            "grpc-count",
            "Counting 1,000 keys",
            Kind.COUNT,
            page_keys=1000,
            etcd_target=0.6,
        ),
        _GRPC_PAGES,
        evolve(
            _GRPC_PAGES,
            name="grpc-pages-past",
            title="Pages of 1 MB while 100 keys a second change",
            kind=Kind.PAGES_WITH_WRITES,
        ),
        _grpc(
            "grpc-renew",
            "Renewals of 20,000 leases on one stream",
            Kind.RENEW,
            setting=Setting(keys=20_000),
            etcd_target=0.45,
        ),
        _grpc(
            "grpc-watch-1",
            f"Events for {WATCHES:,} watches, one put at a time",
            Kind.WATCH,
            clients=1,
        ),
        _grpc(
            "grpc-watch-16",
            f"Events for {WATCHES:,} watches, 16 puts at a time",
            Kind.WATCH,
            clients=16,
        ),
        _GATEWAY_GET,
    ),
    "variants": (
        _variant(_PUT, "tls", "With TLS", features=Features(tls=True)),
        _variant(
            _PUT, "users", "With TLS and users", features=Features(tls=True, user=True)
        ),
        _variant(
            _PUT, "audit-log", "With the audit log", features=Features(audit_log=True)
        ),
        _variant(
            _PUT,
            "full-idempotency-table",
            "With a full idempotency table",
            warm_up_requests=DEFAULT_TUNING.shared.idempotency_keys,
        ),
        _variant(_PUT, "five-nodes", "With five nodes", setting=Setting(nodes=5)),
        _variant(
            _PUT, "million-keys", "With a million keys", setting=Setting(keys=1_000_000)
        ),
        _variant(
            _PUT,
            "large-values",
            "With values of 10 kB",
            setting=Setting(value_bytes=10_000),
        ),
        _variant(
            _PUT,
            "remote-call",
            "As a remote call of a replicated class",
            features=Features(remote_calls=True),
            regression_target=None,
        ),
    ),
}


def _in_two_sizes(
    name: str,
    title: str,
    kind: Kind,
    targets: tuple[float | None, float | None],
    keys: tuple[int, int] = (1000, 1000),
    **fields: Any,
) -> tuple[Load, ...]:
    """Return a gRPC load on one node, with CoreDNS's values and with Kubernetes'."""
    sizes = (
        ("small", "100 B of text", Setting(1, keys[0])),
        ("large", "2 kB binary", Setting(1, keys[1], 2000, is_binary=True)),
    )
    return tuple(
        _grpc(
            f"cpu-{name}-{suffix}",
            f"{title}, {values}",
            kind,
            setting=setting,
            cpu_target=target,
            **fields,
        )
        for (suffix, values, setting), target in zip(sizes, targets, strict=True)
    )


def _read_once(count: int, targets: tuple[float, float]) -> tuple[Load, ...]:
    return _in_two_sizes(
        f"range-{count}",
        f"Prefix of {count:,} keys, read once",
        Kind.RANGE_ONCE,
        targets,
        keys=(30_000, 10_000),
        page_keys=count,
        clients=16,
    )


#: Loads that compare processor time instead of throughput.
CPU_LOADS = (
    *_read_once(10, (1.0, 0.8)),
    *_read_once(100, (1.5, 0.8)),
    *_read_once(1000, (1.5, 1.0)),
    *_in_two_sizes(
        "last", "Last of 1,000 keys", Kind.LAST_KEY, (None, None), page_keys=1000
    ),
    *_in_two_sizes("put", "Put", Kind.PUT, (None, 0.8)),
    *_in_two_sizes("update", "Compare-and-put", Kind.UPDATE, (None, 0.6)),
    *_in_two_sizes(
        "bulk", "Txn of 100 new keys", Kind.BULK_CREATE, (None, 0.5), clients=16
    ),
    *_in_two_sizes(
        "replay", "Replayed event with prev_kv", Kind.REPLAY, (0.5, 0.5), clients=1
    ),
)

CLIENTS = (
    ClientCalls(
        "client-get",
        "get",
        _DURABLE,
        method="get",
        targets={"blocking": 1.0, "asyncio": 1.4, "Twisted": 1.4},
    ),
    ClientCalls(
        "client-get-follower",
        "get at a follower",
        _DURABLE,
        method="get",
        at_follower=True,
    ),
    ClientCalls("client-get-local", "local get", _DURABLE, method="local-get"),
    ClientCalls(
        "client-set",
        "set",
        _DURABLE,
        method="set",
        targets={"blocking": 1.4, "asyncio": 1.7, "Twisted": 1.7},
    ),
    ClientCalls("client-get-16", "get, 16 callers", _DURABLE, method="get", callers=16),
    ClientCalls(
        "client-get-local-16",
        "local get, 16 callers",
        _DURABLE,
        method="local-get",
        callers=16,
    ),
    ClientCalls("client-set-16", "set, 16 callers", _DURABLE, method="set", callers=16),
)

HANDOVERS = tuple(
    Handovers(f"lock-{waiters}", f"{waiters:,} waiters", ("hraftd",), waiters=waiters)
    for waiters in (10, 100, 1500)
)

#: Groups of scenarios, with an idle cluster, a fault, a large store or a slow network.
SCENARIOS: dict[str, tuple[Scenario, ...]] = {
    "one-at-a-time": (OneAtATime("idle", "one at a time", _DURABLE),),
    "crashes": (Failover("failover", "leader killed", _STORES),),
    "overload": tuple(
        overload.Overload(
            f"overload-{load.__name__}-{factor}",
            f"{title}, {factor} times the capacity",
            systems,
            load=load,
            callers=callers,
            factor=factor,
        )
        for title, load, systems, callers in (
            ("puts", overload.puts, _DURABLE, 600),
            ("Txn of 100 puts", overload.transactions, _DURABLE, 24),
            ("POST of 1,000 keys", overload.posts, ("hraftd",), 24),
            ("Range of 1,000 keys", overload.pages, _DURABLE, 24),
            ("listing 1,000 keys", overload.listings, ("hraftd",), 24),
        )
        for factor in (2, 5)
    ),
    "secure-overload": tuple(
        SecureOverload(
            f"secure-overload-{load.__name__}-{proxy or 'direct'}",
            f"{title}, {route}",
            ("hraftd",),
            load=load,
            factor=3,
            proxy=proxy,
        )
        for title, load in (
            ("POST of 1,000 keys", overload.posts),
            ("listing 1,000 keys", overload.listings),
        )
        for proxy, route in (
            (None, "no proxy"),
            ("haproxy-tcp", "HAProxy for TCP"),
            ("haproxy-http", "HAProxy for HTTP"),
            ("nginx", "nginx"),
        )
    ),
    "large-stores": (
        Recovery("recovery", "start with 1,000,000 entries", ("hraftd",)),
        Restart("restart", "start with 1,000,000 keys", _DURABLE),
        PrefixDelete("stall-delete", "prefix delete", ("hraftd",)),
        PrefixDelete(
            "stall-delete-ttl", "prefix delete with TTLs", ("hraftd",), has_ttl=True
        ),
        RangeDelete("stall-etcd-delete", "etcd's prefix delete", _DURABLE),
        Revocation("stall-revoke", "revoking a lease", _DURABLE),
        Restore("stall-restore", "restore that keeps leased keys", ("hraftd",)),
    ),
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


def _library_calls(role: str, callers: int, targets: dict[str, float]) -> LibraryCalls:
    return LibraryCalls(
        f"library-{role}-{callers}",
        f"{callers} at {'the' if role == 'leader' else 'a'} {role}",
        ("hraftd", "pysyncobj"),
        callers=callers,
        at_follower=role == "follower",
        targets=targets,
    )


LIBRARY = (
    _library_calls("leader", 1, {"pysyncobj": 5}),
    _library_calls("leader", 32, {"pysyncobj": 5, TUNED: 1}),
    _library_calls("follower", 1, {"pysyncobj": 5}),
    _library_calls("follower", 32, {"pysyncobj": 5, TUNED: 1}),
)

#: A full run measures all of these.
GROUPS: dict[str, tuple[Measurement, ...]] = {
    **LOADS,
    "cpu": CPU_LOADS,
    "clients": (*CLIENTS, *HANDOVERS),
    "library": LIBRARY,
    **SCENARIOS,
}

MEASUREMENTS: dict[str, Measurement] = {
    measurement.name: measurement for group in GROUPS.values() for measurement in group
}
