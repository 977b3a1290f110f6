"""The command ``grade``: finds the submissions, marks them, and writes the results."""

import signal
import sys
from argparse import Namespace
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from hraftd.common.paths import is_file
from hraftd.common.printable import printable
from hraftd.course.grading import report
from hraftd.course.grading.supervisor import Limits, mark_files
from hraftd.course.grading.worker import Result, Task


def grade(options: Namespace) -> None:
    folder = options.file
    results: dict[Path, list[Result]] = {
        file: [] for file in _find_submissions(folder, options.name)
    }
    if not results:
        raise ValueError(f"it has no .py files, and no subfolder has {options.name}")
    for output in filter(None, (options.csv, options.json)):
        _check_writable(output)
    task = Task(options.steps, options.seed, options.seeds)
    limits = Limits(options.timeout, options.memory, options.jobs)
    # Otherwise the workers would live on, without their limits.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        with report.progress(len(results) * len(task.steps)) as show:
            mark_files(folder, results, task, limits, show)
        rows = list(report.rows_of(results, task))
        if options.csv:
            with _writing(options.csv):
                report.write_csv(options.csv, rows)
        if options.json:
            with _writing(options.json):
                report.write_json(options.json, rows)
    finally:
        # A class takes long to mark, so neither Ctrl-C nor a full disk may lose it all.
        report.print_table(results, task)


def _find_submissions(folder: Path, name: str) -> Iterator[Path]:
    """
    Yield the relative path of each file to mark, and name whatever is skipped.

    :param name: tells a server from its helper modules, in a student's own folder.
    """
    if Path(name).anchor:
        raise ValueError("--name must be a file's name, such as raft.py")
    for path in sorted(folder.iterdir(), key=lambda path: path.name.casefold()):
        if _is_hidden(path.name):
            continue
        found = [path]
        problem = "not a .py file"
        if not is_file(path):
            found = sorted(path.rglob(name))
            problem = f"it has no {name} (--name)"
        files = [it.relative_to(folder) for it in found if it.suffix.lower() == ".py"]
        files = [file for file in files if not any(map(_is_hidden, file.parts))]
        if not files:
            sys.stderr.write(f"Skipping {printable(path.name)}: {problem}.\n")
        yield from files


def _is_hidden(name: str) -> bool:
    return name.startswith(".") or name in ("__pycache__", "__MACOSX")


def _check_writable(output: Path) -> None:
    if output.suffix.lower() == ".py":
        sys.exit(f"Cannot write to {output}: it may be a student's file")
    with _writing(output):
        output.open("a").close()


@contextmanager
def _writing(output: Path) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        sys.exit(f"Cannot write to {output}: {error.strerror}")
