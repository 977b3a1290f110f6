"""
Together equals alone: batching, sharing and forwarding change no caller's answer.

A group is three requests that compete for a key. The judge is the leader, which gets
them one at a time, in every order. Then all orders of all groups arrive at once, each
with a key of its own, and every group must end as one of its orders did alone.

Renewals share entries by rules of their own, so they also arrive in crowds.
"""

import json
import re
from functools import partial
from itertools import permutations
from random import Random

import pytest

from hraftd.common.tuning import DEFAULT_TUNING, Tuning
from hraftd.interfaces import ClientRequest
from hraftd.node.etcd_api.renewals import Renewals
from hraftd.node.gateway.forwarding import Forwarding
from hraftd.server.requests.proposals import Proposals
from tests.etcd_api.grpc import framed, message
from tests.laws.nodes import etcd, running
from tests.laws.probes import probing
from tests.laws.streams import GrpcStream
from tests.tools.seeds import SEED

pytestmark = pytest.mark.medium

#: Limits that a few writes reach, and sizes of values on both sides of them.
SMALL = Tuning(batch_keys=6, batch_bytes=600, batch_result_bytes=150, open_batches=2)
SIZES = 1, 1, 1, 140, 160, 300, 610

GROUPS, ORDERS = 5, list(permutations(range(3)))
LEASE, NO_LEASE, QUOTA = 7, 8, 1_000_000


def native_requests(first, key, value):
    put, delete = f"PUT /key/{key}?forward", f"DELETE /key/{key}?forward"
    swap = {"then": [{"get": key}, {"set": key, "value": value}]}
    is_first = {"if": [{"key": key, "value": first}], "else": [{"get": key}]}
    body, once = value.encode(), {"Idempotency-Key": key}
    return {
        "set": (put, body, {}),
        "set with a TTL": (f"{put}&ttl=600", body, {}),
        "create": (put, body, {"If-None-Match": "*"}),
        "replace": (put, body, {"If-Match": "*"}),
        "delete": (delete, b"", {}),
        "swap": ("POST /txn?forward", swap, {}),
        "compare": ("POST /txn?forward", swap | is_first, {}),
        "peek": ("POST /txn?forward", {"then": [{"get": key}]}, {}),
        "read": (f"GET /key/{key}?level=linearizable", b"", {}),
        "retry": (put, b"retried", once),
        "reuse": (put, body, once),
        "unreached": (put, body, {"Idempotency-Key": "u", "Hraftd-Since": 10**9}),
        "do not forward": (f"{put}=false", body, {}),
    }


def etcd_requests(first, key, value):
    put = {"key": key, "value": value}
    branches = {
        "success": [{"request_put": put}],
        "failure": [{"request_range": {"key": key}}],
    }
    is_first = {"key": key, "target": "VALUE", "value": first}
    is_absent = {"key": key, "target": "CREATE", "create_revision": 0}
    return {
        "set": etcd("kv/put", **put),
        "swap": etcd("kv/put", **put, prev_kv=True),
        "attach": etcd("kv/put", **put, lease=LEASE),
        "attach to nothing": etcd("kv/put", **put, lease=NO_LEASE),
        "touch": etcd("kv/put", key=key, ignore_value=True),
        "create": etcd("kv/txn", compare=[is_absent], **branches),
        "compare": etcd("kv/txn", compare=[is_first], **branches),
        "delete": etcd("kv/deleterange", key=key, prev_kv=True),
        "read": etcd("kv/range", key=key),
        "renew": etcd("lease/keepalive", ID=LEASE),
        "renew nothing": etcd("lease/keepalive", ID=NO_LEASE),
    }


def generate(rng, requests, sizes):
    """Return groups that use every kind: the kind, value and node of each request."""
    kinds = list(requests("", ""))
    kinds += rng.choices(kinds, k=3 * GROUPS - len(kinds))
    rng.shuffle(kinds)
    return [
        [(kinds.pop(), it * rng.choice(sizes), rng.choice("ab")) for it in "xyz"]
        for _ in range(GROUPS)
    ]


