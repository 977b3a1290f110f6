"""
``python -m tests.specification.planted``: check planted bugs against the spec.

The bugs come from :mod:`tests.mutants.catalogue`. The simulator's own checks are
switched off, so only the specification can object. Each bug is planted in a separate
process, which records some schedules. TLC then checks the traces of many bugs at once.
"""

import pickle
import subprocess
import sys
from argparse import ArgumentParser
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import TYPE_CHECKING

from attrs import frozen

from tests.mutants.catalogue import MUTANTS
from tests.mutants.found import read_found
from tests.mutants.planting import _Planter
from tests.specification.tlc import end_with

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping, Sequence

    from tests.mutants.catalogue import Mutant
    from tests.specification.checking import Trace

#: Has a line for each mutant that is refused: its name, the step and the seed.
_FILE = Path(__file__).with_name("refused.txt")

#: Seconds that recording one schedule may take, on a busy machine.
_PATIENCE = 60

#: How many schedules are recorded per bug in each round before TLC checks them. A bug
#: that shows at once costs one schedule, and others cost many.
_ROUNDS = (1, 3, 8)


@frozen
class Refused:
    """The first step that the specification refuses for a planted bug."""

    #: The mutant's name.
    name: str
    step: str
    seed: int


def hunt(
    mutants: Sequence[Mutant], kept: Mapping[str, int], schedules: int, jobs: int = 1
) -> Iterator[Refused]:
    """
    Run schedules with each mutant until the specification refuses one.

    :param kept: the first seed to try, by mutant name.
    :param schedules: the maximum number of schedules per mutant.
    """
    from tests.specification.checking import ended

    left = list(mutants)
    done = 0
    while left and done < schedules:
        size = min(_ROUNDS[min(done, len(_ROUNDS) - 1)], schedules - done)

        def record(mutant: Mutant, first: int = done, size: int = size) -> list[Trace]:
            seeds = [kept.get(mutant.name, 0), *range(1, schedules)]
            return _record_elsewhere(mutant, seeds[first : first + size])

        done += size
        with ThreadPoolExecutor(jobs) as threads:
            recorded = list(zip(left, threads.map(record, left), strict=True))
        traces = [trace for _, found in recorded for trace in found]
        refused = iter(ended(traces))
        for mutant, found in recorded:
            numbers = [next(refused) for _ in found]
            for trace, number in zip(found, numbers, strict=True):
                if number is not None:
                    left.remove(mutant)
                    yield Refused(mutant.name, trace.events[number].step, trace.seed)
                    break


def _record_elsewhere(mutant: Mutant, seeds: Sequence[int]) -> list[Trace]:
    number = str(MUTANTS.index(mutant))
    words = ["--record", number, *map(str, seeds)]
    try:
        process = subprocess.run(
            [sys.executable, "-m", "tests.specification.planted", *words],
            capture_output=True,
            timeout=_PATIENCE * len(seeds),
            check=False,
        )
    except subprocess.TimeoutExpired:
        # Without the simulator's checks, some bugs make the servers loop forever.
        return []
    if process.returncode:
        raise RuntimeError(f"recording failed\n{process.stderr.decode()[-3000:]}")
    traces: list[Trace] = pickle.loads(process.stdout)
    return traces


def _record_here(mutant: Mutant, seeds: Sequence[int]) -> None:
    """Plant a bug, and write the traces of these schedules to the standard output."""
    assert mutant.module not in sys.modules, "it is too late to plant anything"
    sys.meta_path.insert(0, _Planter(mutant))
    from hraftd.simulator.runs import silence
    from tests.specification.checking import record

    silence()
    traces = [record(seed, only=mutant.only, is_checked=False) for seed in seeds]
    sys.stdout.buffer.write(pickle.dumps(traces))


def read_refused() -> list[Refused]:
    """Return what the specification has refused so far."""
    rows = [line.split(" | ") for line in _FILE.read_text("utf-8").splitlines()]
    return [Refused(name, step, int(seed)) for name, step, seed in rows]


def _write_refused(found: Sequence[Refused]) -> None:
    lines = [f"{one.name} | {one.step} | {one.seed}\n" for one in found]
    _FILE.write_text("".join(lines), "utf-8")


def main(arguments: Sequence[str]) -> int:
    """
    Look for the mutants that the arguments name.

    :return: the exit status, which is 1 if the specification allows a mutant.
    """
    parser = ArgumentParser(
        prog="python -m tests.specification.planted", description=__doc__
    )
    parser.add_argument("names", nargs="*", help="parts of names; all if not given")
    parser.add_argument(
        "--schedules", type=int, default=12, help="for each, at most (%(default)s)"
    )
    parser.add_argument("--jobs", type=int, default=1, help="at a time (%(default)s)")
    parser.add_argument("--write", action="store_true", help="save what is refused")
    options = parser.parse_args(arguments)
    mutants = [
        mutant
        for mutant in MUTANTS
        if not options.names or any(name in mutant.name for name in options.names)
    ]
    known = {one.name: one for one in read_refused()}
    # The simulator's own checks found the others with these seeds.
    kept = {one.name: one.seed for one in (*read_found(), *known.values())}
    refused = set()
    for one in hunt(mutants, kept, options.schedules, options.jobs):
        known[one.name] = one
        refused.add(one.name)
        sys.stdout.write(f"{one.step} is refused (seed {one.seed}): {one.name}\n")
        sys.stdout.flush()
        if options.write:
            _write_refused([known[one.name] for one in MUTANTS if one.name in known])
    for mutant in mutants:
        if mutant.name not in refused:
            sys.stdout.write(f"ALLOWED: {mutant.name}\n")
    return 0 if len(refused) == len(mutants) else 1


if __name__ == "__main__":
    if sys.argv[1:2] == ["--record"]:
        _record_here(MUTANTS[int(sys.argv[2])], [int(seed) for seed in sys.argv[3:]])
        sys.exit()
    end_with(main)
