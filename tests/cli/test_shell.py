"""``hraftd shell``, against a node on a real port."""

import io
import json
import sys
from typing import TYPE_CHECKING

import pytest

from hraftd.cli.exit_codes import (
    CONDITION_FAILED,
    DIFFERENT,
    DONE,
    INTERRUPTED,
    UNKNOWN,
    USAGE,
)
from hraftd.cli.output import OutputError, Screen
from hraftd.cli.process import run_command
from hraftd.client.threaded.background import background
from tests.client.served import ServedNode

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    Run = Callable[..., tuple[int, list[str], list[str]]]


class Typed(io.TextIOWrapper):
    def isatty(self) -> bool:
        return True


@pytest.fixture(scope="module")
def node() -> Iterator[ServedNode]:
    served = ServedNode()
    yield served
    served.end()


@pytest.fixture
def run(
    node: ServedNode,
    capsys: pytest.CaptureFixture[str],
    monkeypatch: pytest.MonkeyPatch,
) -> Run:
    """Return a function that runs a script in the shell."""

    def run(text: str | bytes, *options: str) -> tuple[int, list[str], list[str]]:
        data = text if isinstance(text, bytes) else text.encode()
        monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(data)))
        status = run_command("shell", ["--endpoint", node.address, *options])
        out, err = capsys.readouterr()
        return status, out.splitlines(), err.splitlines()

    return run


def test_script_supports_multiline_quotes_and_comments(run: Run) -> None:
    status, out, err = run(
        "\ufeffset a 'x y'\n\n# get nothing\nget a\nset 'b#1' \"1\n2\"\nhraftd get b#1"
    )
    assert (status, err) == (DONE, [])
    assert [line for line in out if "done" not in line] == ["x y", "1", "2"]


@pytest.mark.parametrize("end", ["\n", "\r\n", "\r"], ids=["LF", "CRLF", "CR"])
def test_script_may_use_lf_crlf_or_cr_line_endings(run: Run, end: str) -> None:
    """A comment ends with its line, and a CR inside quotes stays in the value."""
    lines = ["# a comment", "set a 'x\ry'", "", "get a --json", "get nothing", ""]
    status, out, [error] = run(end.join(lines))
    assert status == CONDITION_FAILED
    assert json.loads(out[1])["value"] == "x\ry"
    assert "line 6: hraftd get" in error


