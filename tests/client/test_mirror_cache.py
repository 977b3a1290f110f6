"""Mirrors that start from a file, and that outlast a refused password."""

import errno
import json
import os
from contextlib import contextmanager, nullcontext
from itertools import pairwise, product
from logging import getLogger
from pathlib import Path
from tempfile import TemporaryDirectory
from unittest.mock import Mock
from zlib import crc32

import pytest
from twisted.internet.task import Clock

from hraftd.client import Closed, Refused, Unavailable
from hraftd.client.mirroring import files as mirror_files
from hraftd.client.mirroring.cache import MirrorCache
from hraftd.client.mirroring.files import MAX_OTHER_FILES, CacheFiles, State
from hraftd.client.mirroring.state import MirrorState
from tests.client import HEAD, SILENT, A, B, C, FakeResponse, World, done
from tests.client.real_world import RealWorld
from tests.client.scripts import FORBIDDEN, OUTAGES, page, serve_one_key

POSIX = pytest.mark.skipif(os.name == "nt", reason="it needs modes and pipes")

ROOT = pytest.mark.skipif(os.name == "nt" or os.geteuid() != 0, reason="it needs root")

WRONG_PASSWORD = FakeResponse(401, {"error": "wrong", "code": "not_authenticated"})
THROTTLED = FakeResponse(429, {"error": "too many", "code": "login_throttled"})

#: Rejections that say nothing about the client's rights.
REJECTIONS = {
    "no route": FakeResponse(404, b"404 page not found"),
    "proxy's login": FakeResponse(401, b"Unauthorized"),
    "firewall": FakeResponse(403, {"message": "a proxy's own refusal"}),
    "maintenance page": FakeResponse(302, b"", {"Location": "/later"}),
    "throttled": THROTTLED,
    "old node": FakeResponse(400, {"error": "without a code"}),
    "node": FakeResponse(403, {"error": "use TLS", "code": "tls_required"}),
}


@pytest.fixture
def path(tmp_path):
    """Return a cache in which the key ``k`` is ``old``."""
    world, path = World(A), tmp_path / "new" / "cache"
    world[A].script.extend([HEAD, page("old")])
    world.result_of(world.client.mirror("k", cache=path).start())
    return path


def start_in_outage(path, prefix="k", addresses=(A,)):
    world = World(*addresses, timeout=3)
    world.network.sites.clear()
    mirror = world.result_of(world.client.mirror(prefix, cache=path).start())
    assert world.clock.seconds() - World(A).clock.seconds() < 0.6
    return mirror


def start_in_real_world(path):
    """Start a mirror of a node that has a key; an empty one would count as rebuilt."""
    world = RealWorld()
    world.result_of(world.client.set("k", "first"))
    return world, world.result_of(world.client.mirror("k", cache=path).start(), 0.1)


def save(path, value, *addresses, cluster="cluster"):
    CacheFiles(path, "k", addresses).save({"k": value}, cluster, 1)


@pytest.mark.medium
@pytest.mark.parametrize("outage", OUTAGES)
def test_mirror_starts_from_its_cache_and_catches_up(path, outage, caplog):
    world, seen = World(A), []
    world[A].otherwise = OUTAGES[outage]
    mirror = world.client.mirror("k", on_change=seen.append, cache=path)
    world.result_of(mirror.start(), 2.1)
    assert "is not current" in caplog.text
    world.pass_time(12)
    assert (mirror, mirror.is_current, seen) == ({"k": "old"}, False, [])
    world[A].otherwise = serve_one_key
    world.until(lambda: mirror.is_current)
    world.pass_time(0.3)
    assert seen == [start_in_outage(path)] == [{"k": "1"}]


def test_cache_follows_changes_until_the_mirror_closes(path):
    world, mirror = start_in_real_world(path)
    assert mirror == start_in_outage(path) == {"k": "first"}
    for value in "ab😀":
        world.result_of(mirror.wait_for(world.result_of(world.client.set("k", value))))
    world.result_of(mirror.close(), 0.1)
    assert start_in_outage(path) == {"k": "😀"}