def outcome(replies):
    """
    Return what a group's callers were told, with its key's versions ranked.

    Other indexes are left out, since they also count the writes to other keys.
    """
    versions = set()

    def clean(part, name=""):
        if name in ("index", "revision", "mod_revision", "create_revision") and part:
            versions.add(int(part))
            return f"<{int(part)}>"
        if isinstance(part, list):
            return [clean(each) for each in part]
        if not isinstance(part, dict):
            return part
        omitted = {"header", "key", "set", "get", "delete", "remembered_seconds"}
        if part.keys() & {"ran", "deleted", "remembered_seconds"}:
            omitted.add("index")
        if "code" in part:
            omitted |= {"error", "message"}
        kept = sorted(part.keys() - omitted)
        return [(field, clean(part[field], field)) for field in kept]

    told = []
    for (line, key), reply in replies:
        content = json.loads(reply.body.replace(key.encode(), b"KEY"))
        if line.endswith("kv/put") and reply.status == 200:
            content["revision"] = content["header"]["revision"]
        told.append((reply.status, clean(content)))
    text = repr(told)
    for rank, version in enumerate(sorted(versions)):
        text = text.replace(f"<{version}>", f"version {rank}")
    return text


class Trial:
    """One order of a group, on a key of its own."""

    def __init__(self, cluster, requests, group, key):
        self.cluster, self.requests, self.key = cluster, requests, key
        self.group, self.exchanges = group, {}

    def send(self, kind, value="", node="a"):
        request = self.requests(self.key, value)[kind]
        return request[0], self.cluster.begin(*request, name=node)

    def begin(self, position, *, is_alone):
        kind, value, node = self.group[position]
        if is_alone and kind != "do not forward":
            node = "a"
        self.exchanges[position] = self.send(kind, value, node)
        return self.exchanges[position][1]

    def outcome(self):
        """Return the three answers, and the key's final state."""
        sent = [self.exchanges[position] for position in range(3)]
        finish = self.cluster.finish
        return outcome(
            ((line, self.key), finish(exchange))
            for line, exchange in [*sent, self.send("read")]
        )


