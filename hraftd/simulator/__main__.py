"""``python -m hraftd.simulator``: run schedules and report the first failure."""

from __future__ import annotations

import sys
from argparse import ArgumentParser, ArgumentTypeError, RawDescriptionHelpFormatter
from contextlib import nullcontext
from functools import partial
from pathlib import Path
from random import SystemRandom
from time import monotonic
from typing import TYPE_CHECKING, Any, cast

from hraftd.cli.arguments.option_values import count
from hraftd.cli.closed_pipe import exit_quietly
from hraftd.simulator.diagram import draw
from hraftd.simulator.events.operators import ACTIONS
from hraftd.simulator.page import write_page
from hraftd.simulator.recording import Recording
from hraftd.simulator.runs import reduce_gc_frequency, run_many, silence
from hraftd.simulator.schedule import SECONDS, Schedule, ScheduleFailed
from hraftd.simulator.specification.steps import run_as_tla
from hraftd.simulator.summary import Summary, duration
from hraftd.simulator.whole import faults as whole_faults
from hraftd.simulator.whole import situations
from hraftd.simulator.whole.operations import operator as whole_operator
from hraftd.simulator.whole.plan import THEMES
from hraftd.simulator.whole.schedule import SECONDS as WHOLE_SECONDS
from hraftd.simulator.whole.schedule import WholeSchedule
from hraftd.simulator.whole.system.reactor import missing_private_names
from hraftd.testing.testbed.faults import KINDS

if TYPE_CHECKING:
    from argparse import Namespace
    from collections.abc import Callable, Sequence

    from hraftd.simulator.runs import Factory, Result

_DESCRIPTION = """\
Run clusters of real servers in virtual time, inject faults, and check the servers
after each event. A seed determines everything that happens: with the same version, the
same seed produces the same history. If a schedule fails, the run stops and prints the
command that reproduces the failure.

By default the simulator runs the Raft servers alone, and checks Raft's invariants. With
--whole it runs complete nodes and clients on a simulated operating system, and checks
what the manual promises to users.
"""

#: The options that apply only without ``--whole``.
_CORE_ONLY = "--clock-drift", "--diagram", "--page", "--tla"

_EXAMPLES = f"""\
examples:
  python -m hraftd.simulator                            20 new schedules
  python -m hraftd.simulator --minutes 60 --jobs 4      a long run
  python -m hraftd.simulator --whole                    nodes, clients and operators
  python -m hraftd.simulator --seed 7 --schedules 1 --trace 7.txt --diagram 7.svg
                                                        inspect one schedule
  python -m hraftd.simulator --seed 1 --schedules 1 --servers 3 --only kill \\
      --diagram kill.svg                                only one kind of fault

fault kinds: {", ".join(KINDS)}
operator actions: {", ".join(ACTIONS)}

fault kinds with --whole: {", ".join(whole_faults.KINDS)}
operator actions with --whole: {", ".join(whole_operator.ACTIONS)}
themes with --whole: {", ".join(THEMES)}

exit status: 0 if all schedules passed, 1 if a schedule failed or a long run with
--whole missed a rare situation, 2 for invalid options, 130 if interrupted, 141 if the
output was closed.
"""


def _number(least: float, most: float) -> Callable[[str], float]:
    """Return an argument parser for a number in this range."""

    def read(text: str) -> float:
        number = float(text)
        if not least <= number <= most:
            raise ArgumentTypeError(f"must be between {least:g} and {most:g}")
        return number

    return read


def _percentage(text: str) -> float:
    return _number(0, 1000)(text.removesuffix("%")) / 100


def _kinds(text: str) -> tuple[str, ...]:
    return tuple(kind.strip() for kind in text.split(",") if kind.strip() != "none")


def _new_file(text: str) -> Path:
    path = Path(text)
    try:
        path.write_text("")
    except OSError as error:
        raise ArgumentTypeError(f"{text}: {error.strerror}") from error
    return path


def read_options(arguments: Sequence[str]) -> Namespace:
    """Parse the command line, and create the output files that it names."""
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

    which = parser.add_argument_group("schedules to run")
    text = "seed of the first schedule; the next uses S + 1 (default: random)"
    add(which, "--seed", int, "S", text)
    how_many = which.add_mutually_exclusive_group()
    add(how_many, "--schedules", count, "N", "number of schedules (default: 20)")
    text = "keep starting schedules for this many minutes"
    add(how_many, "--minutes", _number(0.001, 1e6), "M", text)
    text = "number of worker processes; does not affect the results"
    add(which, "--jobs", count, "N", text)
    what = parser.add_argument_group("what happens in each schedule")
    text = "run complete nodes and clients, and check the manual's promises"
    what.add_argument("--whole", action="store_true", help=text)
    text = (
        f"seconds of virtual time before all faults end (default: {SECONDS:g}, or "
        f"{WHOLE_SECONDS:g} with --whole)"
    )
    add(what, "--seconds", _number(1, 3600), "S", text)
    add(
        what,
        "--servers",
        count,
        "N",
        "number of servers (default: depends on the seed)",
    )
    text = (
        "use only these faults and operator actions, or 'none'; with --whole, also one "
        "theme (default: the seed selects some)"
    )
    add(what, "--only", _kinds, "KIND,...", text)
    text = (
        "actual drift between the servers' clocks, while leaders assume 5 percent "
        "(default: within what leaders assume)"
    )
    add(what, "--clock-drift", _percentage, "PERCENT", text)
    seen = parser.add_argument_group("output files")
    text = "write the events of each schedule to FILE, one per line"
    add(seen, "--trace", _new_file, "FILE", text)
    text = "draw the failing schedule (or the last one, if none fails) as SVG"
    add(seen, "--diagram", _new_file, "FILE", text)
    text = (
        "write the failing schedule (or the last one, if none fails) as an HTML page "
        "that replays it"
    )
    add(seen, "--page", _new_file, "FILE", text)
    text = (
        "write the servers' steps in that schedule as a TLA+ module for "
        "spec/TraceRaft.tla"
    )
    add(seen, "--tla", _new_file, "FILE", text)
    moment = _number(0, 1e4)
    add(seen, "--from", moment, "S", "start time of the diagram, in seconds")
    text = "end time of the diagram, in seconds (default: a busy period is shown)"
    add(seen, "--to", moment, "S", text)
    parser.set_defaults(jobs=1)
    options = parser.parse_args(arguments)
    options.first = vars(options)["from"]
    options.last = options.to
    if options.diagram is None and (options.first, options.last) != (None, None):
        parser.error("--from and --to require --diagram")
    if None not in (options.first, options.last) and options.first >= options.last:
        parser.error("--from must be before --to")
    _check_level(parser, options)
    return options


