"""Records schedules, and checks them against the specification with TLC."""

import gc
import re
from contextlib import suppress
from typing import TYPE_CHECKING

from attrs import frozen

from hraftd.raft.invariants import InvariantViolated
from hraftd.simulator.schedule import Schedule, ScheduleFailed
from hraftd.simulator.specification.steps import SEEN, Steps
from hraftd.simulator.specification.tla import Event, literal, module
from tests.specification.tlc import SPEC, Failed, run_tlc

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from hraftd.testing.testbed.checks.monitor import Monitor


@frozen
class Trace:
    """What the servers of one schedule did."""

    seed: int
    #: The command that repeats the schedule.
    command: str
    founders: frozenset[str]
    events: Sequence[Event]


def record(
    seed: int,
    seconds: float = 10.0,
    only: Sequence[str] | None = None,
    *,
    is_checked: bool = True,
) -> Trace:
    """
    Run one schedule.

    :param is_checked: whether the simulator's own checks are on. Without them, a
        schedule goes on after something went wrong.
    """
    # Errors in objects of the previous schedule must not be attributed to this one.
    gc.collect()
    schedule = Schedule(seed, seconds=seconds, only=only)
    if not is_checked:
        _ignore_objections(schedule.monitor)
    steps = Steps(schedule)
    try:
        schedule.run()
    except ScheduleFailed:
        if is_checked:
            raise
    return Trace(seed, schedule.command, frozenset(steps.founders), steps.trace)


def _ignore_objections(monitor: Monitor) -> None:
    record_error = monitor.record_error

    def show(tell: Callable[..., object], *arguments: object) -> None:
        with suppress(InvariantViolated):
            tell(*arguments)

    def record_other_errors(error: Exception) -> None:
        if not isinstance(error, InvariantViolated):
            record_error(error)

    vars(monitor).update(_show=show, record_error=record_other_errors)


def _run(traces: Sequence[Trace], explained: int = 0) -> str:
    servers = sorted(
        {event.server_id for trace in traces for event in trace.events} - {"*"}
    )
    config = (SPEC / "TraceRaft.cfg").read_text()
    config = re.sub("Server = .*", f"Server = {literal(frozenset(servers))}", config)
    config = re.sub("Explain = .*", f"Explain = {explained}", config)
    written = module([(trace.founders, trace.events) for trace in traces])
    return run_tlc("TraceRaft", config, {"Traces.tla": written})


def ended(traces: Sequence[Trace]) -> list[int | None]:
    """
    Return the zero-based position of the event that is refused in each trace.

    :return: ``None`` for a trace that the specification allows.
    :raises Failed: if TLC fails.
    """
    if not traces:
        return []
    said = _run(traces)
    found = re.search(r'<<\s*"ended",\s*<<([\d,\s]+)>>', said)
    if found is None:
        raise Failed(said[-3000:])
    reached = [int(one) - 1 for one in found[1].split(",")]
    return [
        None if number == len(trace.events) else number
        for number, trace in zip(reached, traces, strict=True)
    ]


def explain(trace: Trace, refused: int) -> str:
    """Return where a server departs from the specification, and how."""
    event = trace.events[refused]
    arguments = ", ".join(map(literal, (event.server_id, *event.arguments)))
    lines = [
        f"seed {trace.seed}, after {event.time:.4f} s: the specification does not "
        f"allow this step of {event.server_id}",
        f"  {event.step}({arguments})",
    ]
    before = [
        one.seen
        for one in trace.events[:refused]
        if one.server_id == event.server_id and one.seen is not None
    ]
    if before:
        lines.append(f"  it was:         {_in_words(literal(before[-1]))}")
    if event.seen is not None:
        lines.append(f"  it became:      {_in_words(literal(event.seen))}")
    told = re.findall(
        r'<<"(memory before|disk before|may become)", (.*?)>> (?=<<|Model|Error|Fin)',
        " ".join(_run([trace], refused + 1).replace("<< ", "<<").split()),
    )
    if told and told[-1][0] == "may become":
        lines.append(f"  it may become:  {_in_words(told[-1][1])}")
    else:
        lines += [f"  {what}: {value}" for what, value in told]
    first, last = max(0, event.time - 0.5), event.time + 0.1
    lines.append(f"{trace.command} --diagram FILE --from {first:.2f} --to {last:.2f}")
    return "\n".join(lines)


def _in_words(seen: str) -> str:
    """Label each part of an observed state with its name."""
    parts = re.findall(r'\[.*?\](?=[,\s>]|$)|"[^"]*"|\w+', seen.strip("<> "))
    return ", ".join(f"{name} {part}" for name, part in zip(SEEN, parts, strict=False))
