"""Real nodes that write, or only read, the entries that etcd's writes share."""

import sys
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.tools.etcd_json import decoded, encoded
from tests.tools.nodes import leader_among, until_caught_up, until_compared

pytestmark = pytest.mark.release


def put_concurrently(nodes, count=90):
    """Put one key through all nodes, and return the revisions."""

    def put(number):
        node = nodes[number % len(nodes)]
        answer = node.ask("POST", "/v3/kv/put", encoded({"key": "a"}))
        assert answer.status == 200, answer
        return int(answer.content["header"]["revision"])

    with ThreadPoolExecutor(30) as pool:
        return sorted(pool.map(put, range(count)))


@pytest.mark.parametrize("released", ["1.1.0"], indirect=True)
def test_cluster_goes_on_after_it_stops_sharing_entries(processes, released):
    nodes = processes.cluster(3)
    revisions = put_concurrently(nodes)
    for node in nodes:
        assert node.ask("POST", "/snapshot").status == 200
    revisions += put_concurrently(nodes)
    backup = leader_among(nodes).ask("GET", "/backup").body
    assert revisions[-1] > until_caught_up(nodes), "no entry was shared"

    for node in nodes:
        node.stop()
        node.prefix = sys.executable, str(released)
        node.start()
        leader_among(nodes)
        revisions += put_concurrently(nodes)
    until_compared(nodes)
    for node in nodes:
        read = node.ask("POST", "/v3/kv/range", encoded({"key": "a"}))
        [found] = decoded(read.content)["kvs"]
        assert int(found["version"]) == len(revisions)
        assert int(found["mod_revision"]) == revisions[-1]

    assert leader_among(nodes).ask("POST", "/restore", backup).status == 200
    revisions += put_concurrently(nodes)
    assert revisions == sorted(set(revisions))
    processes.assert_no_alarm()