def test_lagging_worker_does_not_replace_a_later_state(path):
    slow, fast = (CacheFiles(path, "k", [A]) for _ in range(2))
    for files, index in (slow, 1), (fast, 4), (slow, 2), (slow, 3):
        files.save({"k": str(index)}, "cluster", index)
    assert start_in_outage(path) == {"k": "4"}
    # A worker that arrives at the saved state need not write it again.
    fast.save({"k": "5"}, "cluster", 5)
    written = path.stat().st_ino
    slow.save({"k": "5"}, "cluster", 5)
    assert path.stat().st_ino == written
    slow.save({"k": "new"}, "its replacement", 1)
    assert start_in_outage(path) == {"k": "new"}


def test_idle_worker_does_not_take_the_file_back(path):
    idle, keys = CacheFiles(path, "k", [A]), {"k": "former"}
    idle.save(keys, "cluster", 9)
    save(path, "new", A, cluster="its replacement")
    idle.save(keys, "cluster", 10)
    assert start_in_outage(path) == {"k": "new"}
    idle.save(keys, "a restore of its keys", 1)
    assert start_in_outage(path) == keys


def test_indexes_of_clusters_without_ids_are_not_compared(path):
    first, second = (CacheFiles(path, "k", [A]) for _ in range(2))
    for files, index in (first, 1), (second, 4), (first, 2):
        files.save({"k": str(index)}, None, index)
    assert start_in_outage(path) == {"k": "2"}


def test_cache_follows_a_cluster_whose_indexes_have_fallen(path):
    files = CacheFiles(path, "k", [A])
    for index in 90, 7:
        files.save({"k": str(index)}, "cluster", index)
    assert start_in_outage(path) == {"k": "7"}


def test_each_environment_has_its_own_cache(path, caplog):
    with pytest.raises(Unavailable):
        start_in_outage(path, addresses=(B, C))
    assert f"{path}: it was written for other addresses, {A}" in caplog.text
    # A copy of a cluster's disks has the same id.
    save(path, "production", A)
    save(path, "staging", B, C)
    CacheFiles(path, "l", [A]).save({"l": "another prefix"}, "cluster", 1)
    assert start_in_outage(path) == {"k": "production"}
    assert start_in_outage(path, addresses=(C,)) == {"k": "staging"}
    assert start_in_outage(path, "l") == {"l": "another prefix"}


def test_cache_follows_addresses_that_change_one_by_one(path):
    assert start_in_outage(path, addresses=(A, B)) == {"k": "old"}
    save(path, "old", A, B)
    save(path, "old", B, C)
    assert start_in_outage(path, addresses=(C,)) == {"k": "old"}
    assert list(path.parent.iterdir()) == [path]
    with pytest.raises(Unavailable):
        start_in_outage(path)


@pytest.mark.medium
def test_ever_new_addresses_do_not_fill_the_disk(path):
    for port in range(1, 3 * MAX_OTHER_FILES):
        save(path, "temporary", f"tunnel:{port}")
    assert len(list(path.parent.iterdir())) == 1 + MAX_OTHER_FILES
    assert start_in_outage(path) == {"k": "old"}


def write_as_1_1_0(path, **fields):
    state = {"prefix": "k", "cluster": "production", "index": 1, "keys": {"k": "1.1.0"}}
    body = json.dumps(state | fields).encode()
    path.write_bytes(b"hraftd mirror cache 1 %08x\n" % crc32(body) + body)


def test_file_without_addresses_serves_until_its_own_cluster_claims_it(path):
    write_as_1_1_0(path)
    CacheFiles(path, "k", [B]).remove()
    save(path, "staging", B, cluster="staging")
    assert start_in_outage(path) == {"k": "1.1.0"}
    assert start_in_outage(path, addresses=(B,)) == {"k": "staging"}
    save(path, "1.1.0", A, cluster="production")
    with pytest.raises(Unavailable):
        start_in_outage(path, addresses=(C,))


@pytest.mark.medium
@pytest.mark.parametrize("outage", OUTAGES)
def test_every_address_is_tried_before_the_cache_is_used(path, outage):
    addresses = A, B, C, "d:1", "e:1"
    world = World(*addresses)
    for address in addresses:
        world[address].otherwise = OUTAGES[outage]
    stale = world.result_of(world.client.mirror("k", cache=path).start(), 2.1)
    assert stale == {"k": "old"}
    world.result_of(stale.close())
    world["e:1"].otherwise = serve_one_key
    mirror = world.new_client(addresses).mirror("k", cache=path)
    assert world.result_of(mirror.start(), 2) == {"k": "1"}


