"""What is typed behind ``hraftd``: what is meant, and what is refused in one line."""

from __future__ import annotations

import re
import sys
from contextlib import nullcontext
from typing import TYPE_CHECKING, Any

import pytest
from twisted.scripts import twistd

from hraftd import __main__
from hraftd.cli import process, security
from hraftd.cli.command_names import CHANGES, COMMANDS, split_at_command
from hraftd.cli.dispatch import ACTIONS
from hraftd.cli.exit_codes import USAGE, CommandError
from hraftd.cli.parsing import read_options

from .real import command, run_line

if TYPE_CHECKING:
    from argparse import Namespace
    from pathlib import Path

#: Those that need to know what a node is.
OF_NODES = {"dev", "completion", "manual", "recover"}


def options_of(line: str) -> Namespace:
    """Return what a command line means."""
    name, *arguments = line.split(" ")
    return read_options(name, arguments)


def refusal_of(line: str) -> str:
    """Return what is said about a command line that is wrong."""
    with pytest.raises(CommandError) as stopped:
        options_of(line)
    assert stopped.value.status == USAGE
    text = stopped.value.line
    assert "\n" not in text
    name = line.partition(" ")[0]
    assert text.endswith(f" (see hraftd {name} --help)")
    return text


def test_every_command_is_there() -> None:
    """Each one that is listed has options and does something, and no other does."""
    others = {"shell", "lock", "run", *security.ACTIONS, *OF_NODES}
    assert set(ACTIONS) | others == set(COMMANDS)
    assert set(COMMANDS) > CHANGES


