"""The console command of a node: how its options are spelled, and how it starts."""

from __future__ import annotations

import sys

import pytest
from twisted.scripts import twistd

from hraftd.__main__ import main
from hraftd.cli.run_node import run_node


@pytest.mark.parametrize(
    ("platform", "pid_file"), [("posix", ["--pidfile="]), ("win32", [])]
)
def test_runs_twistd(
    monkeypatch: pytest.MonkeyPatch, platform: str, pid_file: list[str]
) -> None:
    """
    The command is ``twistd hraftd`` in the foreground, without a pid file where
    ``twistd`` knows of one.
    """
    ran: list[list[str]] = []
    monkeypatch.setattr("hraftd.cli.run_node.platformType", platform)
    monkeypatch.setattr(twistd, "run", lambda: ran.append(list(sys.argv)))
    monkeypatch.setattr(sys, "argv", ["hraftd", "-id", "node0", "there"])
    main()
    assert ran == [
        ["hraftd", "--nodaemon", *pid_file, "hraftd", "-id", "node0", "there"]
    ]


def test_directory_called_recover(monkeypatch: pytest.MonkeyPatch) -> None:
    """Only as the first word it is a command; ``./recover`` is a data directory."""
    ran: list[list[str]] = []
    monkeypatch.setattr(twistd, "run", lambda: ran.append(list(sys.argv)))
    for arguments in (["./recover"], ["--id", "a", "recover"]):
        monkeypatch.setattr(sys, "argv", ["hraftd", *arguments])
        main()
    assert [line[-1] for line in ran] == ["./recover", "recover"]


def test_searches_for_no_plugins(monkeypatch: pytest.MonkeyPatch) -> None:
    """
    ``twistd`` would write a list of them beside Twisted, which a read-only system does
    not allow.
    """
    monkeypatch.setattr(twistd, "run", lambda: None)
    monkeypatch.setattr(sys, "argv", ["hraftd"])
    monkeypatch.setattr(
        twistd.ServerOptions, "subCommands", twistd.ServerOptions.subCommands
    )
    monkeypatch.setattr(
        twistd.ServerOptions, "_getPlugins", lambda _: pytest.fail("it searches")
    )
    run_node([])
    options = twistd.ServerOptions()
    options.parseOptions(["hraftd", "--id", "a"])
    assert list(options.loadedPlugins) == ["hraftd"]
    assert options.subOptions["id"] == "a"