def test_cache_is_used_if_a_healthy_node_falls_silent_before_the_keys_arrive(path):
    world = World(A, B)
    world[A].script.append(page("1"))
    world[A].otherwise = world[B].otherwise = SILENT
    mirror = world.result_of(world.client.mirror("k", cache=path).start(), 2.1)
    assert (mirror, mirror.is_current) == ({"k": "old"}, False)


def test_healthy_first_address_is_the_only_one_to_be_asked(path):
    world = World(A, B)
    world[A].otherwise = serve_one_key
    world.result_of(world.client.mirror("k", cache=path).start(), 0.1)
    world.pass_time(0.5)
    assert world[B].asked == []
    # The user may have no right to other keys.
    assert all("prefix=k" in it.target for it in world.asked if "/key" in it.target)


@pytest.mark.parametrize("closed", ["mirror", "client"])
def test_closing_ends_the_search_for_a_healthy_node(path, closed):
    world = World(A, B)
    world[A].otherwise = world[B].otherwise = SILENT
    mirror = world.client.mirror("k", cache=path)
    starting = mirror.start()
    world.pass_time(0.1)
    (mirror if closed == "mirror" else world.client).close()
    with pytest.raises(Closed):
        world.result_of(starting, 0.1)
    world.pass_time(0.5)
    assert world[B].asked == []


def test_burst_of_changes_is_written_once_and_a_deleted_file_returns(path, monkeypatch):
    (world, _), written, write = start_in_real_world(path), [], CacheFiles._write
    monkeypatch.setattr(CacheFiles, "_write", lambda *it: written.append(write(*it)))
    for value in "abcde":
        world.result_of(world.client.set("k", value))
        world.pass_time(0.1)
    world.pass_time(5, step=0.25)
    assert len(written) == 1
    path.unlink()
    world.until(path.exists, 3)
    assert start_in_outage(path) == {"k": "e"}


def test_flush_does_not_wait_for_a_burst_to_end(path):
    cache = MirrorCache(CacheFiles(path, "k", [A]), Clock())
    for index in 1, 2:
        cache.save(MirrorState({"k": str(index)}), "cluster", index)
    cache.flush()
    assert start_in_outage(path) == {"k": "2"}


def test_endless_changes_are_still_written(path):
    world, _ = start_in_real_world(path)
    for number in range(12):
        world.result_of(world.client.set("k", str(number)))
        world.pass_time(0.1)
    assert start_in_outage(path)["k"].isdigit()


def test_repr_shows_no_values(path):
    assert repr(start_in_outage(path)) == "<mirror of 'k': 1 keys>"


def test_no_folder_is_created_in_place_of_a_home(tmp_path, monkeypatch, caplog):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(os.path, "expanduser", os.fspath)
    world = RealWorld()
    world.result_of(world.client.mirror("k", cache="~/.cache/app").start())
    assert list(tmp_path.iterdir()) == []
    assert "no home directory" in caplog.text


@contextmanager
def as_user(uid):
    os.seteuid(uid)
    try:
        yield
    finally:
        os.seteuid(0)


@ROOT
@pytest.mark.parametrize("users", [(0, 1234), (1234, 0)])
def test_run_as_root_leaves_the_application_its_cache(users):
    with TemporaryDirectory() as home:
        os.chown(home, 1234, -1)
        path = Path(home, ".cache", "shop", "app")
        for uid in users:
            with as_user(uid):
                save(path, str(uid), A)
        for uid in users:
            with as_user(uid):
                [(_, _, keys)] = CacheFiles(path, "k", [A]).usable({}, {})
            assert keys == {"k": str(uid)}


def test_inherited_mirror_keeps_its_file_in_another_directory(path, monkeypatch):
    world = RealWorld()
    monkeypatch.chdir(path.parent)
    parent = world.client.mirror("k", cache=path.name)
    monkeypatch.chdir("..")
    child = world.client.mirror("k", cache=path.name)
    child._inherit(parent)
    world.result_of(world.client.set("k", "new"))
    world.result_of(child.start())
    assert start_in_outage(path) == {"k": "new"}


