"""Shows a class's progress and results. Students choose the names and the reasons."""

import csv
import json
import re
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

from msgspec.structs import asdict
from rich.console import Console
from rich.progress import Progress
from rich.table import Table

from hraftd.common.printable import printable
from hraftd.course.grading.worker import Result, Task
from hraftd.course.marking.examiner import replay_command
from hraftd.course.program import say

Row = dict[str, str | int]

#: Where a spreadsheet would see a formula. In many countries, ";" begins a cell too.
_FORMULA = re.compile(r'(?:^|(?<=;))(?=[\s"]*[=+\-@])')

_CELLS = {"passed": "pass", "failed": "FAIL", "missing": "-", "skipped": "?"}
_LEGEND = "-: the step's methods are missing. ?: the process ended before this step."

#: A narrow terminal must not cut off a name or a step.
_TABLE_WIDTH = 10_000


@contextmanager
def progress(total: int) -> Iterator[Callable[[int], None]]:
    """Yield a function that shows how many steps are done, as a bar or as lines."""
    console = Console(stderr=True)
    shown = 0
    with Progress(console=console, disable=not console.is_interactive) as bar:
        task = bar.add_task("Marking", total=total)

        def show(done: int) -> None:
            nonlocal shown
            bar.update(task, completed=done)
            if bar.disable and done > shown:
                sys.stderr.write(f"Marked {done} of {total} steps.\n")
            shown = done

        yield show


def print_table(results: dict[Path, list[Result]], task: Task) -> None:
    table = Table("File", *map(str, task.steps), "Notes", box=None, pad_edge=False)
    for file, steps in results.items():
        flags = [step.flag for step in steps if step.flag]
        notes = dict.fromkeys(flags + [step.rule for step in steps if step.rule])
        cells = [_CELLS[step.result] for step in steps]
        cells += [_CELLS["skipped"]] * (len(task.steps) - len(steps))
        table.add_row(printable(file.as_posix()), *cells, ", ".join(notes))
    Console(width=_TABLE_WIDTH, markup=False, emoji=False).print(table)
    replay = replay_command("FILE", "STEP", task.seed, task.histories)
    say(f"\n{_LEGEND}\nTo replay a failure: {replay}\n")


def rows_of(results: dict[Path, list[Result]], task: Task) -> Iterator[Row]:
    """Yield a row for each step of each file."""
    for file, steps in results.items():
        for step in steps:
            replay = replay_command(file.name, step.step, task.seed, task.histories)
            yield {"file": file.as_posix(), **asdict(step), "replay": replay}


def write_json(path: Path, rows: list[Row]) -> None:
    path.write_text(json.dumps(rows, indent=2) + "\n", "utf-8")


def write_csv(path: Path, rows: list[Row]) -> None:
    # Excel recognizes UTF-8 only by its byte order mark.
    with path.open("w", encoding="utf-8-sig", newline="") as file:
        writer = csv.writer(file)
        writer.writerow(rows[0])
        writer.writerows(map(_as_text, row.values()) for row in rows)


def _as_text(value: object) -> str:
    return _FORMULA.sub("'", printable(str(value).replace("\n", " ")))
