"""
``python -m tests.specification``: check schedules against the specification.

The exit status is 1 if the specification refuses a schedule. The output then names the
step, and says what would have been allowed.
"""

import sys
from argparse import ArgumentParser
from random import SystemRandom
from time import monotonic
from typing import TYPE_CHECKING

from hraftd.simulator.runs import silence
from tests.specification.checking import ended, explain, record
from tests.specification.tlc import end_with

if TYPE_CHECKING:
    from collections.abc import Sequence

#: How many schedules TLC gets at a time.
_AT_ONCE = 20


def main(arguments: Sequence[str]) -> int:
    """
    Check schedules until one is refused.

    :return: the exit status.
    """
    parser = ArgumentParser(prog="python -m tests.specification", description=__doc__)
    parser.add_argument(
        "--seed", type=int, help="of the first; by default a random one"
    )
    parser.add_argument(
        "--schedules", type=int, default=20, help="how many (%(default)s)"
    )
    parser.add_argument(
        "--seconds", type=float, default=10.0, help="of virtual time (%(default)g)"
    )
    options = parser.parse_args(arguments)
    seed = options.seed
    if seed is None:
        seed = SystemRandom().randrange(10**9)
    silence()
    last = seed + options.schedules
    for first in range(seed, last, _AT_ONCE):
        began = monotonic()
        traces = [
            record(one, options.seconds)
            for one in range(first, min(last, first + _AT_ONCE))
        ]
        for trace, refused in zip(traces, ended(traces), strict=True):
            if refused is not None:
                sys.stdout.write(f"{explain(trace, refused)}\n")
                return 1
        events = sum(len(trace.events) for trace in traces)
        sys.stdout.write(
            f"seeds {first} to {first + len(traces) - 1}: the specification allows all "
            f"{events} steps ({monotonic() - began:.0f} s)\n"
        )
        sys.stdout.flush()
    return 0


if __name__ == "__main__":
    end_with(main)