@pytest.mark.medium
def test_any_damage_is_noticed(path):
    intact, files = path.read_bytes(), CacheFiles(path, "k", [A])
    for at, byte in enumerate(intact):
        for content in intact[:at], intact[:at] + bytes([byte ^ 1]) + intact[at + 1 :]:
            path.write_bytes(content)
            assert list(files.usable(problems := {}, {})) == []
            assert "it is damaged" in str(problems[path])


@pytest.mark.parametrize("fields", [{"index": "1"}, {"keys": {"k": 1}}])
def test_malformed_file_with_a_valid_checksum_is_replaced(path, fields, caplog):
    write_as_1_1_0(path, addresses=[A], **fields)
    with pytest.raises(Unavailable):
        start_in_outage(path)
    assert f"{path}: it is damaged" in caplog.text
    save(path, "new", A)
    assert start_in_outage(path) == {"k": "new"}


def test_file_of_another_program_is_not_read_to_its_end(path, monkeypatch):
    path.write_bytes(b"a file that may be\nvery large")
    monkeypatch.setattr(mirror_files, "crc32", checksum := Mock())
    with pytest.raises(ValueError, match="unknown format"):
        mirror_files.read_file(path, CacheFiles.FORMAT, State)
    checksum.assert_not_called()


def test_cache_of_another_prefix_is_ignored(path, caplog):
    with pytest.raises(Unavailable):
        start_in_outage(path, "")
    assert "belongs to another prefix" in caplog.text


