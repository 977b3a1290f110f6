"""``python -m hraftd.simulator``: runs schedules, and reports the first that fails."""

from __future__ import annotations

import sys
from argparse import ArgumentParser, ArgumentTypeError, RawDescriptionHelpFormatter
from contextlib import nullcontext
from functools import partial
from pathlib import Path
from random import SystemRandom
from time import monotonic
from typing import TYPE_CHECKING, Any

from hraftd.cli.closed_pipe import ending_quietly
from hraftd.cli.option_values import count
from hraftd.simulator.diagram import draw
from hraftd.simulator.events.faults import KINDS
from hraftd.simulator.events.operators import ACTIONS
from hraftd.simulator.page import write_page
from hraftd.simulator.recording import Recording
from hraftd.simulator.runs import collect_rarely, run_many, silence
from hraftd.simulator.schedule import Schedule, ScheduleFailed
from hraftd.simulator.specification.steps import run_as_tla
from hraftd.simulator.summary import Summary, duration

if TYPE_CHECKING:
    from argparse import Namespace
    from collections.abc import Callable, Sequence

    from hraftd.simulator.runs import Result

_DESCRIPTION = """\
Run clusters of real servers in virtual time, with all kinds of faults, and check them
after each event. A seed determines everything that happens: with the same version, the
same seed is the same history. A schedule that fails ends the run and prints the command
that repeats it.
"""

_EXAMPLES = f"""\
examples:
  python -m hraftd.simulator                            20 new schedules
  python -m hraftd.simulator --minutes 60 --jobs 4      a long run
  python -m hraftd.simulator --seed 7 --schedules 1 --trace 7.txt --diagram 7.svg
                                                        see one of them
  python -m hraftd.simulator --seed 1 --schedules 1 --servers 3 --only kill \\
      --diagram kill.svg                                with one kind of fault

kinds of faults: {", ".join(KINDS)}
what operators do: {", ".join(ACTIONS)}

exit status: 0 if nothing was wrong, 1 if a schedule failed, 2 if the options are wrong,
130 if it was interrupted, 141 if its output was closed.
"""


def _number(least: float, most: float) -> Callable[[str], float]:
    """Return a function that reads a number, if it is within these limits."""

    def read(text: str) -> float:
        number = float(text)
        if not least <= number <= most:
            raise ArgumentTypeError(f"take {least:g} to {most:g}")
        return number

    return read


def _percentage(text: str) -> float:
    return _number(0, 1000)(text.removesuffix("%")) / 100


def _kinds(text: str) -> tuple[str, ...]:
    kinds = tuple(kind.strip() for kind in text.split(",") if kind.strip() != "none")
    for kind in kinds:
        if kind not in KINDS and kind not in ACTIONS:
            raise ArgumentTypeError(f"there is no kind called {kind!r}; see --help")
    return kinds


def _new_file(text: str) -> Path:
    path = Path(text)
    try:
        path.write_text("")
    except OSError as error:
        raise ArgumentTypeError(f"{text}: {error.strerror}") from error
    return path


def read_options(arguments: Sequence[str]) -> Namespace:
    """Return the options of the command line; create the files that they name."""
    parser = ArgumentParser(
        prog="python -m hraftd.simulator",
        description=_DESCRIPTION,
        epilog=_EXAMPLES,
        formatter_class=RawDescriptionHelpFormatter,
    )

    def add(
        group: Any, option: str, read: Callable[..., object], name: str, text: str
    ) -> None:
        group.add_argument(option, type=read, metavar=name, help=text)

    which = parser.add_argument_group("which schedules")
    text = "of the first schedule; the next one has S + 1. By default a random one"
    add(which, "--seed", int, "S", text)
    how_many = which.add_mutually_exclusive_group()
    add(how_many, "--schedules", count, "N", "how many; by default 20")
    text = "run further schedules for that time"
    add(how_many, "--minutes", _number(0.001, 1e6), "M", text)
    text = "how many processes run schedules; the results do not depend on it"
    add(which, "--jobs", count, "N", text)
    what = parser.add_argument_group("what happens in each")
    text = "of virtual time, before all faults end; by default %(default)g"
    add(what, "--seconds", _number(1, 3600), "S", text)
    add(what, "--servers", count, "N", "how many; by default the seed decides")
    text = (
        "only these kinds of faults and of operators' actions, or none; by default the "
        "seed chooses some"
    )
    add(what, "--only", _kinds, "KIND,...", text)
    text = (
        "by how much the clocks of servers differ, while leaders assume 5; by default "
        "no more than they assume"
    )
    add(what, "--clock-drift", _percentage, "PERCENT", text)
    seen = parser.add_argument_group("to see what happened")
    text = "write the events of each schedule to that file, one in a line"
    add(seen, "--trace", _new_file, "FILE", text)
    text = "draw the schedule that fails, or else the last one, as SVG"
    add(seen, "--diagram", _new_file, "FILE", text)
    text = (
        "write the schedule that fails, or else the last one, as a page that a browser "
        "plays"
    )
    add(seen, "--page", _new_file, "FILE", text)
    text = (
        "write what the servers of that schedule did as a module in TLA+, for "
        "spec/TraceRaft.tla"
    )
    add(seen, "--tla", _new_file, "FILE", text)
    moment = _number(0, 1e4)
    add(seen, "--from", moment, "S", "the second at which the diagram begins")
    text = "the second at which it ends; by default a busy part is shown"
    add(seen, "--to", moment, "S", text)
    parser.set_defaults(jobs=1, seconds=10.0)
    options = parser.parse_args(arguments)
    options.first, options.last = vars(options)["from"], options.to
    if options.diagram is None and (options.first, options.last) != (None, None):
        parser.error("--from and --to are of a --diagram")
    if None not in (options.first, options.last) and options.first >= options.last:
        parser.error("--from has to be before --to")
    return options


