"""A node exits within five seconds of a stop signal, whatever it is waiting for."""

import pytest
from twisted.internet.defer import Deferred
from twisted.internet.testing import MemoryReactorClock

from hraftd.cli.tap import Options, _NodeService
from hraftd.node import Node
from hraftd.node.logs.log_writer import WAIT_SECONDS

#: From docs/reference/operations.rst.
PROMISED_SECONDS = 5.0


def test_node_gives_up_on_a_stuck_shutdown_in_time_to_flush_its_log(monkeypatch):
    monkeypatch.setattr(Node, "stopService", lambda _: Deferred())
    options, reactor = Options(), MemoryReactorClock()
    options.parseOptions(["--inmem"])
    stopped = _NodeService(
        options.settings, reactor, pytest.fail, pytest.fail, None
    ).stopService()
    assert not stopped.called
    reactor.advance(PROMISED_SECONDS - WAIT_SECONDS)
    assert stopped.called
