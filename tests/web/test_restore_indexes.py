"""The indexes that clients see before, during and after a restore."""

import re
from itertools import pairwise
from random import Random
from typing import TYPE_CHECKING

import pytest
from twisted.internet.defer import fail
from twisted.internet.task import deferLater
from twisted.logger import capturedLogs, formatEvent

from hraftd.common.backup_format import BackupReader
from hraftd.common.tuning import SharedTuning, Tuning
from hraftd.errors import DiskStalled, Overloaded, Stopped
from hraftd.node.gateway.backups import streaming as backups
from hraftd.node.gateway.backups.streaming import RestoreUpload
from hraftd.node.kv.store import KeyValueStore
from hraftd.raft.messages import AppendEntries
from tests.tools.seeds import SEED
from tests.tools.servers import ServerGroup
from tests.tools.site_cluster import POLICY, SiteCluster

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.internet.defer import Deferred

    from hraftd.node.gateway.writes.outcomes import Written
    from tests.web import Answer


def put(cluster: SiteCluster, key: str = "key", node: str = "a") -> int:
    answer = cluster.ask(node, "PUT", f"/key/{key}?forward", b"value")
    assert answer.code == 200, answer
    return answer.json["index"]


def restore(cluster: SiteCluster, backup: bytes, node: str = "a") -> Answer:
    return cluster.ask(node, "POST", "/restore?forward", backup)


def index_of(cluster: SiteCluster, key: str = "key") -> int:
    return cluster.group.stores["a"].get(key).index


def replacement_for(lost: SiteCluster) -> SiteCluster:
    return SiteCluster(created_at=lost.time_of_day())


@pytest.fixture(scope="module")
def backup() -> bytes:
    """Return a backup with several chunks."""
    cluster = SiteCluster()
    put(cluster)
    cluster.ask("a", "PUT", "/key/large", b"x" * 300_000)
    return cluster.ask("a", "GET", "/backup").body


def during_upload(
    monkeypatch: pytest.MonkeyPatch, cluster: SiteCluster, work: Callable[[], object]
) -> None:
    """Have other clients do some work between the first two chunks of a restore."""
    put_chunk = RestoreUpload.put

    async def put_slowly(upload: RestoreUpload, piece: bytes, user) -> Written:
        if upload._number == 1:
            work()
            await deferLater(cluster.group.clock, 0.2)
        return await put_chunk(upload, piece, user)

    monkeypatch.setattr(RestoreUpload, "put", put_slowly)


@pytest.mark.medium
def test_replacing_a_cluster_twice_from_one_backup_repeats_no_index(
    backup: bytes,
) -> None:
    first = SiteCluster()
    restore(first, backup)
    seen = put(first)
    second = replacement_for(first)
    restore(second, backup)
    # Lua programs can read only 14 digits exactly.
    assert seen < index_of(second) < put(second) < 10**14


@pytest.mark.medium
def test_restore_into_a_cluster_that_has_passed_the_backup_still_jumps(
    backup: bytes,
) -> None:
    lost = SiteCluster()
    restore(lost, backup)
    seen = put(lost)
    used = replacement_for(lost)
    reader = BackupReader()
    reader.feed(backup)
    while put(used) <= reader.header.index:
        pass
    restore(used, backup)
    assert index_of(used) > seen


def test_restore_with_a_slow_clock_warns_and_still_raises_the_index(
    backup: bytes,
) -> None:
    cluster = SiteCluster()
    first = restore(cluster, backup).json
    assert first["warnings"] == []
    cluster.created_at -= 3600
    with capturedLogs() as events:
        [warning] = restore(cluster, backup, "b").json["warnings"]
    assert index_of(cluster) > first["index"]
    assert "the clock is behind" in warning
    assert any(warning in formatEvent(event) for event in events)


@pytest.mark.medium
@pytest.mark.parametrize("node", "ab")
def test_bump_raises_the_index_beyond_the_clock(backup: bytes, node: str) -> None:
    cluster, bump = SiteCluster(), 9 * 10**13
    answer = cluster.ask(node, "POST", f"/restore?forward&bump_index={bump}", backup)
    # The bump is added to the cluster's index plus MIN_JUMP, which is 200,000.
    assert bump < index_of(cluster) < put(cluster) < bump + 10**6
    [warning] = answer.json["warnings"]
    assert "ahead of the clock" in warning


@pytest.mark.medium
def test_following_the_warning_about_a_bump_repeats_no_index(backup: bytes) -> None:
    lost = SiteCluster()
    answer = lost.ask("a", "POST", f"/restore?bump_index={9 * 10**13}", backup)
    [warning] = answer.json["warnings"]
    advice = re.search(r"take a new backup.* --bump-index N, where N is (\d+)", warning)
    assert advice is not None
    new_backup = lost.ask("a", "GET", "/backup").body
    seen = put(lost)

    from_new = replacement_for(lost)
    assert restore(from_new, new_backup).code == 200
    assert seen < index_of(from_new) < put(from_new)

    from_old = replacement_for(lost)
    # The backup has the first two writes of a new cluster.
    bump = int(advice[1]) - (put(SiteCluster()) + 1)
    assert from_old.ask("a", "POST", f"/restore?bump_index={bump}", backup).code == 200
    assert seen < index_of(from_old) < put(from_old)


