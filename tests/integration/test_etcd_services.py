"""Locks, elections and the descriptions of a cluster, side by side with etcd."""

import json
from contextlib import closing
from http.client import HTTPConnection
from random import Random

import pytest

from tests.etcd_api import b64
from tests.integration.etcd_fixtures import EVERYTHING, etcd_port, needs_etcd, pair
from tests.tools.nodes import Connection, leader_among
from tests.tools.ports import free_port
from tests.tools.processes import DEADLINE, until
from tests.tools.seeds import SEED

from .etcd_requests import Revision
from .programs import Etcdctl, background, needs

pytestmark = [pytest.mark.release, needs_etcd]

__all__ = ["etcd_port", "pair"]


def begin(port, path, **fields):
    """Send a request, without waiting for its response."""
    connection = HTTPConnection("127.0.0.1", port, timeout=DEADLINE)
    connection.request("POST", f"/v3/{path}", json.dumps(fields))
    return connection


def post(port, path, **fields):
    with closing(Connection(port)) as connection:
        return connection.ask("POST", f"/v3/{path}", fields).content


def wait_for_queue(port, length):
    span = {"key": b64("q/"), "range_end": b64("q0")}
    until(
        lambda: post(port, "kv/range", **span).get("count") == str(length),
        f"the queue has {length} keys",
    )


def test_random_calls_that_need_not_wait_get_etcds_responses(pair):
    random, leaders = Random(SEED), []
    for lease in range(1, 60):
        pair.compare("lease/grant", {"ID": lease, "TTL": 3600})
        name, value = random.choice([b"", b"q", b"\xff"]), b"v" * random.randrange(3)
        if "kv" not in pair.compare("election/leader", {"name": name}):
            fields = {"name": name, "lease": lease}
            if random.random() < 0.5:
                pair.compare("lock/lock", fields)
            else:
                pair.compare("election/campaign", {**fields, "value": value})
            rev = Revision(pair.revisions.current)
            leaders.append({**fields, "key": b"%b/%x" % (name, lease), "rev": rev})
        leader = random.choice(leaders[-4:])
        calls = [
            ("election/proclaim", {"leader": leader, "value": value}),
            ("election/resign", {"leader": leader}),
            ("election/resign", {}),
            ("lock/unlock", {"key": leader["key"]}),
        ]
        pair.compare(*random.choice(calls))
        pair.compare("kv/range", EVERYTHING)
    assert len(leaders) > 5


def test_candidates_wait_leave_and_are_observed_as_in_etcd(pair):
    for port in pair.ports:
        calls = []
        for length, value in enumerate(("first", "leaves", "last"), 1):
            calls += [begin(port, "election/campaign", name=b64("q"), value=b64(value))]
            wait_for_queue(port, length)
        first, leaves, last = calls
        observer = begin(port, "election/observe", name=b64("q"))
        with closing(first), closing(last), closing(observer):
            lines = observer.getresponse()
            leaves.close()
            wait_for_queue(port, 2)
            leader = json.load(first.getresponse())["leader"]
            post(port, "election/proclaim", leader=leader, value=b64("news"))
            post(port, "election/resign", leader=leader)
            for value in ("first", "news", "last"):
                seen = json.loads(lines.readline())["result"]["kv"]
                assert seen["value"] == b64(value)
            assert json.load(last.getresponse())["leader"]["key"] == seen["key"]


@pytest.mark.parametrize("role", ["leader", "follower"])
def test_waiter_leaves_the_queue_when_its_node_stops(processes, role):
    nodes = processes.cluster(3)
    leader = leader_among(nodes)
    follower, survivor = (node for node in nodes if node is not leader)
    stopping, port = leader if role == "leader" else follower, survivor.http_port
    holder, waiter = (post(port, "lease/grant", TTL=3600)["ID"] for _ in range(2))
    key = post(stopping.http_port, "lock/lock", name=b64("q"), lease=holder)["key"]
    call = begin(stopping.http_port, "lock/lock", name=b64("q"), lease=waiter)
    with closing(call):
        wait_for_queue(stopping.http_port, 2)
        stopping.stop()
        assert call.getresponse().status == 504
    wait_for_queue(port, 1)
    assert post(port, "election/leader", name=b64("q"))["kv"]["key"] == key


@needs("etcdctl", "etcd")
def test_the_service_and_gos_client_exclude_each_other(processes, tmp_path):
    [node] = processes.cluster(1)
    port = node.http_port
    key = post(port, "lock/lock", name=b64("q"))["key"]
    with background(tmp_path / "go", Etcdctl([node]).line("lock", "q")) as go:
        wait_for_queue(port, 2)
        with closing(begin(port, "lock/lock", name=b64("q"))) as last:
            wait_for_queue(port, 3)
            assert "q/" not in go.log
            post(port, "lock/unlock", key=key)
            until(lambda: "q/" in go.log, "etcdctl has the lock")
            released = post(port, "lock/unlock", key=b64(go.log.split()[-1]))["header"]
            acquired = json.load(last.getresponse())["header"]
            assert int(acquired["revision"]) >= int(released["revision"])


def description(port):
    """Return what programs conclude from a server's status, members and version."""
    status = post(port, "maintenance/status")
    members = post(port, "cluster/member/list")["members"]
    header = status["header"]
    [me] = (each for each in members if each["ID"] == header["member_id"])
    with closing(Connection(port)) as connection:
        versions = connection.ask("GET", "/version").content
    assert versions["etcdserver"] == status["version"]
    assert 0 < int(status["dbSizeInUse"]) <= int(status["dbSize"])
    for since_etcd_3_6 in "storageVersion", "dbSizeQuota":
        status.pop(since_etcd_3_6, None)
    return {
        "fields": [sorted(each) for each in (status, header, me)],
        "errors": status.get("errors"),
        "leads": status.get("leader") == me["ID"],
        "learners": sum("isLearner" in each for each in members),
        "same term": status["raftTerm"] == header["raft_term"],
        "all applied": status["raftIndex"] == status["raftAppliedIndex"],
        "no patch level": versions["etcdcluster"].endswith(".0"),
    }


def test_cluster_is_described_as_by_etcd(processes, etcd_port):
    def alike(when, **expected):
        def agree():
            theirs, ours = description(etcd_port), description(node.http_port)
            print(theirs, ours, sep="\n")
            return theirs == ours == ours | expected

        until(agree, f"the descriptions agree {when}")

    def add_to_etcd(**fields):
        urls = [f"http://127.0.0.1:{free_port()}"]
        return post(etcd_port, "cluster/member/add", peerURLs=urls, **fields)["member"]

    [node] = processes.cluster(1)
    alike("on a new cluster", leads=True)

    learner = add_to_etcd(isLearner=True)
    replica = processes.start("replica", join=[node.http], options=["--nonvoter"])
    alike("with a non-voter", learners=1)
    until(
        lambda: post(replica.http_port, "maintenance/status").get("isLearner"),
        "the non-voter says so itself",
    )

    post(etcd_port, "cluster/member/remove", ID=learner["ID"])
    assert node.ask("DELETE", "/nodes/replica").status == 200
    add_to_etcd()
    voter = processes.start("voter", join=[node.http])
    until(voter.is_voter, "the second node votes")
    voter.kill()
    # This entry cannot be committed, so raftIndex must not count it.
    with closing(begin(node.http_port, "kv/put", key=b64("k"))):
        alike("without a leader", errors=["etcdserver: no leader"])
