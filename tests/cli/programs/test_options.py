"""Command lines that contain another command line."""

import shlex
import sys
from argparse import ArgumentTypeError

import pytest

from hraftd.cli.arguments.option_values import command_words
from hraftd.cli.arguments.parsing import read_options
from hraftd.cli.client.shell import _Shell
from hraftd.cli.exit_codes import USAGE, CommandError
from hraftd.cli.output import Screen
from tests.cli.real import run_line


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("lock a -- ls --help -- x", {"command": ["ls", "--help", "--", "x"]}),
        ("lock --ttl 1m a --wait 0 -- ls", {"name": "a", "ttl": 60, "wait": 0}),
        ("lock a -- ls --ttl 1", {"ttl": 15, "wait": None}),
        ("run --env a/ --allow path -- ls", {"env": ["a/"], "allow": ["PATH"]}),
        ("watch a/ -- ls -l", {"prefix": "a/", "command": ["ls", "-l"]}),
        ("watch '' -- ls", {"prefix": "", "command": ["ls"]}),
        # These were valid before watch could run a command.
        ("watch", {"prefix": "", "command": []}),
        ("watch --", {"prefix": "", "command": []}),
        ("watch a/ --", {"prefix": "a/", "command": []}),
        ("watch -- a/", {"prefix": "a/", "command": []}),
        ("watch --after 3 -- -a", {"prefix": "-a", "after": 3, "command": []}),
    ],
)
def test_options_are_separated_from_the_wrapped_command(
    line: str, expected: dict[str, object]
) -> None:
    name, *arguments = shlex.split(line)
    options = read_options(name, arguments)
    assert {name: getattr(options, name) for name in expected} == expected


@pytest.mark.parametrize(
    ("line", "defaults"),
    [
        ("lock a", {"ttl": 15, "hold": 0, "grace": 10}),
        ("run --env a", {"ready_timeout": 30, "command_timeout": 60, "debounce": 0.5}),
        ("present a b", {"ttl": 10, "interval": 1, "command_timeout": 5, "drain": 2}),
        ("render a b --prefix a", {"command_timeout": None, "debounce": 0.5}),
    ],
)
def test_times_have_the_defaults_in_the_manual(
    line: str, defaults: dict[str, object]
) -> None:
    name, *arguments = line.split()
    options = read_options(name, [*arguments, "--", "ls"])
    assert vars(options).items() >= {"timeout": 10, **defaults}.items()


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("lock a", "a command is required after --"),
        ("lock a -- ''", "a command is required after --"),
        ("lock a ls -l", "unexpected argument 'ls'; put -- before the command"),
        ("lock a --tll=1 -- ls", "unrecognized arguments: --tll=1"),
        ("lock -- ls", "required: NAME"),
        ("run", "to run a node, omit the word run"),
        ("run -- ls", "required: --env"),
        ("watch -- nginx -s reload", "a prefix is required"),
    ],
)
def test_invalid_command_lines_are_usage_errors(line: str, message: str) -> None:
    name, *arguments = shlex.split(line)
    with pytest.raises(CommandError, match=message) as stopped:
        read_options(name, arguments)
    assert stopped.value.status == USAGE


@pytest.mark.parametrize("line", ["lock a -- x", "run --env a -- x", "watch a -- x"])
def test_the_hraftd_shell_refuses_to_run_programs(line: str) -> None:
    with pytest.raises(CommandError, match=r"not (available|supported) in this shell"):
        _Shell(Screen(), []).run(line.split())


@pytest.mark.medium
def test_other_commands_do_not_import_the_supervisor() -> None:
    code = (
        "import sys, hraftd.cli.process, hraftd.cli.dispatch\n"
        "from hraftd.cli.commands import COMMANDS, load\n"
        "[load(each.action) for each in COMMANDS.values() if each.action]\n"
        "print(*sys.modules)"
    )
    modules = run_line([sys.executable, "-c", code]).stdout.split()
    assert "hraftd.cli.client.keys" in modules
    assert "hraftd.cli.programs" not in modules


@pytest.mark.parametrize(
    "line", ["a && b", "a&&b", "a || b", "a | b", "a; b", "a >log", "a 2>&1", "a < b"]
)
def test_check_that_needs_a_shell_is_refused(line: str) -> None:
    with pytest.raises(ArgumentTypeError, match="sh -c"):
        command_words(line)
    assert command_words(f"sh -c '{line}'") == ["sh", "-c", line]


@pytest.mark.parametrize(
    "line",
    [
        "curl -f localhost/up?a=1&b=2",
        "grep -E up|ready status",
        r"find . -exec check {} \;",
        "nginx -t -g 'daemon off;'",
        r'check --rule="a \" && b"',
    ],
)
def test_operator_inside_an_argument_is_accepted(line: str) -> None:
    assert command_words(line) == shlex.split(line)
