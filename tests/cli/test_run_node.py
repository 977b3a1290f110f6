"""How the console command starts a node."""

import sys

import pytest
from twisted.scripts import twistd

from hraftd.__main__ import main
from hraftd.cli.node.foreground import run_node


@pytest.mark.parametrize(
    ("platform", "pid_file"), [("posix", ["--pidfile="]), ("win32", [])]
)
def test_node_runs_under_twistd_in_the_foreground_without_a_pid_file(
    monkeypatch: pytest.MonkeyPatch, platform: str, pid_file: list[str]
) -> None:
    """The pid file is disabled only on platforms where ``twistd`` has that option."""
    ran: list[list[str]] = []
    monkeypatch.setattr("hraftd.cli.node.foreground.platformType", platform)
    monkeypatch.setattr(twistd, "run", lambda: ran.append(list(sys.argv)))
    monkeypatch.setattr(sys, "argv", ["hraftd", "-id", "node0", "there"])
    main()
    assert ran == [
        ["hraftd", "--nodaemon", *pid_file, "hraftd", "-id", "node0", "there"]
    ]


def test_data_directory_named_recover_can_be_given_as_a_path(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    ran: list[list[str]] = []
    monkeypatch.setattr(twistd, "run", lambda: ran.append(list(sys.argv)))
    for arguments in (["./recover"], ["--id", "a", "recover"]):
        monkeypatch.setattr(sys, "argv", ["hraftd", *arguments])
        main()
    assert [line[-1] for line in ran] == ["./recover", "recover"]


def test_starting_a_node_does_not_scan_for_twisted_plugins(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """
    ``twistd`` would write a plugin cache next to Twisted, which fails on a read-only
    system.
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
