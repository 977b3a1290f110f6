"""Histories through etcd's API are linearizable, and the checker finds anomalies."""

import sys
from contextlib import ExitStack, closing
from typing import TYPE_CHECKING

import pytest
from attrs import evolve

from tests.faults.durations import SECONDS
from tests.tools.etcd_json import prefix
from tests.tools.nodes import Connection
from tests.tools.processes import until
from tests.tools.seeds import SEED

from .cluster import FaultyCluster
from .etcd_clients import EtcdClients, record, watch_events
from .etcd_model import ANCHORS, NO_LEASE, Call, Summary, ViolationError, check
from .run import Plan, check_log, inject_faults

if TYPE_CHECKING:
    from pathlib import Path

    from tests.tools.etcd_json import Message
    from tests.tools.nodes import NodeProcess

pytestmark = pytest.mark.release


def until_answered(
    node: NodeProcess, method: str, request: Message, to: list[Call]
) -> Call:
    """Repeat a request until it has a response, and add all attempts to a history."""

    def attempt() -> Call | None:
        with closing(Connection(node.http_port)) as connection:
            call = record(connection, method, request)
        if call is None:
            return None
        to.append(call)
        return call if call.revision else None

    answered: Call = until(attempt, f"{node.id} answers {method}")
    return answered


@pytest.mark.skipif(sys.platform == "win32", reason="needs SIGSTOP")
def test_history_is_linearizable_despite_kills_and_pauses(tmp_path: Path) -> None:
    """Clients use ranges, transactions and leases at all three nodes."""
    print(f"the logs of the nodes are in {tmp_path}")
    plan = Plan(SEED, ["killed", "frozen"], seconds=5 * SECONDS)
    # After a restart from a snapshot, a watch could not begin at the first revision.
    cluster = FaultyCluster(
        tmp_path, plan.seed, options=("--snapshot-threshold", "1000000")
    )
    with ExitStack() as ending:
        ending.callback(cluster.end)
        nodes = cluster.cluster(plan.nodes)
        clients = EtcdClients(nodes, plan.seed)
        history = clients.history
        with clients:
            clients.wait_for_more(300)
            faults = inject_faults(plan, cluster, clients)
            cluster.heal()
            clients.wait_for_more(300)
        until(
            lambda: (
                not until_answered(
                    nodes[0], "kv/range", prefix(ANCHORS), history
                ).response
            ),
            "all leases expire",
        )
        last = until_answered(nodes[0], "kv/put", {"key": "z", "value": "z"}, history)
        events, *others = (watch_events(node, 1, last.revision) for node in nodes)
        for node in nodes:
            check_log(node)
    assert others == [events, events]
    summary = check(history, events)
    unknown = sum(call.response is None for call in history)
    print(f"{faults}: {len(history)} calls, {unknown} unknown, {summary}")
    assert unknown
    assert summary.expired


# The checker, on a handwritten history.


def stored(key: str, revision: int, **more: int) -> Message:
    revisions = {"create_revision": revision, "mod_revision": revision}
    return {"key": key, "value": f"v{revision}", "version": 1, **revisions, **more}


def put(kv: Message) -> Message:
    return {name: kv[name] for name in ("key", "value", "lease") if name in kv}


def deleted(key: str, revision: int) -> Message:
    return {"type": "DELETE", "kv": {"key": key, "mod_revision": revision}}


def ran(*responses: Message, kind: str = "range") -> Message:
    parts = [{f"response_{kind}": response} for response in responses]
    return {"succeeded": True, "responses": parts}


def found(kv: Message) -> Message:
    return {"kvs": [kv], "count": 1}


ANCHOR, LOCK = stored(f"{ANCHORS}7", 2, lease=7), stored("locks/0", 3, lease=7)
A, B, RIVAL = stored("a/0", 4), stored("b/0", 4), stored("locks/1", 6)
LEASE = {"ID": 7, "TTL": 10}
IS_FREE = prefix("locks/") | {
    "target": "CREATE",
    "result": "EQUAL",
    "create_revision": 0,
}
TAKE = {"compare": [IS_FREE], "success": [{"request_put": put(LOCK)}]}
TAKE_TOO = {"compare": [IS_FREE], "success": [{"request_put": put(RIVAL)}]}
PUT_BOTH = {"success": [{"request_put": put(A)}, {"request_put": put(B)}]}
READ_BOTH = {"success": [{"request_range": prefix(each)} for each in ("a/", "b/")]}

CALLS = {
    "grant": Call("lease/grant", LEASE, 0, 1, LEASE, 1),
    "anchor": Call("kv/put", put(ANCHOR), 2, 3, {}, 2),
    "lock": Call("kv/txn", TAKE, 4, 5, ran({}, kind="put"), 3),
    "unknown": Call("kv/txn", PUT_BOTH, 6),
    "read": Call("kv/txn", READ_BOTH, 7, 8, ran(found(A), found(B)), 4),
    "renew": Call("lease/keepalive", {"ID": 7}, 9, 10, LEASE, 3),
    "rival": Call("kv/txn", TAKE_TOO, 11, 12, {}, 4),
    "late": Call("lease/revoke", {"ID": 7}, 13, 20, NO_LEASE),
    "free": Call("kv/range", prefix("locks/"), 14, 21, {}, 7),
}
EVENTS = {
    2: [{"kv": ANCHOR}],
    3: [{"kv": LOCK}],
    4: [{"kv": A}, {"kv": B}],
    7: [deleted(ANCHOR["key"], 7), deleted(LOCK["key"], 7)],
}

#: For each anomaly: the changes to the calls, the changes to the events, and the
#: expected error.
ANOMALIES = {
    "torn read": ({"read": {"response": ran(found(A), {})}}, {}, "wrong response"),
    "stale read": (
        {"read": {"response": ran({}, {}), "revision": 2}},
        {},
        "stale",
    ),
    "phantom": (
        {"rival": {"response": ran({}, kind="put"), "revision": 6}},
        {6: [{"kv": RIVAL}]},
        "wrong events",
    ),
    "revision without a change": ({"rival": {"revision": 6}}, {}, "no key has changed"),
    "renewal of an ended lease": (
        {"renew": {"invoked": 22, "responded": 23}},
        {},
        "the lease was gone",
    ),
    "lost write": ({}, {3: []}, "wrong events"),
    "half a transaction": ({}, {4: [{"kv": A}]}, "wrong events"),
    "effect before the call": ({"unknown": {"invoked": 9}}, {}, "stale"),
    "key outlives its lease": ({}, {7: [deleted(ANCHOR["key"], 7)]}, "wrong events"),
    "early expiry": ({"free": {"responded": 15}}, {}, "expired early"),
    "live lease not found": (
        {"late": {"invoked": 7, "responded": 8}},
        {},
        "the lease existed",
    ),
}


def test_checker_accepts_a_correct_history() -> None:
    assert check([*CALLS.values()], EVENTS) == Summary(settled=1, expired=1)


@pytest.mark.parametrize("anomaly", ANOMALIES)
def test_checker_detects_each_anomaly(anomaly: str) -> None:
    changes, events, complaint = ANOMALIES[anomaly]
    calls = [evolve(call, **changes.get(name, {})) for name, call in CALLS.items()]
    with pytest.raises(ViolationError, match=f"^{complaint}"):
        check(calls, EVENTS | events)
