"""Several prefixes are one state, and one cache."""

import signal
import tracemalloc
from pathlib import Path
from unittest.mock import Mock
from zlib import crc32

import pytest
from twisted.internet.defer import Deferred, fail, succeed

from hraftd.cli.exit_codes import NOT_RUN
from hraftd.cli.programs.prefix_mirrors import PrefixMirrors
from hraftd.cli.programs.settings_cache import SettingsFile
from hraftd.cli.programs.supervisor import Outcome
from hraftd.client import Client, NotAuthenticated, Unavailable, watching
from hraftd.client.failover.cluster_pin import ANY
from hraftd.client.mirroring.cache import MirrorCache
from hraftd.client.mirroring.files import CacheFiles
from hraftd.client.mirrors import Mirror
from hraftd.client.streams.event_stream import StreamRequest
from hraftd.client.transport.waiters import sleep
from tests.cli.programs.world import FakeProgram, world
from tests.client.real_world import RealWorld

__all__ = ["world"]

pytestmark = pytest.mark.medium

CACHE = Path("cache")
ADDRESSES = ["localhost:11000"]
BOTH = "run --env db --env login --cache cache"


@pytest.fixture(autouse=True)
def directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def variables(world, line, seconds=3):
    """Run a command to its end, and return the variables that its program got."""
    world.begin(line)
    world.settle(seconds)
    environment = world.programs[-1].environment
    world.end_program()
    assert world.shell.ended(world.running.pop()).status == 0
    return environment.get("HOST"), environment.get("PASSWORD")


def settings_file(*prefixes, addresses=ADDRESSES, authorization=None):
    return SettingsFile(CACHE, prefixes, addresses, authorization)


@pytest.mark.parametrize(
    ("page_keys", "is_slow", "streams"), [(3, False, 0), (2, False, 1), (3, True, 1)]
)
def test_single_run_opens_a_watch_only_if_one_page_does_not_bring_its_keys(
    world, monkeypatch, page_keys, is_slow, streams
):
    world.type("set db/a 1", "set db/host 2", "set db/password 3")
    sent = []
    send, list_keys = StreamRequest.send, PrefixMirrors._list

    def list_page(mirrors, *arguments):
        if is_slow:
            return fail(Unavailable("timed out"))
        mirrors._client._session.page_keys = page_keys
        return list_keys(mirrors, *arguments)

    monkeypatch.setattr(StreamRequest, "send", lambda *it: sent.append(it) or send(*it))
    monkeypatch.setattr(PrefixMirrors, "_list", list_page)
    assert variables(world, "run --env db") == ("2", "3")
    assert len(sent) == streams


@pytest.mark.parametrize(("option", "watches"), [("", 0), ("--restart", 2)])
def test_keys_are_watched_while_the_program_runs_only_to_restart_it(
    world, option, watches
):
    world.type("set db/host 1", "set login/password 1")
    world.begin(f"run --env db --env login {option}".strip())
    assert len(world.programs) == 1
    sites = world.shell.network.sites.values()
    assert sum(len(site._watchers) for site in sites) == watches


@pytest.mark.parametrize(("ahead", "behind"), [("a/k", "b/k"), ("b/k", "a/k")])
@pytest.mark.parametrize("changes", [False, True])
def test_prefix_that_is_behind_is_read_at_the_index_of_the_newest(
    monkeypatch, ahead, behind, changes
):
    world, news, gate = RealWorld(), [], Deferred()
    mirrors = PrefixMirrors(world.client, ["a/", "b/"], news.append, pytest.fail)
    world.result_of(world.other.set(behind, "1"))
    world.result_of(mirrors.load())
    mirrors.follow(pytest.fail, has_cache=False)
    index = world.result_of(world.other.set(ahead, "2"))
    world.until(lambda: any(news))
    wait_for = Mirror.wait_for
    monkeypatch.setattr(
        Mirror, "wait_for", lambda *it: gate.addCallback(lambda _: wait_for(*it))
    )
    reading = Deferred.fromCoroutine(mirrors.one_state())
    assert not reading.called
    if changes:
        for key in ahead, behind:
            world.result_of(world.other.set(key, "3"))
        world.pass_time(1)
    gate.callback(None)
    state = world.result_of(reading)
    assert (dict(state.keys), state.index) == ({ahead: "2", behind: "1"}, index)
    world.result_of(mirrors.close())


def test_cache_is_one_file_and_never_mixes_two_states(world):
    world.type("set db/host old", "set login/password old")
    assert variables(world, BOTH) == ("old", "old")
    assert list(Path().iterdir()) == [CACHE]
    world.type("set db/host new", "set login/password new")
    variables(world, "run --env db --cache cache")
    world.shell.network.sites.clear()
    assert world.shell.run(f"{BOTH} --timeout 1s -- program").status == NOT_RUN
    assert variables(world, "run --env db --cache cache") == ("new", None)


