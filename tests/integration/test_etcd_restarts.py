"""Watches that resume after a restart, side by side with etcd."""

import json
from contextlib import closing, contextmanager, suppress
from random import Random

import pytest

from tests.integration.etcd_fixtures import needs_etcd
from tests.tools.nodes import Connection
from tests.tools.ports import free_port
from tests.tools.processes import Program, until
from tests.tools.seeds import SEED

from .etcd_pair import Pair
from .etcd_requests import Revision

pytestmark = [pytest.mark.release, needs_etcd]

KEYS = [bytes([first, second]) for first in b"abcd" for second in b"123"]


@contextmanager
def running_etcd(directory, data, port, peer_port):
    client, peer = f"http://127.0.0.1:{port}", f"http://127.0.0.1:{peer_port}"
    line = [
        *("etcd", "--name", "etcd", "--data-dir", str(data)),
        *("--listen-client-urls", client, "--advertise-client-urls", client),
        *("--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer),
        *("--initial-cluster", f"etcd={peer}"),
    ]

    def answers():
        with suppress(OSError), closing(Connection(port)) as connection:
            return connection.ask("POST", "/v3/kv/range", {"key": "YQ=="}).status == 200

    with Program(directory, line=line).running():
        until(answers, "etcd answers")
        yield


def change(pair, random, count):
    for key in random.choices(KEYS, k=count):
        pair.compare(random.choice(("kv/put", "kv/deleterange")), {"key": key})


def replay(stream, last):
    """Return the events up to a revision and the last header's; ``None`` if refused."""
    events = []
    while not events or int(events[-1]["kv"]["mod_revision"]) < last:
        result = json.loads(stream.readline())["result"]
        if result.get("canceled"):
            return None
        events += result["events"]
    return {"events": events, "revision": result["header"]["revision"]}


def test_watch_gets_etcds_events_unless_a_snapshot_has_replaced_one(
    processes, tmp_path
):
    random, port = Random(SEED), free_port()
    etcd = tmp_path / "data", port, free_port()
    node = processes.start("node0")
    until(node.leads, "the node leads")
    with running_etcd(tmp_path / "before", *etcd):
        pair = Pair(port, node.http_port, random)
        change(pair, random, 60)
        # A backup is a snapshot, from which the node will restart.
        assert node.ask("GET", "/backup").status == 200
        revisions, snapshot = pair.revisions, pair.revisions.current
        change(pair, random, 10)
        pair.close()
    node.stop()
    node.start()
    until(node.leads, "the node leads")
    with running_etcd(tmp_path / "after", *etcd), closing(pair):
        puts = [{"request_put": {"key": key}} for key in KEYS]
        pair.compare("kv/txn", {"success": puts})
        last = Revision(revisions.current)
        pair.compare("kv/put", {"key": b"unwatched"})
        watches = []
        for key in random.choices(KEYS, k=60):
            fields = {"key": key, "prev_kv": random.random() < 0.5}
            if random.random() < 0.5:
                fields["range_end"] = key[:1] + b"9"
            start = Revision(random.randint(2, snapshot))
            watches.append(pair.watch({**fields, "start_revision": start}))
        outcomes = set()
        for watch in watches:
            expected = replay(watch.at_etcd, revisions.for_etcd(last))
            actual = replay(watch.at_hraftd, revisions.for_hraftd(last))
            is_lost = int(expected["events"][0]["kv"]["mod_revision"]) <= snapshot
            outcomes.add(actual is None)
            # A node can rebuild some of the events that its snapshot has replaced.
            if actual is not None or not is_lost:
                assert revisions.translate("", actual) == expected
        assert outcomes == {False, True}
        pair.etcd.close()
        pair.hraftd.close()
