"""
``python -m tests.mutants``: run the simulator against each mutant.

The status is 1 if a mutant survives. ``--write`` saves the results in ``found.txt``.
``--kept`` first runs the schedule that ``found.txt`` has for a mutant, which is much
faster while that schedule still finds it. A mutant that names a test is run against
that test instead, and needs no seed.
"""

import os
import random
import sys
from argparse import ArgumentParser
from concurrent.futures import ThreadPoolExecutor
from typing import TYPE_CHECKING

from tests.mutants.catalogue import MUTANTS
from tests.mutants.found import Found, read_found, write_found
from tests.mutants.planting import (
    check_passes_without_bug,
    check_test_passes,
    check_up_to_date,
    failing_test,
    hunt,
)

if TYPE_CHECKING:
    from collections.abc import Sequence

    from tests.mutants.catalogue import Mutant


def main(arguments: Sequence[str]) -> int:
    """
    Run schedules against the mutants that the arguments name.

    :return: the status of the process.
    """
    parser = ArgumentParser(prog="python -m tests.mutants", description=__doc__)
    parser.add_argument("names", nargs="*", help="parts of names; all if not given")
    parser.add_argument(
        "--schedules", type=int, default=400, help="for each, at most (%(default)s)"
    )
    parser.add_argument(
        "--first-seed", type=int, default=0, help="of each (%(default)s)"
    )
    parser.add_argument(
        "--jobs", type=int, default=os.cpu_count() or 1, help="at a time (%(default)s)"
    )
    parser.add_argument("--write", action="store_true", help="save the results")
    parser.add_argument(
        "--kept",
        action="store_true",
        help="first run the schedule in found.txt, with the mutant and without",
    )
    parser.add_argument(
        "--some", type=int, metavar="N", help="only so many, chosen by --first-seed"
    )
    parser.add_argument("--tests", action="store_true", help="run unit tests instead")
    options = parser.parse_args(arguments)
    mutants = [
        mutant
        for mutant in MUTANTS
        if not options.names or any(name in mutant.name for name in options.names)
    ]
    if options.tests:
        # Most of those can only be found with a whole cluster.
        mutants = [mutant for mutant in mutants if not mutant.is_whole]
    if options.some is not None:
        chosen = random.Random(options.first_seed)
        mutants = chosen.sample(mutants, min(options.some, len(mutants)))
    for mutant in mutants:
        check_up_to_date(mutant)
    if options.tests:
        with ThreadPoolExecutor(options.jobs) as threads:
            tests = list(threads.map(failing_test, mutants))
        for mutant, test in zip(mutants, tests, strict=True):
            sys.stdout.write(f"{mutant.name}: {test or 'SURVIVES'}\n")
        return 0 if all(tests) else 1
    found = {one.name: one for one in read_found()}
    survivors = 0

    def poll(mutant: Mutant) -> Found | str | None:
        """Return the schedule or the name of the test that finds a bug, if any."""
        if mutant.caught_by is not None:
            check_test_passes(mutant.caught_by)
            return failing_test(mutant)
        if options.kept and mutant.name in found:
            kept = found[mutant.name]
            check_passes_without_bug(mutant, kept.seed)
            verdict = hunt(mutant, kept.seed, 1)
            if verdict.seed is not None:
                return Found(kept.name, kept.seed, kept.schedules, verdict.sentence)
        verdict = hunt(mutant, options.first_seed, options.schedules)
        if verdict.seed is None:
            return None
        # Otherwise a bug in hraftd itself would pass for the planted one.
        check_passes_without_bug(mutant, verdict.seed)
        return Found(mutant.name, verdict.seed, verdict.schedules, verdict.sentence)

    with ThreadPoolExecutor(options.jobs) as threads:
        for mutant, one in zip(mutants, threads.map(poll, mutants), strict=True):
            if one is None:
                survivors += 1
                tried = mutant.caught_by or options.schedules
                sys.stdout.write(f"SURVIVES {tried}: {mutant.name}\n")
            elif isinstance(one, str):
                sys.stdout.write(f"{mutant.name}: {one}\n")
            else:
                found[mutant.name] = one
                sys.stdout.write(f"{one.schedules:4} schedules: {mutant.name}\n")
                if options.write:
                    write_found(
                        [found[each.name] for each in MUTANTS if each.name in found]
                    )
            sys.stdout.flush()
    return 1 if survivors else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
