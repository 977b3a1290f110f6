"""``hraftd shell``, against a node on a real port."""

from __future__ import annotations

import io
import json
import sys
from typing import TYPE_CHECKING

import pytest

from hraftd.cli.exit_codes import DONE, INTERRUPTED, NOT_MET, UNKNOWN, USAGE
from hraftd.cli.output import NotWritten, Screen
from hraftd.cli.process import run_command
from hraftd.client.background import background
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
    """Return a function that runs the lines of a file."""

    def run(text: str | bytes, *options: str) -> tuple[int, list[str], list[str]]:
        data = text if isinstance(text, bytes) else text.encode()
        monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(data)))
        status = run_command("shell", ["--endpoint", node.address, *options])
        out, err = capsys.readouterr()
        return status, out.splitlines(), err.splitlines()

    return run


def test_many_commands(run: Run) -> None:
    """Quotes work as in a shell, also over several lines; comments are skipped."""
    status, out, err = run(
        "\ufeffset a 'x y'\n\n# get nothing\nget a\nset 'b#1' \"1\n2\"\nhraftd get b#1"
    )
    assert (status, err) == (DONE, [])
    assert [line for line in out if "done" not in line] == ["x y", "1", "2"]


@pytest.mark.parametrize("end", ["\n", "\r\n", "\r"], ids=["LF", "CRLF", "CR"])
def test_line_ends(run: Run, end: str) -> None:
    """A comment ends with its line, and a CR inside quotes stays in the value."""
    lines = ["# a comment", "set a 'x\ry'", "", "get a --json", "get nothing", ""]
    status, out, [error] = run(end.join(lines))
    assert status == NOT_MET
    assert json.loads(out[1])["value"] == "x\ry"
    assert "line 6: hraftd get" in error


def test_exit_ends_a_script(run: Run) -> None:
    assert run("exit\nget nothing\n") == (DONE, [], [])


def test_the_first_failure_ends_it(run: Run) -> None:
    """With its line and its status, unless all is to be tried."""
    text = "set a 1\nget nothing\nset a 2\nstatsu\n"
    status, out, err = run(text)
    assert (status, len(out)) == (NOT_MET, 1)
    assert err == ["hraftd shell: line 2: hraftd get: there is no key 'nothing'"]
    status, out, err = run(text, "--keep-going")
    assert (status, len(out)) == (NOT_MET, 2)
    assert err[1] == "line 4: unknown command 'statsu'; did you mean status?"


@pytest.mark.parametrize(
    ("text", "said"),
    [
        ("set a -\n1", "line 1: hraftd set: there is no standard input"),
        ("set a '\n1", "the quote opened on line 1 is never closed"),
        (b"get \xff", "line 1 is not UTF-8"),
        ("dev", "dev works only outside of this shell"),
        ("get a b", "unrecognized arguments: b"),
    ],
)
def test_what_is_wrong(run: Run, text: str | bytes, said: str) -> None:
    """Nothing of the file is taken for anything but commands."""
    status, out, [line] = run(text)
    assert status != DONE
    assert out == []
    assert said in line


def test_no_room_for_the_output(run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    """The status does not say that nothing was changed."""

    def fail(*_: object) -> None:
        raise NotWritten(28, "No space left on device")

    monkeypatch.setattr(Screen, "line", fail)
    monkeypatch.setattr("hraftd.cli.process.leave_unwritten", lambda: None)
    status, _, [line] = run("set a 1\nset b 1\n")
    assert (status, line[:46]) == (
        UNKNOWN,
        "hraftd shell: the output cannot be written: No",
    )


def test_an_ignored_variable_causes_one_warning(
    run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("HRAFTD_URL", "a:1")
    status, out, [warning] = run("set a 1\nget a\n")
    assert (status, out[1]) == (DONE, "1")
    assert warning.startswith("hraftd shell: warning: HRAFTD_URL in the environment")


def test_another_cluster(run: Run) -> None:
    """A line may have options of its own."""
    status, _, [line] = run("set a 1\nget a --json\nremove x --timeout 1m\n")
    assert status == 1
    assert line.startswith("hraftd shell: line 3: hraftd remove: ")


def test_ctrl_c(run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    """What was interrupted may have happened, so the rest is not run."""

    def interrupted(*_: object) -> None:
        raise KeyboardInterrupt

    monkeypatch.setattr(type(background()), "wait", interrupted)
    monkeypatch.setattr("hraftd.cli.shell._Shell.close", lambda _: None)
    status, out, [line] = run("set a 1\nset b 1\n", "--keep-going")
    assert (status, out) == (INTERRUPTED, [])
    assert line.endswith("line 1: hraftd set: interrupted; the outcome is unknown")


def test_at_a_prompt(
    node: ServedNode,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    """Nothing but ``exit`` or the end of the input ends it."""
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
        "hraftd get: there is no key 'nothing'",
        "unknown command 'gett'; did you mean get?",
    ]
    assert prompts[2] == "> "
    assert set(prompts) == {"hraftd> ", "> "}


def test_no_input(monkeypatch: pytest.MonkeyPatch) -> None:
    """Without any, it says so."""
    monkeypatch.setattr(sys, "stdin", None)
    assert run_command("shell", []) == USAGE
