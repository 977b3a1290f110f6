"""The ``twistd`` plugin."""

from contextlib import nullcontext
from unittest.mock import Mock

import pytest
from twisted.application.service import IServiceMaker
from twisted.plugin import IPlugin
from zope.interface.verify import verifyObject

from hraftd.cli import tap
from hraftd.cli.tap import Options, makeService
from hraftd.node.resources import collector
from tests.node.startup import SETTINGS, QueueingReactor


def test_twistd_plugin_exposes_the_options_and_the_service() -> None:
    from twisted.plugins import hraftd_plugin

    maker = hraftd_plugin.hraftd
    verifyObject(IServiceMaker, maker)
    assert IPlugin.providedBy(maker)
    assert maker.tapname == "hraftd"
    assert maker.options is Options
    assert maker.makeService is makeService


@pytest.mark.medium
def test_node_process_collects_in_full_only_once_it_has_loaded_its_data(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    fake_gc, reactor = Mock(), QueueingReactor()
    reactor.getThreadPool = Mock()
    monkeypatch.setattr(tap, "gc", fake_gc)
    monkeypatch.setattr(collector, "gc", fake_gc)
    monkeypatch.setattr(tap, "install_log_signals", Mock())
    monkeypatch.setattr(tap, "exit_on_signal", nullcontext)
    monkeypatch.setattr(tap, "stop_once", Mock())
    node = tap._NodeService(SETTINGS, reactor, pytest.fail, pytest.fail, None)
    node.startService()
    try:
        reactor.advance(1)
    finally:
        node.stopService()
    first, *_, last = (call.args for call in fake_gc.set_threshold.call_args_list)
    assert first == collector.WITHOUT_FULL_COLLECTIONS != last