def test_cache_of_2_0_0_opens_and_is_then_replaced(world):
    for name, prefix, key in (
        ("cache", "db", "host"),
        ("cache.other1", "login", "password"),
    ):
        body = (
            f'{{"prefix":"{prefix}/","cluster":null,"index":3,"keys":{{"{prefix}/{key}"'
            ':"old"},"addresses":["localhost:11000"],"credentials":0}\n'
        ).encode()
        Path(name).write_bytes(b"hraftd mirror cache 1 %08x\n" % crc32(body) + body)
        Path(name).chmod(0o600)
    world.type("set db/host new", "set login/password new")
    sites = dict(world.shell.network.sites)
    for reachable, expected in ({}, "old"), (sites, "new"), ({}, "new"):
        world.shell.network.sites.clear()
        world.shell.network.sites.update(reachable)
        assert variables(world, BOTH) == (expected, expected)


def test_locks_in_a_cache_of_2_0_0_are_not_settings():
    holder = "e5d2972bf36d4f2665994bb4cb5a408b"
    settings = {"db/host": "a", "db/digest": f"{holder}  dump.sql", "db/waiting": "1"}
    locks = {
        "db/job": f"{holder} process 17528 on vm",
        "db/job/waiting/000000000000009a-20bbb57673bcd2dd90": "process 17536 on vm",
        "db/job/waiting~": "",
        "db/slots": "hraftd semaphore 2",
    }
    CacheFiles(CACHE, "db/", ADDRESSES).save(settings | locks, "c", 1)
    [(_, _, keys)] = settings_file("db/").usable({}, {})
    assert keys == settings


@pytest.mark.parametrize("is_lost", [False, True])
def test_long_listing_is_awaited_while_the_cluster_answers(world, monkeypatch, is_lost):
    world.type("set db/host old", "set login/password old")
    variables(world, BOTH)
    world.type("set db/host new")
    read_page = watching.read_page

    def slow_page(session, *arguments, **options):
        if is_lost:
            monkeypatch.setattr(Client, "list", lambda *_, **__: fail(Unavailable("")))
        pause = sleep(session.reactor, 12)
        return pause.addCallback(lambda _: read_page(session, *arguments, **options))

    monkeypatch.setattr(watching, "read_page", slow_page)
    # That is too short for two prefixes in turn.
    host, _ = variables(world, f"{BOTH} --timeout 3s", seconds=14)
    assert host == ("old" if is_lost else "new")


def test_start_does_not_hang_if_reads_work_but_watches_do_not(world, monkeypatch):
    world.type("set db/host old", "set login/password old")
    variables(world, BOTH)
    world.type("set db/host new")
    monkeypatch.setattr(StreamRequest, "send", lambda *_: fail(Unavailable("")))
    assert variables(world, BOTH) == ("old", "old")
    assert world.shell.run("run --env db --env login -- program").status == NOT_RUN


@pytest.mark.parametrize("start", [b"precious", b"hraftd mirror cache 2 00000000\n"])
def test_large_file_is_not_read_into_memory(start):
    size = 64 << 20
    with CACHE.open("wb") as file:
        file.write(start)
        file.truncate(size)
    problems = {}
    tracemalloc.start()
    try:
        for files in settings_file("db/"), CacheFiles(CACHE, "db/", ADDRESSES):
            assert not list(files.usable(problems, {}))
        assert tracemalloc.get_traced_memory()[1] < size / 10
    finally:
        tracemalloc.stop()
    assert problems


def test_only_a_cache_or_an_empty_file_is_replaced():
    CACHE.write_text("precious")
    with pytest.raises(ValueError, match="not a cache"):
        settings_file("db/").save({"db/host": "1"}, "c", 1)
    settings_file("db/").remove()
    assert CACHE.read_text() == "precious"
    for content in "", "hraftd mirror cache 2 damaged":
        CACHE.write_text(content)
        settings_file("db/").save({"db/host": "1"}, "c", 1)
        [(_, _, keys)] = settings_file("db/").usable({}, {})
        assert keys == {"db/host": "1"}


@pytest.mark.parametrize("is_own_cluster", [False, True])
def test_only_its_own_cluster_can_deny_access_to_a_cache(
    world, monkeypatch, is_own_cluster
):
    def deny(client, *_, **__):
        if is_own_cluster or client._session.endpoints.pin.cluster == ANY:
            return fail(NotAuthenticated("wrong", 401, code="not_authenticated"))
        return fail(Unavailable("another cluster", code="wrong_cluster"))

    world.type("set db/host 1", "set login/password 1")
    variables(world, BOTH)
    monkeypatch.setattr(Client, "list", deny)
    world.begin(BOTH)
    world.settle(3)
    assert len(world.programs) == (1 if is_own_cluster else 2)
    if is_own_cluster:
        assert world.shell.ended(world.running.pop()).status == NOT_RUN
    assert CACHE.exists() != is_own_cluster


def test_cache_belongs_to_its_addresses_and_credentials():
    settings_file("db/").save({"db/host": "1"}, "c", 1)
    assert not list(settings_file("db/", addresses=["other:1"]).usable({}, {}))
    settings_file("db/", authorization=b"other").remove()
    settings_file("db/", addresses=["other:1"]).remove()
    settings_file("login/").remove()
    assert CACHE.exists()
    settings_file("db/").remove()
    assert not CACHE.exists()