@pytest.mark.parametrize("name", COMMANDS)
def test_help(
    name: str, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Each command explains itself, and how it can end, in 80 columns."""
    monkeypatch.setenv("COLUMNS", "80")
    with pytest.raises(SystemExit) as ended:
        read_options(name, ["--help"])
    assert ended.value.code == 0
    text = capsys.readouterr().out
    assert text.startswith(f"usage: hraftd {name} ")
    assert "exit status:" in text
    assert max(map(len, text.splitlines())) <= 80
    assert COMMANDS[name][1:] in " ".join(text.split())


@pytest.mark.parametrize(
    ("typed", "option", "value"),
    [
        ("get k", "endpoint", ["localhost:11000"]),
        ("get k --endpoint a:1 --endpoint :2", "endpoint", ["a:1", "localhost:2"]),
        ("get k --endpoint https://a:1/", "endpoint", ["https://a:1"]),
        ("set k v --ttl 500ms", "ttl", 0.5),
        # Anything can be a value; behind -- also what begins with a dash or looks like
        # an option.
        ("set k v", "value", "v"),
        ("set k -7", "value", "-7"),
        ("set -- -k -v", "value", "-v"),
        ("set k ", "value", ""),
        ("set k \u2013", "value", "\u2013"),
        ("set k \u20135", "value", "\u20135"),
        ("set k -- \u2013json", "value", "\u2013json"),
    ],
)
def test_what_is_meant(typed: str, option: str, value: Any) -> None:
    """Each option and argument has its value."""
    assert getattr(options_of(typed), option) == value


def test_endpoints_in_the_environment(monkeypatch: pytest.MonkeyPatch) -> None:
    """A variable names them if no option does; an error names the variable."""
    monkeypatch.setenv("HRAFTD_ENDPOINTS", "a:1, http://b:2/")
    assert options_of("get k").endpoint == ["a:1", "b:2"]
    assert options_of("get k --endpoint c:3").endpoint == ["c:3"]
    monkeypatch.setenv("HRAFTD_ENDPOINTS", "")
    assert options_of("get k").endpoint == ["localhost:11000"]
    monkeypatch.setenv("HRAFTD_ENDPOINTS", "nowhere")
    with pytest.raises(CommandError, match=r"^HRAFTD_ENDPOINTS in the env") as stopped:
        options_of("get k")
    assert stopped.value.status == USAGE


def test_endpoint_may_be_singular_or_plural(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HRAFTD_ENDPOINT", "a:1")
    assert options_of("get k").endpoint == ["a:1"]
    typed = "get k --endpoints b:2,c:3 --endpoint d:4"
    assert options_of(typed).endpoint == ["b:2", "c:3", "d:4"]
    assert split_at_command(["--endpoints", "b:2", "status"])[1] == ["status"]


@pytest.mark.parametrize(
    ("typed", "said"),
    [
        ("get", "required: KEY"),
        ("get a b", "unrecognized arguments: b"),
        ("get a --levl weak", "unrecognized arguments: --levl weak"),
        # No option may be cut short: a later one could begin alike.
        ("get a --end a:1", "unrecognized arguments: --end a:1"),
        ("get a --level soon", "invalid choice: 'soon'"),
        ("get a --endpoint nowhere", "--endpoint"),
        ("get a --endpoint ,", "',' has no address"),
        ("get a --endpoint a:0", "cannot connect to port 0"),
        ("get a --timeout 0", "'0' is not a time"),
        ("get a --timeout nan", "'nan' is not a duration"),
        ("set a", "required: VALUE"),
        ("set a b --ttl 1y", "'1y' is not a duration"),
        ("set a b --ttl -1", "--ttl"),
        ("set a b --if-index x", "'x' is not an index"),
        ("set a b --if-index 1 --if-absent", "not allowed with"),
        ("list --limit 0", "'0' is not a number above 0"),
        ("watch --after -1", "--after"),
        ("remove", "required: ID"),
        ("dev --nodes 0", "expected 1 to 9, not '0'"),
        ("dev --nodes 10", "expected 1 to 9, not '10'"),
        ("dev --port 65000", "expected 1 to 64000"),
        ("dev --port 1 --free-ports", "not allowed with"),
        ("dev data", "unrecognized arguments: data"),
        # A key in another encoding than the system's.
        ("get \udcff", "it is not UTF-8"),
        # A dash of a word processor is not taken for a part of a key.
        ("list \u2013json", "type --json"),
        ("get k \u2014endpoint=a:1", "type --endpoint=a:1"),
        ("get k \u2013-raw", "type --raw"),
    ],
)
def test_refusals(typed: str, said: str) -> None:
    """What is wrong is said in one line, with status 2."""
    assert said in refusal_of(typed)


# Who is meant.


def run(monkeypatch: pytest.MonkeyPatch, *arguments: str) -> str:
    """Type that, and return what was run: a command's name, or a node's arguments."""
    ran = []

    def command(name: str, rest: list[str], action: object) -> int:
        assert (action is not None) == (name in OF_NODES)
        ran.append(f"{name}: {' '.join(rest)}")
        return 7

    monkeypatch.setattr(process, "run_command", command)
    monkeypatch.setattr(
        twistd, "run", lambda: ran.append("node: " + " ".join(sys.argv[4:]))
    )
    monkeypatch.setattr("hraftd.cli.run_node.platformType", "posix")
    monkeypatch.setattr(sys, "argv", ["hraftd", *arguments])
    is_command = split_at_command(arguments)[1][:1] in [[name] for name in COMMANDS]
    with pytest.raises(SystemExit, match="7") if is_command else nullcontext():
        __main__.main()
    [one] = ran
    return str(one)


@pytest.mark.parametrize(
    ("typed", "meant"),
    [
        # The first word may be a command, whose status is that of the process.
        *((f"{name} a --json", f"{name}: a --json") for name in sorted(COMMANDS)),
        # What all commands have may stand before each of them.
        ("--endpoint a:1 get k", "get: --endpoint a:1 k"),
        ("--endpoint=a:1 --json --timeout 2s get k", None),
        ("--endpoint a:1 set get v", "set: --endpoint a:1 get v"),
        ("--secure d status", "status: --secure d"),
        ("--secure d --id get", "node: --secure d --id get"),
        ("--secure d", "node: --secure d"),
        # Everything else runs a node. A directory that is named like a command can be
        # written with its path.
        *(
            (typed, f"node: {typed}")
            for typed in ("", "./get", "-- get", "~/node0", "/data/node0", "data/node0")
        ),
        ("-id node0 get", "node: -id node0 get"),
        ("./gets", "node: ./gets"),
    ],
)
def test_what_runs(
    monkeypatch: pytest.MonkeyPatch, typed: str, meant: str | None
) -> None:
    """A command, or a node."""
    meant = meant or "get: " + typed.replace(" get", "")
    assert run(monkeypatch, *typed.split()) == meant


@pytest.mark.parametrize(
    ("typed", "example"),
    [
        ("--endpoint a:1", "hraftd --endpoint a:1 status"),
        ("--endpoint a:1 lst", "hraftd --endpoint a:1 list"),
        ("--json --id node0", "hraftd --json status"),
    ],
)
def test_options_without_a_command(
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
    typed: str,
    example: str,
) -> None:
    """An option of commands starts no node."""
    monkeypatch.setattr(sys, "argv", ["hraftd", *typed.split()])
    monkeypatch.setattr(twistd, "run", lambda: pytest.fail("a node was started"))
    with pytest.raises(SystemExit) as ended:
        __main__.main()
    assert ended.value.code == USAGE
    [line] = capsys.readouterr().err.splitlines()
    assert line.endswith(f"for example: {example}")


@pytest.mark.parametrize(
    ("words", "said"),
    [
        (["statsu"], "did you mean status?"),
        (["gets"], "did you mean get?"),
        (["ls"], "did you mean list?"),
        (["put", "k", "v"], "did you mean set?"),
        (["del", "k"], "did you mean delete?"),
        (["recovery"], "did you mean recover?"),
        (["start"], "hraftd without a command runs a node"),
        (["node0"], "hraftd --help lists the commands"),
    ],
)
def test_unknown_word(
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
    tmp_path: Path,
    words: list[str],
    said: str,
) -> None:
    """A word that is no command starts a node only if there is such a directory."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "argv", ["hraftd", *words])
    monkeypatch.setattr(twistd, "run", lambda: pytest.fail("a node was started"))
    with pytest.raises(SystemExit) as ended:
        __main__.main()
    assert ended.value.code == USAGE
    [line] = capsys.readouterr().err.splitlines()
    assert line.startswith(f"hraftd: unknown command {words[0]!r}; ")
    assert said in line
    assert line.endswith(f" type ./{words[0]}")
    assert list(tmp_path.iterdir()) == []
    (tmp_path / words[0]).mkdir()
    assert run(monkeypatch, words[0]) == f"node: {words[0]}"


@pytest.mark.parametrize("name", __main__._NEWER_COMMANDS)
def test_existing_data_directory_may_have_the_name_of_a_newer_command(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, name: str
) -> None:
    monkeypatch.chdir(tmp_path)
    (tmp_path / name).mkdir()
    for typed in ([name], ["--secure", "d", name], ["--id", "node0", name]):
        monkeypatch.setattr(sys, "argv", ["hraftd", *typed])
        started: list[list[str]] = []
        monkeypatch.setattr(__main__, "_run_node", started.append)
        __main__.main()
        assert started == [typed]
    assert run(monkeypatch, name, "a") == f"{name}: a"
    with pytest.raises(CommandError):
        read_options(name, [])


@pytest.mark.parametrize(
    ("words", "shown"),
    [
        (["help"], "Usage: hraftd [options] [DATA_DIR]"),
        (["help", "get"], "usage: hraftd get "),
        (["help", "recover"], "usage: hraftd recover "),
    ],
)
def test_help_as_a_word(words: list[str], shown: str, tmp_path: Path) -> None:
    """``hraftd help`` is ``hraftd --help``, and so for each command."""
    done = run_line(command(*words), cwd=tmp_path)
    assert done.stdout.startswith(shown)


def test_help_of_the_node_names_the_commands(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """``hraftd --help`` lists all, and says how to name a directory like one."""
    from hraftd.cli.tap import Options

    monkeypatch.setattr(sys, "argv", ["hraftd", "--help"])
    with pytest.raises(SystemExit):
        Options().parseOptions(["--help"])
    text = capsys.readouterr().out
    listed = re.findall(r"^  hraftd (\w+) +\w", text, re.M)
    assert listed == [*COMMANDS]
    assert max(map(len, text.splitlines())) <= 80
    assert "as a path: ./get" in text


def test_help_of_the_plugin_does_not(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """``twistd hraftd --help`` speaks of nodes only: it has no such commands."""
    from hraftd.cli.tap import Options

    monkeypatch.setattr(sys, "argv", ["twistd", "hraftd", "--help"])
    with pytest.raises(SystemExit):
        Options().parseOptions(["--help"])
    assert "hraftd get" not in capsys.readouterr().out


def imported_by(*arguments: str) -> set[str]:
    """Return the packages that a command imports."""
    done = run_line([sys.executable, "-X", "importtime", "-m", "hraftd", *arguments])
    names = re.findall(r"^import time: .*\| +([\w.]+)$", done.stderr, re.M)
    assert "hraftd.cli.command_names" in names
    return {".".join(name.split(".")[:2]) for name in names}


def test_commands_import_only_what_they_use() -> None:
    """That is most of the time that a short command takes."""
    imported = imported_by("get", "a", "--endpoint", "localhost:1")
    assert "hraftd.client" in imported
    assert not imported & {"rich", "cryptography", "klein", "sqlite3", "hraftd.node"}
    for words in (["--version"], ["get", "--help"], ["get"]):
        assert not imported_by(*words) & {"twisted.web", "zope", "hraftd.client"}
