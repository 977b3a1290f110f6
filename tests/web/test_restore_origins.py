"""Which clusters accept which backups."""

import json
from base64 import b64encode

import pytest

from hraftd.client import Refused
from hraftd.node.gateway.backups.origin import was_restored_from
from hraftd.node.recovery import stopped_node
from tests.tools.virtual_cluster import VirtualCluster

pytestmark = pytest.mark.medium


@pytest.fixture
def new(tmp_path):
    """Return a function that starts another cluster of one node."""
    clusters = []

    def start(*, has_class=False):
        number = len(clusters)
        cluster = VirtualCluster(tmp_path / str(number), "a", has_class=has_class)
        cluster.flags["initial-cluster-token"] = str(number)
        cluster.rng.seed(number)
        clusters.append(cluster)
        cluster.boot()
        return cluster

    yield start
    for cluster in clusters:
        cluster.kill("a")


def backup_of(cluster):
    cluster.write("a", "data")
    return cluster.succeed("GET /backup").body


def accepts(cluster, backup):
    reply = cluster.request("POST /restore", backup)
    assert reply.status == 200 or "--allow-other-cluster" in reply.content["error"]
    return reply.status == 200


def test_unrelated_backup_needs_the_option(new):
    backup, cluster = backup_of(new()), new()
    cluster.write("a", "order")
    log = cluster.nodes["a"].server.consensus.log
    length = log.last_index

    def restore(**options):
        blocks = iter((backup, b""))
        return cluster.ask(
            "a", lambda it: it.restore(lambda _: next(blocks), **options)
        )

    with pytest.raises(Refused, match="allow_other_cluster=True"):
        restore()
    assert log.last_index == length
    assert restore(allow_other_cluster=True).keys == 1
    assert not cluster.has("a", "order")
    cluster.succeed("POST /restore?allow_other_cluster", backup_of(new()))


def test_running_programs_leave_a_cluster_new(new):
    backup, cluster = backup_of(new()), new()
    cluster.ask("a", lambda it: it.lock("job", 3600).__aenter__())
    cluster.ask("a", lambda it: it.semaphore("pool", 2, 3600).__aenter__())
    cluster.ask("a", lambda it: it.present("web/1", "here", 300).__aenter__())
    cluster.succeed("POST /v3/lease/grant", {"ID": 7, "TTL": 3600})
    cluster.succeed("POST /v3/kv/put", {"key": b64encode(b"k").decode(), "lease": 7})
    assert accepts(cluster, backup)


@pytest.mark.parametrize(
    ("line", "body"),
    [
        ("PUT /key/session?ttl=1h", b"v"),
        ("PUT /key/etcd/own", b"v"),
        ("POST /v3/kv/put", {"key": b64encode(b"k").decode()}),
    ],
)
def test_any_lasting_key_counts_even_after_many_brief_ones(new, line, body):
    backup, cluster = backup_of(new()), new()
    cluster.succeed("POST /key?ttl=60", {f"a{number}": "" for number in range(5000)})
    cluster.succeed(line, body)
    assert not accepts(cluster, backup)


def test_object_counts_once_a_command_has_run(new):
    source, used, unused = (new(has_class=True) for _ in range(3))
    for cluster in source, used:
        cluster.succeed("POST /call/add", {"name": "x"})
    backup = backup_of(source)
    assert not accepts(used, backup)
    assert accepts(unused, backup)


def test_cluster_accepts_backups_of_its_sources_but_not_of_its_copies(new):
    first, second, third = new(), new(), new()
    oldest = backup_of(first)
    assert accepts(second, oldest)
    later = backup_of(second)
    assert accepts(third, later)
    for backup in backup_of(third), oldest, later, oldest:
        assert accepts(third, backup)
    assert not accepts(first, later)


def test_undoing_a_wrong_restore_ends_the_relation(new):
    cluster = new()
    own, other = backup_of(cluster), backup_of(new())
    cluster.succeed("POST /restore?allow_other_cluster", other)
    assert accepts(cluster, own)
    assert not accepts(cluster, other)


def test_relations_outlast_recoveries(new):
    backups, cluster = [backup_of(new())], new()
    assert accepts(cluster, backups[0])
    for _ in range(2):
        backups.append(backup_of(cluster))
        stopped = cluster.stop("a")
        cluster.until(lambda stopped=stopped: stopped.called)
        cluster.kill("a")
        cluster.wait(60)
        with stopped_node(cluster.directory / "a") as node:
            node.replace_members(node.as_only_member(), cluster.time_of_day())
        cluster.boot()
    assert all(accepts(cluster, backup) for backup in backups)


def test_long_line_of_descent_is_cut_off(new):
    first, line, rest = backup_of(new()).split(b"\n", 2)

    def with_origins(origins):
        header = json.dumps(json.loads(line) | {"origins": origins})
        return b"\n".join((first, header.encode(), rest))

    cluster = new()
    assert cluster.request("POST /restore", with_origins(["+1"])).status == 400
    assert accepts(cluster, with_origins([f"{number:08x}" for number in range(100)]))
    assert len(cluster.nodes["a"].gateway.store.origins) == 8


def test_only_a_separate_cluster_counts_as_the_source_of_a_restore(new):
    source, copy = new(), new()
    assert accepts(copy, backup_of(source))
    # Now the source is among its own origins.
    source.succeed("POST /restore?allow_other_cluster", backup_of(copy))
    node = source.nodes["a"]
    ours, theirs = node.server.cluster_id, copy.nodes["a"].server.cluster_id
    found = [
        was_restored_from(it, ours, node.gateway.store) for it in (theirs, ours, "x")
    ]
    assert found == [True, False, False]