def test_keys_of_a_test_store_stay_out_of_the_real_cache(path, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setenv("HRAFTD_TEST_STORE", A)
        start_in_real_world(path)
    assert start_in_outage(path) == {"k": "old"}


@POSIX
def test_cache_is_private_and_is_ignored_if_anyone_can_write_it(path):
    assert path.stat().st_mode & 0o777 == 0o600
    path.chmod(0o666)
    with pytest.raises(Unavailable):
        start_in_outage(path)


@POSIX
def test_unwritable_cache_is_reported_once_and_written_later(tmp_path, caplog):
    world, path = RealWorld(), tmp_path / "pipe"
    os.mkfifo(path)
    mirror = world.result_of(world.client.mirror("k", cache=path).start())
    world.result_of(world.client.set("k", "1"))
    world.pass_time(1)
    assert (mirror, path.is_fifo()) == ({"k": "1"}, True)
    assert caplog.text.count("cannot write") == 1
    path.unlink()
    world.until(path.exists)


@POSIX
def test_special_file_beside_the_cache_is_not_replaced(path):
    os.mkfifo(f"{path}.other1")
    with pytest.raises(ValueError, match="not a regular file"):
        save(path, "staging", B)


@POSIX
def test_nothing_is_written_beside_a_special_file_of_another_account(
    tmp_path, monkeypatch
):
    """Such as ``/dev/null``."""
    os.mkfifo(path := tmp_path / "pipe")
    monkeypatch.setattr(os, "geteuid", lambda: path.stat().st_uid + 1)
    with pytest.raises(ValueError, match="not a regular file"):
        save(path, "new", A)
    assert [*tmp_path.iterdir()] == [path]


@pytest.mark.parametrize("name", ["", "directory/"])
def test_cache_must_name_a_file(name):
    with pytest.raises(ValueError, match="the path of a file"):
        World(A).client.mirror("k", cache=name)


def test_only_abandoned_temporary_files_are_removed(path):
    old, new = (path.with_name(f"cache.{digit * 16}.part") for digit in "01")
    old.touch()
    new.touch()
    os.utime(old, (1, 1))
    start_in_real_world(path)
    assert sorted(path.parent.iterdir()) == [path, new]


@pytest.mark.parametrize("addresses", [(A,), (A, B)])
@pytest.mark.parametrize("refusal", [WRONG_PASSWORD, FORBIDDEN])
def test_cache_does_not_hide_a_denial_of_access(path, addresses, refusal):
    save(path, "staging", C)
    world = World(*addresses)
    world[A].otherwise = world[B].otherwise = refusal
    with pytest.raises(Refused):
        world.result_of(world.client.mirror("k", cache=path).start())
    assert not path.exists()
    assert start_in_outage(path, addresses=(C,)) == {"k": "staging"}


def test_cluster_that_awaits_its_restore_cannot_delete_the_cache(path):
    def rebuilt(request):
        if request.headers["hraftd-if-cluster"] == "*":
            return WRONG_PASSWORD
        return FakeResponse(409, {"error": "another", "code": "wrong_cluster"})

    save(path, "saved", A, cluster="lost")
    world = World(A)
    world[A].otherwise = rebuilt
    mirror = world.result_of(world.client.mirror("k", cache=path).start(), 5)
    world.pass_time(25, step=0.25)
    assert (mirror, path.exists()) == ({"k": "saved"}, True)


def test_program_that_starts_from_a_cache_stays_with_the_caches_cluster(path):
    save(path, "saved", A, cluster="lost")
    world = World(A)
    world.result_of(world.client.mirror("k", cache=path).start())
    world[A].otherwise = done(1)
    world.result_of(world.client.set("other", "1"))
    [write] = (it for it in world.asked if it.method == "PUT")
    assert write.headers["hraftd-if-cluster"] == "lost"


def test_denial_by_one_node_of_three_leaves_the_cache_alone(path):
    world = World(A, B, C)
    world[A].otherwise = WRONG_PASSWORD
    mirror = world.result_of(world.client.mirror("k", cache=path).start(), 2.1)
    world.pass_time(25, step=0.25)
    assert (mirror, path.exists()) == ({"k": "old"}, True)


def test_silent_node_does_not_hide_a_refusal_by_the_majority(path):
    world = World(A, B, C)
    world[A].otherwise = SILENT
    world[B].otherwise = world[C].otherwise = FORBIDDEN
    with pytest.raises(Refused):
        world.result_of(world.client.mirror("k", cache=path).start(), 2.1)
    assert not path.exists()


@pytest.mark.parametrize("is_silent", [True, False])
def test_substitute_with_outdated_users_does_not_beat_a_healthy_node(path, is_silent):
    world = World(A, B, C)
    world[A].otherwise, world[B].otherwise = SILENT, WRONG_PASSWORD
    world[C].otherwise = serve_one_key
    if not is_silent:
        del world.network.sites[A]
    mirror = world.client.mirror("k", cache=path)
    assert world.result_of(mirror.start(), 2) == {"k": "1"}


def outcome_of_start(answers, **options):
    """Return a new mirror's keys or its error's type, given each address's answer."""
    addresses = (A, B, C)[: len(answers)]
    world = World(*addresses, timeout=4)
    for address, answer in zip(addresses, answers, strict=True):
        world[address].otherwise = answer
    try:
        return dict(world.result_of(world.client.mirror("k", **options).start()))
    except (Refused, Unavailable) as error:
        return type(error)


@pytest.mark.medium
@pytest.mark.parametrize("first", [*REJECTIONS, "silent", "no leader"])
def test_cache_never_makes_a_start_worse(path, first):
    answers = REJECTIONS | OUTAGES
    others = serve_one_key, SILENT, REJECTIONS["no route"]
    for rest in (), *product(others), *product(others[1:], others[:1]):
        save(path, "old", A)
        line_up = answers[first], *rest
        live = outcome_of_start(line_up) == {"k": "1"}
        assert outcome_of_start(line_up, cache=path) == {"k": "1" if live else "old"}
        assert outcome_of_start(line_up, required=False) == ({"k": "1"} if live else {})


@pytest.mark.medium
@pytest.mark.parametrize("rejection", REJECTIONS)
@pytest.mark.parametrize("lets_streams_pass", [False, True])
def test_mirror_outlasts_a_rejection(path, rejection, lets_streams_pass, caplog):
    def reject(asked):
        is_stream = "/watch" in asked.target
        return HEAD if is_stream and lets_streams_pass else REJECTIONS[rejection]

    world = World(A)
    world[A].otherwise = reject
    mirror = world.result_of(world.client.mirror("k", cache=path).start())
    world.pass_time(10, step=0.25)
    assert (mirror, mirror.is_current, path.exists()) == ({"k": "old"}, False, True)
    assert len(world[A].asked) < 50
    if lets_streams_pass:
        assert caplog.text.count("'k' is not current") == 1
    world[A].otherwise = serve_one_key
    world.until(lambda: mirror == {"k": "1"}, 10 if rejection == "throttled" else 2.1)


@pytest.mark.parametrize(("cluster", "index"), [("rebuilt", 99), ("cluster", 2)])
def test_cluster_that_is_not_restored_yet_leaves_the_cache_alone(path, cluster, index):
    running = CacheFiles(path, "k", [A])
    running.save({"k": "good"}, "cluster", 50)
    for files in running, CacheFiles(path, "k", [A]):
        with pytest.raises(ValueError, match="rebuilt"):
            files.save({}, cluster, index)
    assert start_in_outage(path) == {"k": "good"}
    path.unlink()
    running.save({}, cluster, index)
    # There are no keys left to protect.
    CacheFiles(path, "k", [A]).save({}, "rebuilt again", 1)
    assert start_in_outage(path) == {}


def test_deletion_of_all_keys_is_saved_after_a_restore(path):
    cache = MirrorCache(CacheFiles(path, "k", [A]), Clock())
    keys, empty = MirrorState({"k": "good"}), MirrorState({})
    for state in (keys, "cluster", 50), (keys, "restored", 3), (empty, "restored", 4):
        cache.save(*state)
        cache.flush()
    assert start_in_outage(path) == {}


@pytest.mark.medium
def test_read_only_directory_is_tried_rarely(tmp_path, monkeypatch):
    world, attempts = RealWorld(), []

    def fail(*_):
        attempts.append(world.clock.seconds())
        raise OSError(errno.EROFS, "Read-only file system")

    with monkeypatch.context() as patch:
        patch.setattr(CacheFiles, "_write", fail)
        world.result_of(world.client.mirror("k", cache=tmp_path / "cache").start())
        world.pass_time(100, step=1)
        attempts.clear()
        world.pass_time(140, step=1)
        assert attempts == []
        for number in range(30):
            world.result_of(world.client.set("k", str(number)))
            world.pass_time(1, step=0.5)
        assert len(attempts) == 1
    world.pass_time(40, step=1)
    assert start_in_outage(tmp_path / "cache") == {"k": "29"}


@pytest.mark.parametrize(
    ("error", "has_new_keys", "pauses"),
    [
        (None, False, [1] * 200),
        (OSError(), False, [2, 4, 8, 16, 32]),
        (OSError(), True, [2, 4, 8, 16, 32, 64, 64]),
    ],
)
def test_pauses_between_saves_grow_only_while_they_fail(error, has_new_keys, pauses):
    files, clock, keys, times = Mock(), Clock(), MirrorState({}), []
    cache, files.save.side_effect = MirrorCache(files, clock), error
    for second in range(201):
        cache.save(MirrorState({}) if has_new_keys else keys, "cluster", 1)
        cache.flush()
        times += [second] * (files.save.call_count - len(times))
        clock.advance(1)
    assert [later - earlier for earlier, later in pairwise(times)] == pauses


def test_single_change_is_written_after_one_pause_even_after_a_failure(caplog):
    files, clock = Mock(), Clock()
    cache, files.save.side_effect = MirrorCache(files, clock), [OSError(), None] * 2
    for writes, idle in enumerate((2, 0, 2, 0), 1):
        cache.save(MirrorState({}), "cluster", writes)
        clock.advance(0.25)
        assert files.save.call_count == writes
        clock.advance(idle)
    assert caplog.text.count("cannot write") == 2


def test_only_writer_never_reads_its_file_again(path, monkeypatch):
    files, keys = CacheFiles(path, "k", [A]), {"k": "2"}
    files.save({"k": "1"}, "cluster", 1)
    with monkeypatch.context() as patch:
        patch.setattr(mirror_files, "read_file", Mock(side_effect=AssertionError))
        files.save(keys, "cluster", 2)
        patch.setattr(files, "_write", Mock(side_effect=AssertionError))
        files.save(keys, "cluster", 3)
    assert start_in_outage(path) == keys


@ROOT
def test_files_of_another_user_are_neither_trusted_nor_replaced(path):
    for each in CacheFiles(path, "k", [A])._paths():
        each.write_bytes(path.read_bytes())
        os.chown(each, 1234, -1)
    with pytest.raises(Unavailable):
        start_in_outage(path)
    with pytest.raises(ValueError, match="belong to other users"):
        save(path, "new", A)


@pytest.mark.parametrize("required", [True, False])
def test_only_an_optional_mirror_outlasts_a_rejection_without_a_cache(required):
    world = World(A)
    world[A].script.extend([HEAD, page("1")])
    mirror = world.result_of(world.client.mirror("k", required=required).start())
    world[A].otherwise = REJECTIONS["node"]
    world[A].open[0].say("lost")
    world.pass_time(5, step=0.25)
    with pytest.raises(Refused) if required else nullcontext():
        assert mirror == {"k": "1"}


def test_other_files_are_neither_parsed_nor_warned_about(path, monkeypatch, caplog):
    for port in range(1, MAX_OTHER_FILES + 1):
        save(path, "temporary", f"tunnel:{port}")
    parsed, parse = [], State.parse_keys
    monkeypatch.setattr(State, "parse_keys", lambda it: parsed.append(it) or parse(it))
    assert start_in_outage(path) == {"k": "old"}
    assert len(parsed) == 1
    with pytest.raises(Unavailable):
        start_in_outage(path, addresses=(C,))
    assert caplog.text.count("ignoring") == 1
    assert f" and {MAX_OTHER_FILES} more: " in caplog.text
    world = World(B)
    world[B].otherwise = serve_one_key
    world.result_of(world.client.mirror("k", cache=path).start())
    assert (caplog.text.count("ignoring"), len(parsed)) == (1, 1)


@pytest.mark.parametrize("user", ["app:new", "app:old", "guest:new", None])
def test_only_a_refusal_of_its_writer_deletes_a_cache(path, user):
    world = World(A, user="app:new", tls=False)
    world[A].script.extend([HEAD, page("old")])
    world.result_of(world.client.mirror("k", cache=path).start())
    world = World(A, user=user, tls=False)
    world[A].otherwise = WRONG_PASSWORD
    with pytest.raises(Refused):
        world.result_of(world.client.mirror("k", cache=path).start())
    assert path.exists() == (user != "app:new")


def test_running_mirror_deletes_its_cache_when_it_loses_its_right(path):
    world = RealWorld()
    mirror = world.client.mirror("k", cache=path)
    world.result_of(mirror.fill())
    world.close_gate()
    world.network.sites[A], world[A].otherwise = world[A], FORBIDDEN
    with pytest.raises(Refused):
        world.result_of(mirror.follow(None))
    world.result_of(mirror.close())
    assert not path.exists()


def test_refused_password_is_reported_even_if_logging_is_not_configured(
    monkeypatch, capsys
):
    logger = getLogger("hraftd.client")
    monkeypatch.setattr(logger, "propagate", False)
    monkeypatch.setattr(logger, "handlers", [])
    world = RealWorld()
    world.result_of(world.client.mirror("k").start())
    world.close_gate()
    world.network.sites[A], world[A].otherwise = world[A], WRONG_PASSWORD
    world.pass_time(10, step=1)
    assert capsys.readouterr().err.count("cannot log in") == 1


@pytest.mark.medium
@pytest.mark.parametrize("refusal", [WRONG_PASSWORD, THROTTLED])
def test_mirror_follows_again_once_its_password_works(refusal, path, caplog):
    world = RealWorld()
    cache = None if refusal is THROTTLED else path
    mirror = world.result_of(world.client.mirror("k", cache=cache).start())
    world.close_gate()
    world.network.sites[A], world[A].otherwise = world[A], refusal
    world.pass_time(100, step=1)
    assert not mirror.is_current
    with pytest.raises(Refused):
        mirror.get("k")
    assert len(world[A].asked) < 10
    assert caplog.text.count("cannot log in") == 1
    assert path.exists() == (refusal is THROTTLED)
    world.close_gate()
    world.open_gate()
    world.result_of(world.other.set("k", "1"))
    world.until(lambda: mirror.is_current, 31)
    world.pass_time(0.6)
    assert mirror == {"k": "1"}
    assert cache is None or start_in_outage(path) == mirror
