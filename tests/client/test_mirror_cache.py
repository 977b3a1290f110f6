"""Mirrors that start from a file, and that outlast a refused password."""

import os

import pytest

from hraftd.client import Refused, Unavailable
from hraftd.client.mirror_cache import MirrorCache
from tests.client import HEAD, A, FakeResponse, World
from tests.client.test_locks import RealWorld
from tests.client.test_started_mirrors import OUTAGES, page, serve_one_key

POSIX = pytest.mark.skipif(os.name == "nt", reason="it needs modes and pipes")

WRONG_PASSWORD = FakeResponse(401, {"error": "wrong password"})
THROTTLED = FakeResponse(429, {"error": "too many", "code": "login_throttled"})


@pytest.fixture
def path(tmp_path):
    """Return a cache in which the key ``k`` is ``old``."""
    world, path = World(A), tmp_path / "new" / "cache"
    world[A].script.extend([HEAD, page("old")])
    world.result_of(world.client.mirror("k", cache=path).start())
    return path


def start_in_outage(path, prefix="k"):
    world = World(A, timeout=3)
    del world.network.sites[A]
    mirror = world.result_of(world.client.mirror(prefix, cache=path).start())
    assert world.clock.seconds() - World(A).clock.seconds() < 0.6
    return mirror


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
    assert seen == [start_in_outage(path)] == [{"k": "1"}]


def test_cache_follows_changes_until_the_mirror_closes(path):
    world = RealWorld()
    mirror = world.result_of(world.client.mirror("k", cache=path).start())
    assert mirror == start_in_outage(path) == {}
    for value in "ab😀":
        world.result_of(mirror.wait_for(world.result_of(world.client.set("k", value))))
    world.result_of(mirror.close())
    assert start_in_outage(path) == {"k": "😀"}


def test_lagging_worker_does_not_replace_a_later_state(path):
    world = World(A)
    slow, fast = (MirrorCache(path, "k", world.clock) for _ in range(2))
    for cache, index in (slow, 1), (fast, 3), (slow, 2):
        cache.save({"k": str(index)}, "cluster", index)
        world.result_of(cache.flush())
    assert start_in_outage(path) == {"k": "3"}
    slow.save({"k": "new"}, "its replacement", 1)
    world.result_of(slow.flush())
    assert start_in_outage(path) == {"k": "new"}


def test_cache_follows_a_cluster_whose_indexes_have_fallen(path):
    world = World(A)
    cache = MirrorCache(path, "k", world.clock)
    for index in 90, 7:
        cache.save({"k": str(index)}, "cluster", index)
        world.result_of(cache.flush())
    assert start_in_outage(path) == {"k": "7"}


def test_inherited_mirror_keeps_its_file_in_another_directory(path, monkeypatch):
    world = RealWorld()
    monkeypatch.chdir(path.parent)
    parent = world.client.mirror("k", cache=path.name)
    monkeypatch.chdir("..")
    child = world.client.mirror("k", cache=path.name)
    child._inherit(parent)
    world.result_of(child.start())
    assert start_in_outage(path) == {}


def test_any_damage_is_noticed(path, caplog):
    intact, cache = path.read_bytes(), MirrorCache(path, "k", None)
    for at, byte in enumerate(intact):
        for content in intact[:at], intact[:at] + bytes([byte ^ 1]) + intact[at + 1 :]:
            path.write_bytes(content)
            assert cache.load() is None
    assert caplog.text.count("it is damaged") == 2 * len(intact)


def test_cache_of_another_prefix_is_ignored(path, caplog):
    with pytest.raises(Unavailable):
        start_in_outage(path, "")
    assert "belongs to another prefix" in caplog.text


def test_keys_of_a_test_store_stay_out_of_the_real_cache(path, monkeypatch):
    world = RealWorld()
    with monkeypatch.context() as patch:
        patch.setenv("HRAFTD_TEST_STORE", A)
        world.result_of(world.client.mirror("k", cache=path).start())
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


def test_only_abandoned_temporary_files_are_removed(path):
    old, new = (path.with_name(f"cache.{digit * 16}.part") for digit in "01")
    old.touch()
    new.touch()
    os.utime(old, (1, 1))
    world = RealWorld()
    world.result_of(world.client.mirror("k", cache=path).start())
    assert sorted(path.parent.iterdir()) == [path, new]


@pytest.mark.parametrize(
    "refusal", [WRONG_PASSWORD, THROTTLED, FakeResponse(403, {"error": "no"})]
)
def test_cache_does_not_hide_a_refusal(path, refusal):
    world = World(A)
    world[A].otherwise = refusal
    with pytest.raises(Refused):
        world.result_of(world.client.mirror("k", cache=path).start())


@pytest.mark.medium
@pytest.mark.parametrize("refusal", [WRONG_PASSWORD, THROTTLED])
def test_mirror_follows_again_once_its_password_works(refusal, caplog):
    world = RealWorld()
    mirror = world.result_of(world.client.mirror("k").start())
    world.close_gate()
    world.network.sites[A], world[A].otherwise = world[A], refusal
    world.pass_time(100, step=1)
    assert not mirror.is_current
    with pytest.raises(Refused):
        mirror.get("k")
    assert len(world[A].asked) < 10
    assert caplog.text.count("cannot log in") == 1
    world.close_gate()
    world.open_gate()
    world.result_of(world.other.set("k", "1"))
    world.until(lambda: mirror.is_current, 31)
    assert mirror == {"k": "1"}
