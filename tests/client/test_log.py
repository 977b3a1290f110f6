"""Which of the client's messages are warnings, and how they are throttled."""

import logging

import pytest
from twisted.internet.task import Clock

from hraftd.client import Unavailable, log
from hraftd.common.log_throttle import LOG_INTERVAL_SECONDS, LogThrottle
from tests.client import A, B, World, done
from tests.client.real_world import RealWorld

BURST = 5


def test_any_warning_reaches_stderr_without_configuration(monkeypatch, capsys):
    monkeypatch.setattr(log.logger, "propagate", False)
    monkeypatch.setattr(log.logger, "handlers", [])
    world = World(A, timeout=1)
    world.result_of(world.client.mirror("flags/", required=False).start())
    assert "the mirror of 'flags/' is empty" in capsys.readouterr().err


def test_repeated_warning_is_throttled_without_hiding_others(monkeypatch, caplog):
    clock = Clock()
    monkeypatch.setattr(log, "_throttle", LogThrottle(clock))
    for name in ["a"] * 100 + ["b"]:
        log.logger.warning("%s is lost", name)
    clock.advance(LOG_INTERVAL_SECONDS)
    log.logger.warning("%s is lost", "a")
    last = f"a is lost ({100 - BURST} similar messages suppressed)"
    assert caplog.messages == ["a is lost"] * BURST + ["b is lost", last]


def test_warning_need_not_have_a_subject(caplog):
    log.logger.warning("no arguments")
    log.logger.warning("%(kind)s arguments", {"kind": "named"})
    assert caplog.messages == ["no arguments", "named arguments"]


def test_info_that_a_program_has_asked_for_is_never_throttled(caplog):
    caplog.set_level(logging.INFO, "hraftd.client")
    for _ in range(2 * BURST):
        log.logger.info("%s is slow", "a")
    assert caplog.messages == ["a is slow"] * 2 * BURST


def test_failover_is_no_warning(caplog):
    caplog.set_level(logging.INFO, "hraftd.client")
    world = World(A, B)
    world[B].otherwise = done(1)
    world.result_of(world.client.set("k", "v"))
    assert "trying other nodes" in caplog.text
    assert {record.levelno for record in caplog.records} == {logging.INFO}


def test_mirror_warns_once_of_a_long_outage_but_not_of_a_short_one(caplog):
    world = RealWorld()
    mirror = world.result_of(world.client.mirror("flags/").start())
    for seconds, warnings in (3, 0), (40, 1):
        world.close_gate()
        world.pass_time(seconds, 0.5)
        world.open_gate()
        world.until(lambda: mirror.is_current)
        assert len(caplog.messages) == warnings


def test_watch_that_is_about_to_give_up_does_not_say_that_it_keeps_trying(caplog):
    world = RealWorld()
    watch = world.result_of(world.client.watch(reconnect_timeout=15).__aenter__())
    world.close_gate()
    with pytest.raises(Unavailable):
        world.result_of(anext(watch))
    assert not caplog.messages
