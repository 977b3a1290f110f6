"""
No table, index or cache of a node grows with what has merely passed through it.

Each test sends ten times as much as the tables hold, and measures all that stays
reachable. A new table is thus covered as soon as one of these workloads fills it.
"""

import json
from typing import TYPE_CHECKING

import pytest
from twisted.internet.task import Clock

from hraftd.common import log_throttle
from hraftd.node.gateway import timeline
from hraftd.node.web.access import login_throttle
from hraftd.node.web.fast_path import reading
from hraftd.node.web.routes import keys
from hraftd.replicated.journal.remote_calls import RemoteCalls
from tests.etcd_api import b64, kv
from tests.etcd_api.grpc import Client, framed, message
from tests.node.small_node import SIZE, SNAPSHOTS, TUNING, SmallNode
from tests.tools.memory import growth_per_round
from tests.tools.servers import ServerGroup

if TYPE_CHECKING:
    from collections.abc import Callable


#: What a round may seem to leave behind, because numbers get longer and tables are
#: trimmed in batches. The smallest leak, a number in a list, takes twice as much.
NOISE_BYTES = 20


@pytest.fixture(autouse=True)
def small_caches(monkeypatch: pytest.MonkeyPatch) -> None:
    """Shrink the tables that are not part of the tuning."""
    monkeypatch.setattr(keys, "_CACHED_QUERIES", 4)
    monkeypatch.setattr(reading, "MAX_BLOCKS", 4)
    monkeypatch.setattr(login_throttle, "MAX_ADDRESSES", SIZE)
    monkeypatch.setattr(log_throttle, "MAX_TOPICS", SIZE)
    monkeypatch.setattr(timeline, "KEPT", 4)


def idempotent_writes(node: SmallNode, name: str) -> None:
    node.ask(f"PUT /key/{name}", "v", f"Idempotency-Key: {name}")
    node.ask(f"DELETE /key/{name}")


def expiring_keys(node: SmallNode, name: str) -> None:
    node.ask(f"PUT /key/{name}?ttl=0.1", "v")
    node.ask("PUT /key/renewed?ttl=100", name)


def reads(node: SmallNode, name: str) -> None:
    node.ask(f"PUT /key/{name}", "v")
    node.ask(f"GET /key/{name}?level=none")
    node.ask(f"GET /key/{name}")
    node.ask(f"GET /key?prefix={name}")
    node.ask(f"DELETE /key?prefix={name}")


def unknown_paths_and_methods(node: SmallNode, name: str) -> None:
    node.ask(f"GET /{name}", code=404)
    node.ask(f"POST /v3/{name}", "{}", code=501)
    node.ask(f"M{name} /status", code=405)


def etcd_keys(node: SmallNode, name: str) -> None:
    node.etcd("kv/put", **kv(name, "v"))
    node.etcd("kv/deleterange", key=b64(name))


def leases(node: SmallNode, name: str) -> None:
    node.etcd("lease/grant", ID=int(name), TTL=10)
    node.etcd("kv/put", **kv(name, "v", lease=int(name)))
    node.etcd("lease/revoke", ID=int(name))


def watchers(node: SmallNode, name: str) -> None:
    node.abandon(f"GET /watch?prefix={name}")
    node.abandon("POST /v3/watch", json.dumps({"create_request": {"key": b64(name)}}))


def lock_waiters(node: SmallNode, name: str) -> None:
    if name == "1000":
        for lease in (1, 2):
            node.etcd("lease/grant", ID=lease, TTL=1000)
        node.etcd("lock/lock", name=b64("lock"), lease=1)
    node.abandon("POST /v3/lock/lock", json.dumps({"name": b64("lock"), "lease": 2}))


@pytest.mark.medium
@pytest.mark.parametrize(
    "workload",
    [
        idempotent_writes,
        expiring_keys,
        reads,
        unknown_paths_and_methods,
        etcd_keys,
        leases,
        watchers,
        lock_waiters,
    ],
)
def test_requests_leave_nothing_behind(
    workload: Callable[[SmallNode, str], None],
) -> None:
    node = SmallNode()
    growth = growth_per_round(node, lambda n: workload(node, str(1000 + n)), SIZE)
    assert growth < NOISE_BYTES


@pytest.mark.medium
def test_grpc_calls_and_watches_leave_nothing_behind() -> None:
    node = SmallNode()
    client = Client(node)
    stream = client.begin("Watch/Watch")

    def churn(number: int) -> None:
        key = b"%04d" % number
        client.send(stream, framed(message((1, message((1, key))))))
        assert client.put(key).status == (0, "")
        client.call("KV/DeleteRange", message((1, key)))
        client.send(stream, framed(message((2, message((1, number))))))

    assert growth_per_round(node, churn, SIZE) < NOISE_BYTES


@pytest.mark.medium
def test_former_members_leave_nothing_behind() -> None:
    """Some deployments give each new process a new id."""
    group = ServerGroup(policy=SNAPSHOTS, tuning=TUNING)
    leader = group.first("a")
    events = timeline.Timeline(leader, group.clock)

    def churn(number: int) -> None:
        name = f"n{number:03}"
        group.join(name)
        events.poll()
        group.settled(leader.remove_server(name))
        group.ticks(2)
        group.kill(name)
        del group.machines[name]

    # The test's own machinery records all that happens.
    ignored = (
        leader._driver._storage,
        leader._driver._clock,
        group.cluster,
        group.disk("a"),
        group.monitor,
        group.world,
        group.network,
        group.clock,
        leader.address_book._peers,
    )
    assert growth_per_round(events, churn, 3, ignored) < NOISE_BYTES


def test_remote_calls_are_forgotten() -> None:
    calls = RemoteCalls(Clock().seconds, TUNING)
    growth = growth_per_round(
        calls, lambda n: calls.record(b"%04d" % n * 8, b"result"), SIZE
    )
    assert growth < 1


@pytest.mark.parametrize("pause", [0, 10])
def test_throttles_forget_addresses(pause: int) -> None:
    clock = Clock()
    logins, lines = login_throttle.LoginThrottle(clock), log_throttle.LogThrottle(clock)

    def churn(number: int) -> None:
        logins.add(f"{number:05}")
        lines.log(f"{number:05}", "refused", len)
        clock.advance(pause)

    assert growth_per_round((logins, lines), churn, SIZE) < 1
