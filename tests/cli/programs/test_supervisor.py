"""Whether the supervisor starts its program, and which signals it passes on."""

import os
import signal
from functools import partial
from queue import SimpleQueue
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any
from unittest.mock import Mock

import pytest

from hraftd.cli.exit_codes import NOT_FOUND
from hraftd.cli.programs import linux
from hraftd.cli.programs.signals import Signal, Signals
from hraftd.cli.programs.supervisor import Outcome, Supervisor, spawn_guard
from tests.tools.processes import DEADLINE

from . import linux_only, posix_only, python

if TYPE_CHECKING:
    from collections.abc import Callable

pytestmark = pytest.mark.medium


class Reactor:
    """Queues calls from other threads until the test runs them."""

    def __init__(self) -> None:
        self.calls: SimpleQueue[Callable[[], object]] = SimpleQueue()

    def callFromThread(self, function: Any, *arguments: object) -> None:
        self.calls.put(partial(function, *arguments))


@pytest.mark.parametrize(
    ("event", "expected"),
    [
        ("nothing", Outcome(7)),
        ("signal", Outcome(143)),
        ("stop", Outcome(None)),
        ("deadline", Outcome(None, expired=True)),
    ],
)
def test_program_is_not_started_after_a_signal_a_stop_request_or_the_deadline(
    event: str, expected: Outcome
) -> None:
    reactor = Reactor()
    signals = Signals(reactor)
    # Otherwise the test process would become a subreaper.
    supervisor = Supervisor(reactor, signals, grace=1, keep_leftovers=True)
    outcomes: list[Outcome] = []
    ended = supervisor.start(python("raise SystemExit(7)"), os.environ)
    ended.addCallback(outcomes.append)
    match event:
        case "signal":
            signals.receive(Signal(signal.SIGTERM))
        case "stop":
            supervisor.stop()
        case "deadline":
            supervisor.set_deadline(0, 0)
    while not outcomes:
        reactor.calls.get(timeout=DEADLINE)()
    assert outcomes == [expected]


@pytest.mark.parametrize("exists", [False, True])
def test_program_that_cannot_be_executed_has_not_started(exists: bool) -> None:
    """A program that has run may exit with the same status."""
    reactor = Reactor()
    supervisor = Supervisor(reactor, Signals(reactor), grace=1, keep_leftovers=True)
    line = python(f"raise SystemExit({NOT_FOUND})") if exists else ["no-such-program"]
    outcomes: list[Outcome] = []
    supervisor.start(line, os.environ).addCallback(outcomes.append)
    while not outcomes:
        reactor.calls.get(timeout=DEADLINE)()
    assert (outcomes[0].status, supervisor.has_started) == (NOT_FOUND, exists)


@posix_only
@pytest.mark.parametrize("is_shielded", [False, True])
def test_shield_withholds_only_termination_signals_and_only_until_it_is_lifted(
    is_shielded: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    reactor, reports = Reactor(), SimpleQueue()
    channel = Mock(receive=reports.get)
    monkeypatch.setattr(
        "hraftd.cli.programs.supervisor.spawn_guard", lambda *_: (Mock(), channel)
    )
    signals = Signals(reactor)
    signals.allows_reload = True
    supervisor = Supervisor(
        reactor, signals, grace=1, keep_leftovers=True, is_shielded=is_shielded
    )
    supervisor.start(["program"], {})

    def forwarded() -> list[int]:
        return [it.args[1] for it in channel.send.call_args_list[1:]]

    reports.put(["ready"])
    reactor.calls.get(timeout=DEADLINE)()
    reports.put(None)
    finish = reactor.calls.get(timeout=DEADLINE)
    sent = [signal.SIGHUP, signal.SIGTERM]
    for number in sent:
        signals.receive(Signal(number))
        reactor.calls.get_nowait()()
    assert forwarded() == (sent[:1] if is_shielded else sent)
    supervisor.unshield()
    assert forwarded() == sent
    finish()


@linux_only
def test_guard_of_a_shielded_program_can_be_recognized() -> None:
    guard, channel = spawn_guard(is_shield=True)
    assert channel.receive() == ["ready"]
    is_recognized = linux.is_shield(guard.pid)
    channel.close()
    assert (channel.receive(), guard.wait(), is_recognized) == (None, 0, True)


@posix_only
@pytest.mark.parametrize(
    ("platform", "needs_hangup", "is_received"),
    [("darwin", True, True), ("darwin", False, False), ("win32", True, False)],
)
def test_hangup_stays_ignored_under_nohup_unless_the_command_needs_it(
    platform: str, needs_hangup: bool, is_received: bool, monkeypatch: Any
) -> None:
    handlers = {}
    signals = Signals(Reactor())
    with monkeypatch.context() as patch:
        system = SimpleNamespace(platform=platform)
        patch.setattr("hraftd.cli.programs.signals.sys", system)
        patch.setattr(signal, "getsignal", lambda _: signal.SIG_IGN)
        patch.setattr(signal, "signal", handlers.__setitem__)
        signals.install(needs_hangup=needs_hangup)
    assert (signal.SIGHUP in handlers) == is_received
    signals.receive(Signal(signal.SIGHUP))
    assert (signals.ending is None) == is_received