def test_keys_are_forgotten_if_they_were_deleted_but_not_for_a_rebuilt_cluster():
    settings_file("db/").save({"db/host": "1"}, "c", 5)
    for cluster, index in ("new", 9), ("c", 4):
        with pytest.raises(ValueError, match="rebuilt"):
            settings_file("db/").save({}, cluster, index)
    settings_file("db/").save({}, "c", 5)


def test_rebuilt_cluster_replaces_the_cache_if_a_prefix_was_empty_before():
    settings_file("db/", "extra/").save({"db/host": "1"}, "c", 5)
    settings_file("db/", "extra/").save({"db/host": "2"}, "new", 1)
    [(_, cluster, keys)] = settings_file("db/").usable({}, {})
    assert (cluster, keys) == ("new", {"db/host": "2"})


def test_cache_of_another_command_is_explained_and_replaced_with_a_warning(caplog):
    settings_file("db/").save({"db/host": "1"}, "c", 5)
    file, problems, foreign = settings_file("login/"), {}, {}
    assert not list(file.usable(problems, foreign))
    reason = "it was written without the prefix 'login/'"
    assert (problems, foreign) == ({}, {file.path: reason})
    file.save({}, "new", 1)
    assert f"replacing the cache {file.path}: {reason}" in caplog.text


def test_same_keys_are_written_again_only_if_the_file_is_gone():
    file, keys = settings_file("db/"), {"db/host": "1"}
    file.save(keys, "c", 1)
    content = CACHE.read_bytes()
    file.save(keys, "c", 2)
    assert CACHE.read_bytes() == content
    CACHE.unlink()
    problems = {}
    assert (list(file.usable(problems, {})), problems) == ([], {})
    file.save(keys, "c", 2)
    assert CACHE.exists()


def test_cache_of_2_0_0_serves_all_prefixes_or_none_and_can_be_removed():
    CacheFiles(CACHE, "db/", ADDRESSES).save({"db/host": "1"}, "c", 1)
    assert not list(settings_file("db/", "login/").usable({}, {}))
    problems = {}
    assert (len([*settings_file("db/").usable(problems, {})]), problems) == (1, {})
    settings_file("db/").remove()
    assert not CACHE.exists()


def test_last_key_may_be_deleted_from_a_cache_of_2_0_0():
    CacheFiles(CACHE, "db/", ADDRESSES).save({"db/host": "1"}, "c", 1)
    settings_file("db/").save({}, "c", 2)
    assert [keys for _, _, keys in settings_file("db/").usable({}, {})] == [{}]


def test_unreadable_cache_is_reported_with_the_reason(monkeypatch):
    def reason():
        problems = {}
        assert not list(settings_file("db/").usable(problems, {}))
        return str(*problems.values())

    CACHE.mkdir()
    assert reason() == "it is not a regular file"
    CACHE.rmdir()
    CACHE.touch()
    with monkeypatch.context() as patch:
        patch.setattr(Path, "open", Mock(side_effect=OSError(5, "broken", "cache")))
        assert reason() == "broken"


@pytest.mark.parametrize("line", ["run --restart --env", "render template - --prefix"])
def test_command_waits_for_a_slow_write_of_its_cache(world, monkeypatch, line):
    write = MirrorCache._apply_pending

    async def write_slowly(cache):
        await sleep(world.shell.group.clock, 1)
        await write(cache)

    monkeypatch.setattr(MirrorCache, "_apply_pending", write_slowly)
    monkeypatch.setattr(FakeProgram, "start", lambda *_: succeed(Outcome(0)))
    Path("template").touch()
    world.shell.run("set db/host 1")
    program = " -- program" if line.startswith("run") else ""
    assert world.shell.run(f"{line} db --cache cache{program}").status == 0
    assert CACHE.exists()


def test_start_from_the_cache_warns_and_leaves_the_file_alone(world, caplog):
    world.type("set db/host 1")
    variables(world, "run --env db --cache cache")
    content = CACHE.read_bytes()
    world.shell.network.sites.clear()
    assert variables(world, "run --env db --cache cache") == ("1", None)
    assert "cache, and is not current" in caplog.text
    assert CACHE.read_bytes() == content


def test_signal_ends_the_wait_for_the_cluster_although_there_is_a_cache(world, caplog):
    world.type("set db/host 1")
    variables(world, "run --env db --cache cache")
    world.shell.network.sites.clear()
    running = world.shell.begin("run --env db --cache cache -- program")
    world.send(signal.SIGTERM)
    assert (world.shell.ended(running).status, len(world.programs)) == (143, 1)
    assert "starts from" not in caplog.text


def test_deleted_cache_is_written_again_without_a_change_of_the_settings(world):
    world.type("set db/host 1")
    world.begin("run --env db --restart --cache cache")
    CACHE.unlink()
    world.shell.until(CACHE.exists)
