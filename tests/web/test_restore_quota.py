"""Which backups fit the quota, and what becomes of an upload that is abandoned."""

import json
from math import inf
from random import Random

import pytest
from twisted.internet.error import ConnectionLost
from twisted.internet.task import Clock
from twisted.python.failure import Failure

from hraftd.common.tuning import Tuning
from hraftd.node.gateway.backups.stale_uploads import StaleUploads
from tests.etcd_api import b64
from tests.tools.site_cluster import SiteCluster
from tests.web import Answer, Browser, OneNode, connect

QUOTA = 200_000
TUNING = Tuning(
    chunk_bytes=20_000, leaf_bytes=10_000, etcd_step_keys=3, stale_upload_ms=10_000
)
UPLOADED = b"uploaded"


class NodeWithQuota(OneNode):
    def __init__(self, quota: float = QUOTA) -> None:
        self.quota = quota
        super().__init__(Clock(), TUNING, quota_bytes=lambda: self.quota)
        self._browser = Browser(self.site, self.clock)

    def ask(self, *request: object, **more: object) -> Answer:
        pending = self._browser.start(*request, **more)
        for _ in range(1000):
            if not pending.called:
                self._browser.network.settle(0.005)
        return pending.result

    def etcd(self, path: str, **fields: object) -> Answer:
        return self.ask("POST", f"/v3/{path}", json.dumps(fields).encode())

    def fill(self, size: int, lease: int = 0, prefix: str = "k") -> None:
        if lease:
            self.etcd("lease/grant", ID=lease, TTL=3600)
        for number in range(size // 10_000):
            key, value = b64(f"{prefix}{number}"), b64("uploaded" * 1200)
            assert self.etcd("kv/put", key=key, value=value, lease=lease).code == 200

    def backup(self) -> bytes:
        return self.ask("GET", "/backup").body

    def restore(self, backup: bytes) -> Answer:
        return self.ask("POST", "/restore", backup)

    def begin_upload(self, backup: bytes):
        """Send two thirds of a backup, and return the connection."""
        channel, _ = connect(self.site)
        head = b"POST /restore HTTP/1.1\r\nHost: x\r\nContent-Length: %d\r\n\r\n"
        channel.dataReceived(head % len(backup) + backup[: len(backup) * 2 // 3])
        return channel

    def wait(self, seconds: int) -> None:
        self.clock.pump([0.025] * 40 * seconds)


def backup_of(size: int, quota: float = QUOTA, lease: int = 0) -> bytes:
    node = NodeWithQuota(quota)
    node.fill(size, lease)
    return node.backup()


def as_in_0_8(backup: bytes) -> bytes:
    first, line, rest = backup.split(b"\n", 2)
    header = json.loads(line)
    del header["data_bytes"], header["quota_bytes"]
    return b"\n".join([first, json.dumps(header).encode(), rest])


@pytest.mark.medium
@pytest.mark.parametrize("seed", range(6))
def test_cluster_and_its_twin_restore_its_backup(seed: int) -> None:
    rng, node = Random(seed), NodeWithQuota()
    node.etcd("lease/grant", ID=1, TTL=3600)
    for number in range(120):
        key, value = f"k{rng.randrange(40)}", "v" * rng.choice((10, 3000, 20_000))
        match rng.randrange(4):
            case 0:
                node.etcd("kv/put", key=b64(key), value=b64(value), lease=1)
            case 1:
                # The response is remembered, and so is part of the backup.
                body = json.dumps({"then": [{"get": key}] * 20}).encode()
                node.ask("POST", "/txn", body, headers={"Idempotency-Key": f"{number}"})
            case _:
                query = rng.choice(("", "?ttl=1h"))
                node.ask("PUT", f"/key/{key}{query}", value.encode())
    node.quota = rng.choice((QUOTA, QUOTA // 4))
    backup = node.backup()
    assert len(backup) > 2 * QUOTA
    assert node.restore(backup).code == 200
    node.ask("DELETE", "/key?prefix=k")
    assert node.restore(backup).code == 200
    assert NodeWithQuota(node.quota).restore(backup).code == 200
    assert NodeWithQuota(QUOTA).restore(as_in_0_8(backup)).code == 200


def test_header_gives_the_size_of_the_snapshot_despite_later_writes() -> None:
    cluster = SiteCluster()
    cluster.ask("a", "PUT", "/key/early", b"v" * 5000)
    size = cluster.ask("a", "GET", "/status").json["data_bytes"]
    disk = cluster.group.disk("a")
    disk.hold("snapshot")
    pending = cluster.start("a", "GET", "/backup")
    cluster.network.settle(0.025, 0.025)
    cluster.ask("a", "PUT", "/key/late", b"v" * 5000)
    disk.release()
    backup = cluster.wait(pending).body
    assert b"late" not in backup
    assert json.loads(backup.split(b"\n")[1])["data_bytes"] == size


@pytest.mark.medium
@pytest.mark.parametrize("quota", [inf, 4 * QUOTA])
@pytest.mark.parametrize("is_old", [False, True])
def test_backup_of_a_larger_cluster_is_refused(quota: float, is_old: bool) -> None:
    backup, node = backup_of(2 * QUOTA, quota), NodeWithQuota()
    index = node.server.last_applied
    refused = node.restore(as_in_0_8(backup) if is_old else backup)
    assert (refused.code, refused.json["code"]) == (409, "quota_exceeded")
    assert (node.server.last_applied > index) == is_old
    assert UPLOADED not in b"".join(node.store.snapshot())


@pytest.mark.medium
def test_leased_keys_that_stay_count_towards_the_quota() -> None:
    backup, node = backup_of(180_000), NodeWithQuota()
    node.fill(150_000, lease=1, prefix="other")
    refused = node.restore(backup)
    assert (refused.code, refused.json["code"]) == (409, "quota_exceeded")
    assert "so revoke the leases" in refused.json["error"]
    node.etcd("lease/revoke", ID=1)
    assert node.restore(backup).code == 200


@pytest.mark.medium
@pytest.mark.parametrize(("lease", "prefix"), [(0, "k"), (2, "other")])
def test_keys_that_a_restore_leaves_out_do_not_count(lease: int, prefix: str) -> None:
    backup, node = backup_of(180_000, lease=lease), NodeWithQuota()
    node.fill(150_000, lease=1, prefix=prefix)
    assert node.restore(backup).code == 200
    assert node.store.data_bytes <= QUOTA


@pytest.mark.medium
@pytest.mark.parametrize("chunks", [1, 2, 5])
def test_upload_is_dropped_if_its_client_leaves_while_a_chunk_is_in_flight(
    chunks: int,
) -> None:
    node, commands = NodeWithQuota(), []

    def leave(command: bytes) -> None:
        commands.append(UPLOADED in command)
        if commands[-1] and sum(commands) == chunks:
            node.clock.callLater(0, channel.connectionLost, Failure(ConnectionLost()))

    node.server.admission.check_command = leave
    channel = node.begin_upload(backup_of(180_000))
    node.wait(1)
    assert UPLOADED not in b"".join(node.store.snapshot())


def test_replaced_data_is_freed_without_further_writes() -> None:
    node = NodeWithQuota()
    node.fill(180_000)
    assert node.restore(backup_of(0)).code == 200
    node.wait(1)
    assert not node.store.free_garbage()


def test_upload_is_dropped_on_a_full_disk() -> None:
    node = NodeWithQuota()
    channel = node.begin_upload(backup_of(100_000))
    node.wait(1)
    node.server.health.record_disk_space(10_000)
    channel.connectionLost(Failure(ConnectionLost()))
    node.wait(1)
    assert not node.store.is_restoring


def test_leader_drops_an_upload_that_stands_still() -> None:
    node = NodeWithQuota()
    StaleUploads(node.gateway, node.clock).startService()
    node.begin_upload(backup_of(100_000))
    node.wait(11)
    assert node.store.is_restoring
    assert UPLOADED not in node.backup()
    node.wait(10)
    assert not node.store.is_restoring


@pytest.mark.medium
def test_leader_keeps_a_slow_upload() -> None:
    node, backup = NodeWithQuota(), backup_of(180_000)
    StaleUploads(node.gateway, node.clock).startService()
    channel = node.begin_upload(backup)
    for start in range(len(backup) * 2 // 3, len(backup), 20_000):
        node.wait(9)
        channel.dataReceived(backup[start : start + 20_000])
    node.wait(1)
    assert node.etcd("kv/range", key=b64("k0")).json["count"] == "1"


def test_failed_restore_does_not_cancel_the_one_that_displaced_it() -> None:
    node, backup = NodeWithQuota(), backup_of(100_000)
    first = node.begin_upload(backup)
    node.wait(1)
    second = node.begin_upload(backup)
    node.wait(1)
    first.connectionLost(Failure(ConnectionLost()))
    node.wait(1)
    second.dataReceived(backup[len(backup) * 2 // 3 :])
    node.wait(1)
    assert node.etcd("kv/range", key=b64("k0")).json["count"] == "1"


def test_restore_borrows_from_the_budget_for_responses() -> None:
    node = NodeWithQuota()
    budget = node.site.output_budget
    budget.limit = QUOTA
    channel = node.begin_upload(backup_of(100_000))
    node.wait(1)
    assert not budget.take(QUOTA // 2)
    assert not budget.is_full
    channel.connectionLost(Failure(ConnectionLost()))
    node.wait(1)
    assert budget.take(QUOTA // 2)


@pytest.mark.medium
@pytest.mark.parametrize("release", ["0.8.0", "0.9.0", "current"])
def test_backup_with_non_ascii_keys_is_measured_as_by_its_release(release) -> None:
    source, node = NodeWithQuota(inf), NodeWithQuota()
    pairs = {f"\U0001f600{number:0500}": "" for number in range(200)}
    assert source.ask("POST", "/key", json.dumps(pairs).encode()).code == 200
    size, backup = source.store.data_bytes, source.backup()
    formerly = size - source.store.extra_bytes
    assert formerly < QUOTA < size / 2
    if release == "0.8.0":
        backup = as_in_0_8(backup)
    elif release == "0.9.0":
        backup = backup.replace(b"%d" % size, b"%d" % formerly, 1)
    node.fill(10_000, lease=1)
    assert node.restore(backup).code == (409 if release == "current" else 200)
