"""The process that marks one file. It reports in files, since a student may print."""

import sys
from contextlib import suppress
from pathlib import Path
from typing import Literal, TextIO

import psutil  # type: ignore[import-untyped]
from msgspec import Struct, json
from msgspec.structs import replace

from hraftd.course.judging.rules import MissingMethods
from hraftd.course.marking.examiner import Examiner
from hraftd.course.program import Program, imported_model

#: A file in the working directory, with a line for each step that is done.
RESULTS_FILE = "hraftd-results"
#: Another, which says where a call hangs.
STUCK_FILE = "hraftd-stuck"

#: A student's exception may have a message of any length.
_MAX_REASON = 1000


class Task(Struct, frozen=True):
    """What to mark in each file."""

    steps: list[int]
    seed: int
    histories: int


class Result(Struct, frozen=True):
    """The outcome of one step. It is skipped if an earlier one ended the process."""

    step: int
    result: Literal["passed", "failed", "missing", "skipped"]
    rule: str = ""
    reason: str = ""
    flag: str = ""


def _mark(file: Path, step: int, task: Task, stuck: TextIO) -> Result:
    try:
        program = Program(file)
        with program.supervised(stuck):
            run = Examiner(program, step, task.seed).mark(task.histories)
    except MissingMethods as error:
        return Result(step, "missing", reason=str(error))
    except Exception as error:
        return Result(step, "failed", "error", f"{type(error).__name__}: {error}")
    if run and run.broken:
        return Result(step, "failed", run.broken.rule, run.broken.reason)
    return Result(step, "passed")


def main(file: Path, task: Task) -> None:
    with (
        Path(RESULTS_FILE).open("ab", buffering=0) as results,
        Path(STUCK_FILE).open("a", encoding="utf-8", errors="replace") as stuck,
    ):
        for step in task.steps:
            result = _mark(file, step, task, stuck)
            # The supervisor may not have seen the latest ones yet.
            for child in psutil.Process().children(recursive=True):
                with suppress(psutil.Error):
                    child.kill()
            reason = result.reason[:_MAX_REASON].encode(errors="replace").decode()
            flag = "imports a model solution" if imported_model() else ""
            result = replace(result, reason=reason, flag=flag)
            results.write(json.encode(result) + b"\n")


if __name__ == "__main__":
    main(Path(sys.argv[1]), json.decode(sys.argv[2], type=Task))