@pytest.mark.medium
@pytest.mark.parametrize("bump", ["", "-1", "1.5", "x", str(2**52), "9" * 40])
def test_invalid_bump_changes_nothing(backup: bytes, bump: str) -> None:
    cluster = SiteCluster()
    answer = cluster.ask("a", "POST", f"/restore?bump_index={bump}", backup)
    assert (answer.code, answer.json["code"]) == (400, "invalid_request")
    assert cluster.found("key") == {404}


@pytest.mark.medium
@pytest.mark.parametrize("seed", range(SEED, SEED + 3))
def test_indexes_only_rise_through_restores_and_replacements(seed: int) -> None:
    """The key gets a higher index each time, and every write returns that index."""
    rng, cluster = Random(seed), SiteCluster()
    seen, kept = [put(cluster)], [cluster.ask("a", "GET", "/backup").body]
    for _ in range(25):
        node = rng.choice("abc")
        match rng.choice(["write", "back up", "restore", "restore", "replace"]):
            case "write":
                assert put(cluster, node=node) == index_of(cluster)
            case "back up":
                kept.append(cluster.ask(node, "GET", "/backup").body)
                continue
            case action:
                if action == "replace":
                    cluster = replacement_for(cluster)
                assert restore(cluster, rng.choice(kept), node).code == 200
        seen.append(index_of(cluster))
    assert all(before < after for before, after in pairwise(seen)), seen


def test_key_that_is_written_during_the_upload_gets_a_higher_index_from_the_restore(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    cluster = SiteCluster()
    put(cluster)
    own_backup = cluster.ask("a", "GET", "/backup").body
    writes: list[Deferred[Answer]] = []
    during_upload(
        monkeypatch,
        cluster,
        lambda: writes.append(cluster.start("a", "PUT", "/key/key", b"during")),
    )
    assert restore(cluster, own_backup).code == 200
    assert index_of(cluster) > cluster.wait(writes[0]).json["index"]


@pytest.mark.medium
def test_restore_is_refused_if_other_writes_may_overtake_its_index(
    backup: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The limits are scaled down, so that a few writes are enough."""
    tuning = Tuning(shared=SharedTuning(stale_upload_entries=30))
    cluster = SiteCluster(
        ServerGroup(policy=POLICY, make_store=lambda: KeyValueStore(tuning))
    )
    monkeypatch.setattr(backups, "continue_index", lambda known, *_: known + 1)
    # The jump must cover 30 entries after the latest chunk, which leaves room for only
    # about ten of the 20 writes below.
    monkeypatch.setattr(backups, "MIN_JUMP", 40)
    during_upload(
        monkeypatch,
        cluster,
        # Writes to one key cannot share an entry.
        lambda: [cluster.start("a", "PUT", "/key/busy", b"1") for _ in range(20)],
    )
    refused = restore(cluster, backup)
    assert refused.code == 409
    assert "too many other writes" in refused.json["error"]
    assert cluster.found("key") == {404}


def hold_entries_for_b(cluster: SiteCluster) -> None:
    """Let node b hear from the leader, but receive no entries."""
    cluster.group.holds = lambda message: (
        message.receiver == "b"
        and isinstance(message.request, AppendEntries)
        and bool(message.request.entries)
    )


def release(cluster: SiteCluster) -> None:
    cluster.group.holds = lambda _: False
    cluster.group.deliver()


def test_follower_that_has_not_applied_a_restore_returns_the_index_of_the_key(
    backup: bytes,
) -> None:
    cluster = SiteCluster()
    hold_entries_for_b(cluster)
    restore(cluster, backup)
    assert put(cluster, node="b") == index_of(cluster)
    assert cluster.group.stores["b"].index_offset == 0


def test_follower_does_not_add_the_offset_of_a_later_restore(backup: bytes) -> None:
    cluster = SiteCluster()
    cluster.group.holds = lambda message: hasattr(message.response, "result")
    write = cluster.start("b", "PUT", "/key/key?forward", b"value")
    cluster.group.ticks(2)
    index = index_of(cluster)
    restore(cluster, backup)
    release(cluster)
    assert cluster.wait(write).json["index"] == index


@pytest.mark.medium
@pytest.mark.parametrize("error", [DiskStalled, Overloaded, Stopped])
def test_committed_write_has_not_failed_even_if_the_follower_cannot_apply_it(
    monkeypatch: pytest.MonkeyPatch, error: type[Exception]
) -> None:
    cluster = SiteCluster()
    follower = cluster.group.servers["b"]
    monkeypatch.setattr(follower, "until_applied", lambda _: fail(error("cannot wait")))
    answer = cluster.ask("b", "PUT", "/key/key?forward", b"value")
    assert index_of(cluster)
    assert answer.code == 200


def test_backup_that_overlaps_a_restore_has_the_index_of_its_contents(
    backup: bytes,
) -> None:
    cluster = SiteCluster()
    put(cluster, "before")
    cluster.group.disk("b").hold("snapshot")
    download = cluster.start("b", "GET", "/backup")
    restored_at = restore(cluster, backup).json["index"]
    cluster.group.disk("b").release()
    reader = BackupReader()
    content = b"".join(reader.feed(cluster.wait(download).body))
    assert (reader.header.index, b"before" in content) == (restored_at, False)