def lower_the_quota(cluster):
    """Put the data so far over the quota that no delete of a trial makes room."""
    for number in range(3):
        cluster.succeed(f"PUT /key/ballast{number}?forward", b"b" * (QUOTA // 2))
    cluster.flags["quota-backend-bytes"] = str(QUOTA)
    cluster.restart()
    refusal = cluster.request("PUT /key/more?forward", b"m").content
    assert refusal["code"] == "quota_exceeded"


def is_shared(entry):
    """Return whether a log entry has the writes of several trials."""
    payload = entry.payload if isinstance(entry.payload, bytes) else b""
    return len(set(re.findall(rb"joint\d+-\d", payload))) > 1


def is_write(request):
    return isinstance(request, ClientRequest)


@pytest.mark.parametrize("requests", [native_requests, etcd_requests])
@pytest.mark.parametrize("setting", ["usual", "small limits", "distant", "full"])
def test_concurrent_requests_get_the_answers_of_some_serial_order(
    tmp_path, requests, setting
):
    rng = Random(f"{SEED} {setting}")
    tuning = SMALL if setting == "small limits" else DEFAULT_TUNING
    with running(tmp_path, "ab", tuning) as cluster:
        cluster.succeed(*etcd("lease/grant", ID=LEASE, TTL=600))
        # Overwrites share a margin beyond the quota, which the trials must not use up.
        sizes = [1] if setting == "full" else SIZES
        # Two results with the longer value exceed the small limit.
        first = "f" * (1 if setting == "full" else 100)
        requests = partial(requests, first)
        groups = generate(rng, requests, sizes)
        alone, together = (
            {
                (number, order): Trial(cluster, requests, group, f"{way}{number}-{i}")
                for number, group in enumerate(groups)
                for i, order in enumerate(ORDERS)
            }
            for way in ("alone", "joint")
        )
        for (number, _), trial in [*alone.items(), *together.items()]:
            if number:
                cluster.finish(trial.send("set", first)[1])
        if setting == "full":
            lower_the_quota(cluster)

        possible = [set() for _ in groups]
        for (number, order), trial in alone.items():
            for position in order:
                cluster.finish(trial.begin(position, is_alone=True))
            possible[number].add(trial.outcome())

        if setting == "distant":
            cluster.network.latency = 0.01
            cluster.wait(3)
        arrivals = rng.sample(list(together.items()), len(together))
        with probing() as probes:
            shared = {"a shared entry": lambda _, entry, __: is_shared(entry)}
            probes.watch(Proposals, "applied", shared)
            forwarded = {"a forwarded write": lambda _, it, __: is_write(it)}
            probes.watch(Forwarding, "_send", forwarded)
            exchanges = [
                trial.begin(position, is_alone=False)
                for (_, order), trial in arrivals
                for position in order
            ]
            cluster.until(lambda: all(each.is_over for each in exchanges))
            for (number, _), trial in together.items():
                assert trial.outcome() in possible[number], groups[number]


#: The numbers of renewals that are sent at once: every small one, and those around a
#: full transaction and a full request. A stream's first renewal goes ahead of the rest.
CROWDS = [*range(1, 21), *range(49, 54), *range(299, 304)]


def renew_on_a_stream(cluster, leases):
    stream = cluster.connect(
        GrpcStream(b"Lease/LeaseKeepAlive"), cluster.rng.choice("ab")
    )
    with cluster.user.running():
        stream.send(b"".join(framed(message((1, it))) for it in leases), is_last=True)
    cluster.until(lambda: stream.is_over, step=0.01)
    # Field 2 has the lease, and field 3 its TTL, unless that is 0.
    return [(it[2][0], sum(it[3])) for it in stream.responses]


def renew_on_connections(cluster, leases):
    exchanges = [cluster.begin(*etcd("lease/keepalive", ID=it)) for it in leases]
    results = [cluster.finish(each).content["result"] for each in exchanges]
    return [(int(it["ID"]), int(it.get("TTL", 0))) for it in results]


@pytest.mark.parametrize("etcd_batches", [True, False])
def test_concurrent_renewals_get_the_answers_that_they_get_alone(
    tmp_path, etcd_batches
):
    """The leases are in no order, and have different TTLs, or have ended in any way."""
    rng, tuning = Random(SEED), Tuning(etcd_batches=etcd_batches)
    with running(tmp_path, "ab", tuning) as cluster, probing() as probes:
        leases = rng.sample(range(1, 2**40), max(CROWDS))
        ttls = {
            it: rng.choice([1, *rng.sample(range(600, 900), 5)]) for it in leases[20:]
        }
        grants = [etcd("lease/grant", ID=it, TTL=ttl) for it, ttl in ttls.items()]
        for exchange in [cluster.begin(*each) for each in grants]:
            assert cluster.finish(exchange).status == 200
        for lease in [it for it in ttls if ttls[it] > 1][:20]:
            cluster.succeed(*etcd("lease/revoke", ID=lease))
        cluster.wait(2)
        alone = {it: renew_on_connections(cluster, [it])[0] for it in leases}

        few = tuning.few_leases
        sizes = {
            f"{size} renewals in a request": lambda _, it, *__, size=size: (
                len(it) == size
            )
            for size in (few, few + 1, 8 * few, 8 * few + 1, 50, 51, 300)
        }
        probes.watch(Renewals, "renew", sizes)
        for size in rng.sample(CROWDS, len(CROWDS)):
            crowd = rng.sample(leases, size)
            # Repeats share the request of a renewal that is still waiting.
            crowd += crowd[1 : rng.randint(1, 3)]
            expected = [alone[it] for it in crowd]
            assert renew_on_a_stream(cluster, crowd) == expected
            if size < 100:
                assert renew_on_connections(cluster, crowd) == expected


def test_delete_makes_no_room_for_the_inserts_that_share_its_entry(tmp_path):
    with running(tmp_path, "a") as cluster:
        for number in range(10):
            cluster.succeed(f"PUT /key/old{number}", b"o" * 1000)
        lower_the_quota(cluster)
        exchanges = [
            cluster.begin(line)
            for number in range(10)
            for line in (f"DELETE /key/old{number}", f"PUT /key/new{number}")
        ]
        assert [cluster.finish(each).status for each in exchanges] == [200, 409] * 10
