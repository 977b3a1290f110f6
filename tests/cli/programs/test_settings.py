"""The settings of ``run`` and ``render`` and their mirrors, with one node in memory."""

from argparse import Namespace
from pathlib import Path
from unittest.mock import Mock

import pytest
from twisted.internet.defer import Deferred, fail, succeed

from hraftd.cli.programs.prefix_mirrors import PrefixMirrors
from hraftd.cli.programs.settings import Settings
from hraftd.cli.programs.settings_cache import SettingsFile
from hraftd.client import Client, Compacted, NotAllowed, Refused, Unavailable
from hraftd.client.mirrors import Mirror
from hraftd.client.watching import Watch
from tests.client import A
from tests.client.real_world import RealWorld, record_requests

CACHE = Path("cache")
PREFIXES = ["a/", "b/", "c/"]


@pytest.fixture
def world(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    world = RealWorld()
    yield world
    world.result_of(world.client.close())


def ignore(*_):
    pass


@pytest.fixture
def uneven(world):
    """Return mirrors of which only the first has reached the latest index."""
    news = []
    mirrors = PrefixMirrors(world.client, PREFIXES, news.append, pytest.fail)
    world.result_of(mirrors.load())
    assert news == []
    mirrors.follow(pytest.fail, has_cache=False)
    world.result_of(world.other.set("a/k", "1"))
    world.until(lambda: any(news))
    return mirrors


def test_loaded_mirror_answers_without_further_requests(world):
    mirrors = PrefixMirrors(world.client, ["a/"], ignore, pytest.fail)
    with pytest.raises(Unavailable, match="not been loaded"):
        world.result_of(mirrors.one_state())
    world.result_of(mirrors.load())
    paths = record_requests(world.client)
    world.result_of(mirrors.one_state())
    world.pass_time(3)
    assert paths == []


def test_load_fails_with_the_error_of_a_prefix(world, monkeypatch):
    monkeypatch.setattr(Watch, "arrived", lambda _: fail(Refused("a proxy", 400)))
    mirrors = PrefixMirrors(world.client, PREFIXES, ignore, pytest.fail)
    with pytest.raises(Refused, match="a proxy"):
        world.result_of(mirrors.load())


def test_unchanged_prefix_is_not_listed_again(world, uneven, monkeypatch):
    monkeypatch.setattr(Client, "list", pytest.fail)
    assert dict(world.result_of(uneven.one_state()).keys) == {"a/k": "1"}


def test_forgotten_index_is_replaced_by_another(world, uneven, monkeypatch):
    wait_for, errors = Mirror.wait_for, [Compacted("forgotten", None)]
    monkeypatch.setattr(
        Mirror, "wait_for", lambda *it: fail(errors.pop()) if errors else wait_for(*it)
    )
    assert dict(world.result_of(uneven.one_state()).keys) == {"a/k": "1"}


def test_state_never_mixes_the_keys_of_two_clusters(world, uneven, monkeypatch):
    def move_to_another_cluster(mirror, _):
        mirror._cluster = "rebuilt"
        return succeed(None)

    monkeypatch.setattr(Mirror, "wait_for", move_to_another_cluster)
    monkeypatch.setattr(Client, "list", lambda *_, **__: fail(Compacted("gone", None)))
    with pytest.raises(Unavailable, match="no longer know one state"):
        world.result_of(uneven.one_state())


def test_error_of_one_prefix_ends_the_wait_for_the_others(world, uneven, monkeypatch):
    waiting = Deferred()
    answers = [waiting, fail(Unavailable("timed out"))]
    monkeypatch.setattr(Mirror, "wait_for", lambda *_: answers.pop())
    with pytest.raises(Unavailable, match="timed out"):
        world.result_of(uneven.one_state())
    assert waiting.called


@pytest.mark.parametrize(
    ("error", "has_cache", "is_final"),
    [
        (Unavailable("down"), False, False),
        (Refused("a proxy", 400), True, False),
        (Refused("a proxy", 400), False, True),
        (NotAllowed("revoked", 403, code="not_allowed"), True, True),
    ],
)
def test_mirror_that_starts_in_an_outage_reports_its_first_keys_or_its_end(
    world, monkeypatch, error, has_cache, is_final
):
    advance, errors = Watch.advance, [error]
    monkeypatch.setattr(
        Watch, "advance", lambda it: fail(errors.pop()) if errors else advance(it)
    )
    news, denied, lost = [], Mock(), []
    mirrors = PrefixMirrors(world.client, ["a/"], news.append, denied)
    mirrors.follow(lost.append, has_cache=has_cache)
    assert news == []
    world.until(lambda: lost or news)
    assert (bool(lost), denied.called) == (is_final, is_final)
    if not is_final:
        # The prefix is empty, but the cache may have had keys.
        assert news[0]
        assert dict(world.result_of(mirrors.one_state()).keys) == {}


def new_settings(world, prefixes=("a/",), *, cache=CACHE, follows_changes=True):
    options = Namespace(
        literal=False,
        allow_empty=True,
        cache=cache,
        debounce=0,
        reactor=world.clock,
        signals=Namespace(ending=None),
    )
    return Settings(world.client, options, prefixes, follows_changes=follows_changes)


def write_cache(cluster=None):
    SettingsFile(CACHE, PREFIXES, [A], None).save({"a/k": "cached"}, cluster, 1)


def next_change(settings):
    return Deferred.fromCoroutine(settings.changes.wait())


def test_accepted_state_is_saved_at_once_and_heartbeats_are_not_changes(world):
    settings = new_settings(world)
    settings.save(world.result_of(settings.start(pytest.fail)))
    assert CACHE.exists()
    change = next_change(settings)
    world.pass_time(6)
    assert not change.called


def test_even_a_single_run_saves_the_cluster_with_its_keys(world):
    settings = new_settings(world, follows_changes=False)
    settings.save(world.result_of(settings.start(pytest.fail)))
    [(_, cluster, _)] = SettingsFile(CACHE, ["a/"], [A], None).usable({}, {})
    assert cluster == world.node.server.cluster_id


def test_single_run_asks_once_whether_the_cluster_answers(world):
    paths = record_requests(world.client)
    settings = new_settings(world, cache=None, follows_changes=False)
    with pytest.raises(Unavailable, match="not been loaded"):
        world.result_of(settings.state())
    world.result_of(settings.start(pytest.fail))
    assert len(paths) == len(["probe", "page"])


@pytest.mark.parametrize(
    ("error", "cluster"),
    [(Unavailable("down"), "c"), (NotAllowed("no", 403, code="not_allowed"), None)],
)
def test_failed_probe_is_not_repeated_if_the_answer_could_not_differ(
    world, monkeypatch, error, cluster
):
    write_cache(cluster)
    probe = Mock(side_effect=error)
    monkeypatch.setattr(PrefixMirrors, "probe", probe)
    Deferred.fromCoroutine(new_settings(world).start(ignore)).addErrback(ignore)
    assert probe.call_count == 1


def test_program_that_starts_from_the_cache_stays_with_that_cluster(world):
    write_cache("lost")
    world.result_of(world.other.set("a/k", "rebuilt"))
    world.close_gate()
    settings = new_settings(world)
    world.result_of(settings.start(ignore))
    world.open_gate()
    world.pass_time(5)
    assert world.result_of(settings.state()).keys["a/k"] == "cached"


def test_keys_that_have_loaded_replace_the_cache_after_a_failed_start(
    world, monkeypatch
):
    write_cache()
    settings = new_settings(world)
    with monkeypatch.context() as patch:
        patch.setattr(PrefixMirrors, "one_state", Mock(side_effect=Unavailable("")))
        assert world.result_of(settings.start(ignore)).keys["a/k"] == "cached"
    assert next_change(settings).called
    assert dict(world.result_of(settings.state()).keys) == {}


def test_change_waits_until_every_prefix_has_loaded(world, monkeypatch):
    write_cache()
    advance, stalled = Watch.advance, Deferred()
    monkeypatch.setattr(PrefixMirrors, "probe", Mock(side_effect=Unavailable("")))
    monkeypatch.setattr(
        Watch, "advance", lambda it: stalled if it._prefix == "b/" else advance(it)
    )
    settings = new_settings(world, ["a/", "b/"])
    world.result_of(settings.start(ignore))
    change = next_change(settings)
    world.pass_time(1)
    assert not change.called


def test_retries_back_off_to_half_a_minute_and_replace_each_other(world):
    settings = new_settings(world)
    others = set(world.clock.getDelayedCalls())
    pauses = []
    for _ in range(7):
        settings.retry_later()
        [retry] = set(world.clock.getDelayedCalls()) - others
        pauses.append(round(retry.getTime() - world.clock.seconds()))
    assert pauses == [1, 2, 4, 8, 16, 30, 30]
    world.result_of(settings.close())
    assert not retry.active()