def schedules_of(options: Namespace) -> Callable[[int], Schedule]:
    return partial(
        Schedule,
        seconds=options.seconds,
        servers=options.servers,
        only=options.only,
        is_traced=options.trace is not None,
        drift=options.clock_drift,
    )


def main(arguments: Sequence[str]) -> int:
    """Run the command, and return the exit status that its help describes."""
    options = read_options(arguments)
    silence()
    make, first = schedules_of(options), options.seed
    if first is None:
        first = SystemRandom().randrange(10**9)
    schedules = options.schedules
    if schedules is None and options.minutes is None:
        schedules = 20
    summary = Summary()
    began = monotonic()
    result: Result | None = None
    is_interrupted = False
    with nullcontext() if options.trace is None else options.trace.open("w") as file:
        try:
            for result in run_many(
                make, first, schedules, options.minutes, options.jobs
            ):
                if file is not None:
                    lines = [f"seed {result.seed}", *result.lines]
                    file.writelines(f"{line}\n" for line in lines)
                summary.add(result)
                _show_progress(summary, began, result)
        except KeyboardInterrupt:
            is_interrupted = True
    _clear_progress()
    _tell(summary, monotonic() - began, first, result)
    if result is None:
        return 130
    if options.diagram or options.page:
        _draw(options, make(result.seed), result)
    if options.tla is not None:
        options.tla.write_text(run_as_tla(make(result.seed)), "utf-8")
    if result.failure is not None:
        return 1
    return 130 if is_interrupted else 0


def _tell(summary: Summary, took: float, first: int, result: Result | None) -> None:
    write = sys.stdout.write
    if result is None:
        write("nothing was run\n")
    elif result.failure is not None:
        write(f"{result.failure}\n")
        if summary.schedules > 1:
            write(f"{summary.schedules - 1} schedules before that had nothing wrong\n")
    else:
        last = first + summary.schedules - 1
        write(
            f"seeds {first} to {last}: nothing wrong in {summary.events} events and "
            f"{summary.requests} requests of clients\n"
        )
        write("".join(f"{line}\n" for line in summary.lines(took)))


def _draw(options: Namespace, schedule: Schedule, result: Result) -> None:
    """Run a schedule again, with a recording. The others needed no memory for one."""
    recording = Recording(schedule)
    try:
        schedule.run()
        failed = False
    except ScheduleFailed:
        failed = True
    recording.finish()
    if failed is (result.failure is None) or schedule.world.events != result.events:
        sys.stderr.write(
            "the file shows something else: this seed was another history again\n"
        )
    if options.page is not None:
        page = write_page(recording, f"{schedule.command} --page FILE")
        options.page.write_text(page, "utf-8")
    if options.diagram is None:
        return
    command = f"{schedule.command} --diagram FILE"
    for option, moment in (("--from", options.first), ("--to", options.last)):
        if moment is not None:
            command += f" {option} {moment:g}"
    options.diagram.write_text(
        draw(recording, command, options.first, options.last), "utf-8"
    )


def _show_progress(summary: Summary, began: float, result: Result) -> None:
    if not sys.stderr.isatty():
        return
    took = monotonic() - began
    sys.stderr.write(
        f"\r\x1b[K{summary.schedules} schedules, {duration(summary.seconds)} of "
        f"virtual time in {duration(took)}, {summary.schedules / took:.1f} a second; "
        f"last seed {result.seed}"
    )
    sys.stderr.flush()


def _clear_progress() -> None:
    if sys.stderr.isatty():
        sys.stderr.write("\r\x1b[K")


if __name__ == "__main__":
    collect_rarely()
    with ending_quietly():
        sys.exit(main(sys.argv[1:]))
