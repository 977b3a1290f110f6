"""Programs whose output is closed before or while they write to it."""

import errno
import os
import subprocess
import sys

import pytest

from hraftd.cli.closed_pipe import BROKEN_PIPE, exit_quietly

from .real import DEADLINE, ROOT

_UNBUFFERED = ("PYTHONUNBUFFERED",)


@pytest.mark.medium
@pytest.mark.skipif(sys.platform == "win32", reason="Windows tells it otherwise")
@pytest.mark.parametrize(
    "arguments",
    [
        ["hraftd", "--help"],
        ["hraftd", "get", "--help"],
        ["hraftd.simulator", "--seed", "1", "--schedules", "1", "--seconds", "1"],
        ["hraftd.simulator", "--help"],
    ],
)
def test_program_exits_quietly_when_its_output_is_closed(arguments: list[str]) -> None:
    """The program is quiet even if all its output fits into the buffer."""
    program = subprocess.Popen(
        [sys.executable, "-m", *arguments],
        cwd=ROOT,
        # With unbuffered output, argparse would get the error and swallow it.
        env={name: os.environ[name] for name in os.environ if name not in _UNBUFFERED},
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
    )
    assert program.stdout is not None
    program.stdout.close()
    _, said = program.communicate(timeout=DEADLINE)
    assert (program.returncode, said) == (BROKEN_PIPE, b"")


def test_errors_other_than_a_closed_pipe_propagate() -> None:
    for error in (OSError(errno.ENOSPC, "full"), ValueError("x")):
        with pytest.raises(type(error)), exit_quietly():
            raise error
    with pytest.raises(SystemExit, match="7"), exit_quietly():
        raise SystemExit(7)
    # Ctrl-C while a command is being imported.
    with pytest.raises(SystemExit, match="130"), exit_quietly():
        raise KeyboardInterrupt
    with exit_quietly():
        pass