def _check_level(parser: ArgumentParser, options: Namespace) -> None:
    """Check the options that depend on ``--whole``, and fill in their defaults."""
    known = *KINDS, *ACTIONS
    if options.whole:
        known = *whole_faults.KINDS, *whole_operator.ACTIONS, *THEMES
        if len(options.only or ()) > 1 and not THEMES.keys().isdisjoint(options.only):
            parser.error("a theme cannot be combined with anything else in --only")
        if sys.platform == "win32":
            parser.error(
                "--whole does not work on Windows, which does not let it copy the "
                "files of a running node"
            )
        if missing := missing_private_names():
            parser.error(
                "--whole does not work with this version of Twisted, which lacks "
                f"{', '.join(missing)}; upgrade hraftd, or install an earlier Twisted"
            )
        for option in _CORE_ONLY:
            if vars(options)[option[2:].replace("-", "_")] is not None:
                parser.error(f"{option} cannot be used with --whole")
    for kind in options.only or ():
        if kind not in known:
            parser.error(f"unknown fault or action {kind!r}; see --help")
    options.seconds = options.seconds or (WHOLE_SECONDS if options.whole else SECONDS)


def schedules_of(options: Namespace) -> Factory:
    """Return a function that takes a seed and builds a schedule with these options."""
    shared = {
        "seconds": options.seconds,
        "servers": options.servers,
        "only": options.only,
        "is_traced": options.trace is not None,
    }
    if options.whole:
        return partial(WholeSchedule, **shared)
    return partial(Schedule, **shared, drift=options.clock_drift)


def main(arguments: Sequence[str]) -> int:
    """Run the command, and return the exit status described in ``--help``."""
    options = read_options(arguments)
    silence()
    make = schedules_of(options)
    first = options.seed
    if first is None:
        first = SystemRandom().randrange(10**9)
    schedules = options.schedules
    if schedules is None and options.minutes is None:
        schedules = 20
    summary = Summary(KINDS)
    if options.whole:
        summary = Summary(whole_faults.KINDS, situations.NAMES)
    began = monotonic()
    result: Result | None = None
    is_interrupted = False
    with (
        nullcontext()
        if options.trace is None
        else options.trace.open("w", encoding="utf-8") as file
    ):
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
    _print_summary(summary, monotonic() - began, first, result)
    if result is None:
        return 130
    if options.diagram or options.page:
        _draw(options, cast("Schedule", make(result.seed)), result)
    if options.tla is not None:
        options.tla.write_text(run_as_tla(cast("Schedule", make(result.seed))), "utf-8")
    if result.failure is not None:
        return 1
    if is_interrupted:
        return 130
    missing = _missing_situations(options, summary)
    sys.stdout.writelines(f"no schedule had {name}\n" for name in missing)
    return 1 if missing else 0


def _missing_situations(options: Namespace, summary: Summary) -> list[str]:
    """Return the rare situations that a long, unrestricted run should have had."""
    is_restricted = options.only is not None or options.servers is not None
    is_long = summary.schedules >= situations.LONG_RUN
    if not options.whole or is_restricted or options.seconds < WHOLE_SECONDS:
        return []
    return situations.never_seen(summary.seen) if is_long else []


def _print_summary(
    summary: Summary, took: float, first: int, result: Result | None
) -> None:
    write = sys.stdout.write
    if result is None:
        write("nothing was run\n")
    elif result.failure is not None:
        write(f"{result.failure}\n")
        if summary.schedules > 1:
            write(f"{summary.schedules - 1} earlier schedules passed\n")
    else:
        last = first + summary.schedules - 1
        write(
            f"seeds {first} to {last}: nothing wrong in {summary.events} events and "
            f"{summary.requests} client requests\n"
        )
        write("".join(f"{line}\n" for line in summary.lines(took)))


def _draw(options: Namespace, schedule: Schedule, result: Result) -> None:
    """Rerun a schedule to record it, and write the requested diagram or HTML page."""
    recording = Recording(schedule)
    try:
        schedule.run()
        failed = False
    except ScheduleFailed:
        failed = True
    recording.finish()
    if failed is (result.failure is None) or schedule.world.events != result.events:
        sys.stderr.write(
            "the file shows a different history: this seed was not reproducible\n"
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
    reduce_gc_frequency()
    with exit_quietly():
        sys.exit(main(sys.argv[1:]))
