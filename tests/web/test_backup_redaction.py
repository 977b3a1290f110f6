"""A backup holds the values that exist, and no others."""

from base64 import b64encode
from random import Random

import pytest
from attrs import evolve

from hraftd.common.tuning import DEFAULT_TUNING
from tests.tools.virtual_cluster import VirtualCluster

pytestmark = pytest.mark.medium


@pytest.fixture
def cluster(tmp_path):
    cluster = VirtualCluster(tmp_path, "a", has_class=True)
    cluster.tuning = evolve(DEFAULT_TUNING, chunk_bytes=300, checkpoint_chunk_bytes=40)
    cluster.boot()
    yield cluster
    cluster.kill("a")


def random_request(rng, value):
    """Return a request that may write this value, and may read or delete another."""
    key = rng.choice("abcd")
    encoded = {"key": b64encode(key.encode()).decode(), "prev_kv": True}
    get = {"get": rng.choice((key, f"etcd/key/{key}"))}
    return rng.choice(
        [
            (f"PUT /key/{key}", value.encode(), {}),
            (f"PUT /key/{key}", value.encode(), {"If-None-Match": "*"}),
            (f"DELETE /key/{key}", b"", {"If-Match": '"1"'}),
            ("POST /txn", {"then": [get, {"delete": key}]}, {}),
            ("POST /txn", {"then": [get, {"set": key, "value": value}]}, {}),
            ("POST /txn", {"then": [{"set": key, "value": value}, get]}, {}),
            (
                "POST /v3/kv/put",
                encoded | {"value": b64encode(value.encode()).decode()},
                {},
            ),
            ("POST /v3/kv/deleterange", encoded, {}),
        ]
    )


def without_values(content, gone):
    """Return a response without the fields that hold one of these values."""
    if isinstance(content, list):
        return [without_values(each, gone) for each in content]
    if not isinstance(content, dict):
        return content
    return {
        name: without_values(each, gone)
        for name, each in content.items()
        if name != "value" or not any(value in (each or "") for value in gone)
    }


@pytest.mark.parametrize("seed", range(3))
def test_backup_has_only_present_values_and_retries_keep_their_outcome(cluster, seed):
    rng = Random(seed)
    values = [f"<{rng.randbytes(8).hex()}>" for _ in range(80)]
    answered = []
    for number, value in enumerate(values):
        line, body, headers = random_request(rng, value)
        if "/v3/" in line:
            cluster.succeed(line, body)
        else:
            request = line, body, headers | {"Idempotency-Key": str(number)}
            answered.append((request, cluster.request(*request)))
    keys = cluster.succeed("GET /key").body.decode()
    gone = [value for value in values if value not in keys]
    assert any(value.encode() in it.body for _, it in answered for value in gone)

    backup = cluster.succeed("GET /backup").body
    assert [value for value in values if value.encode() not in backup] == gone
    for request, reply in answered:
        assert cluster.request(*request).body == reply.body
    cluster.succeed("POST /restore", backup)
    restored = cluster.succeed("GET /key").content["keys"]
    for request, reply in answered:
        retry = cluster.request(*request)
        assert retry.status == reply.status
        assert retry.content == without_values(reply.content, gone)
    assert cluster.succeed("GET /key").content["keys"] == restored
    cluster.succeed("POST /restore", cluster.succeed("GET /backup").body)
    assert cluster.request(*request).content == retry.content


def test_backup_does_not_name_deleted_etcd_keys(cluster):
    key = {"key": b64encode(b"alice").decode()}
    cluster.succeed("POST /v3/kv/put", key)
    cluster.succeed("POST /v3/kv/deleterange", key)
    assert b"alice" not in cluster.succeed("GET /backup").body