def test_command_beyond_the_size_limit_is_refused(
    run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("hraftd.cli.client.shell.MAX_COMMAND_BYTES", len("set a 1\r"))
    assert run("set a 1\r" * 3)[0] == DONE
    for script in ("set a 12\n", "set a '\n1\n'"):
        assert "line 1 exceeds" in run(script)[2][0]


def test_script_may_read_a_backup_instead_of_the_cluster(run: Run, tmp_path) -> None:
    file = f"'{tmp_path / 'backup'}'"
    status, out, _ = run(f"set a old\nbackup {file}\nset a new\nget a --backup {file}")
    assert (status, out[-1]) == (DONE, "old")


def test_exit_command_ends_a_script(run: Run) -> None:
    assert run("exit\nget nothing\n") == (DONE, [], [])


def test_script_stops_at_the_first_failure_by_default(run: Run) -> None:
    """The shell reports the line number and exits with that command's status."""
    text = "set a 1\nget nothing\nset a 2\nstatsu\n"
    status, out, err = run(text)
    assert (status, len(out)) == (CONDITION_FAILED, 1)
    assert err == ["hraftd shell: line 2: hraftd get: key 'nothing' not found"]
    status, out, err = run(text, "--keep-going")
    assert (status, len(out)) == (CONDITION_FAILED, 2)
    assert err[1] == "line 4: unknown command 'statsu'; did you mean status?"


@pytest.mark.parametrize(
    ("text", "said"),
    [
        ("set a -\n1", "line 1: hraftd set: cannot read the value"),
        ("set a '\n1", "the quote opened on line 1 is never closed"),
        (b"get \xff", "line 1 is not valid UTF-8"),
        ("dev", "dev is not available in this shell"),
        ("get a b", "unrecognized arguments: b"),
    ],
)
def test_invalid_script_line_fails_with_an_explanation(
    run: Run, text: str | bytes, said: str
) -> None:
    """No part of the script is read as anything but commands."""
    status, out, [line] = run(text)
    assert status != DONE
    assert out == []
    assert said in line


def test_shell_reports_an_unknown_outcome_if_it_cannot_write_its_output(
    run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The exit status must not claim that nothing was changed."""

    def fail(*_: object) -> None:
        raise OutputError(28, "No space left on device")

    monkeypatch.setattr(Screen, "line", fail)
    monkeypatch.setattr("hraftd.cli.process.discard_buffered_output", lambda: None)
    status, _, [line] = run("set a 1\nset b 1\n")
    assert (status, line[:47]) == (
        UNKNOWN,
        "hraftd shell: cannot write the output: No space",
    )


def test_shell_warns_once_about_an_ignored_environment_variable(
    run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("HRAFTD_URL", "a:1")
    status, out, [warning] = run("set a 1\nget a\n")
    assert (status, out[1]) == (DONE, "1")
    assert warning.startswith("hraftd shell: warning: the environment variable")


def test_each_script_line_accepts_its_own_options(run: Run) -> None:
    status, _, [line] = run("set a 1\nget a --json\nremove x --timeout 1m\n")
    assert status == 1
    assert line.startswith("hraftd shell: line 3: hraftd remove: ")


def test_ctrl_c_skips_the_rest_of_the_script(
    run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The interrupted command may or may not have taken effect."""

    def interrupted(*_: object) -> None:
        raise KeyboardInterrupt

    monkeypatch.setattr(type(background()), "wait", interrupted)
    monkeypatch.setattr("hraftd.cli.client.shell._Shell.close", lambda _: None)
    status, out, [line] = run("set a 1\nset b 1\n", "--keep-going")
    assert (status, out) == (INTERRUPTED, [])
    assert line.endswith("line 1: hraftd set: interrupted; the outcome is unknown")


def test_interactive_shell_continues_after_errors_until_exit(
    node: ServedNode,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    """Only ``exit`` or the end of the input ends the shell."""
    typed = iter(["get nothing", "set k 'a", "b'", "", "get k", "help", "gett", "exit"])
    prompts = []

    def answer(prompt: str) -> str:
        prompts.append(prompt)
        return next(typed)

    monkeypatch.setattr("builtins.input", answer)
    monkeypatch.setattr(sys, "stdin", Typed(io.BytesIO()))
    status = run_command("shell", ["--endpoint", node.address])
    out, err = (text.splitlines() for text in capsys.readouterr())
    assert status == DONE
    assert out[1:3] == ["a", "b"]
    assert err == [
        "hraftd get: key 'nothing' not found",
        "unknown command 'gett'; did you mean get?",
    ]
    assert prompts[2] == "> "
    assert set(prompts) == {"hraftd> ", "> "}


def test_shell_without_stdin_is_a_usage_error(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys, "stdin", None)
    assert run_command("shell", []) == USAGE


@pytest.mark.parametrize(
    ("options", "goes_on"), [([], False), (["--keep-going"], True)]
)
def test_failed_drift_check_fails_the_script(run, tmp_path, options, goes_on):
    file = tmp_path / "settings.json"
    file.write_text('{"pool": "5"}')
    script = f"import '{file}' --prefix drift/ --check\nget drift/pool\n"
    assert run("set drift/pool 5\n" + script, *options)[0] == DONE
    status, out, [error] = run("set drift/pool 50\n" + script, *options)
    assert (status, "50" in out) == (DIFFERENT, goes_on)
    assert error.endswith("line 2: hraftd import: exit status 6")
