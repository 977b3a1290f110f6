"""
Run a random sample of mutants against the quick and medium tests that reach them.

Each mutant has one slip: a deleted statement, a dropped operand, or a comparison that
is off by one. Some slips change nothing, so read the survivors. This needs Linux.
"""

import os
import random
from argparse import ArgumentParser
from concurrent.futures import ProcessPoolExecutor
from functools import partial
from subprocess import CalledProcessError

from tests.mutants.sampled.mutations import (
    ROOT,
    SUBJECTS,
    changed_lines,
    shuffled_mutations,
)
from tests.mutants.sampled.runner import count_killed, measure_coverage


def _parser():
    parser = ArgumentParser(prog="python -m tests.mutants.sampled", description=__doc__)
    add = parser.add_argument
    add("ids", nargs="*", help="mutants of an earlier run, instead of a sample")
    add("--count", type=int, default=100, help="the sample's size (%(default)s)")
    add("--seed", type=int, default=random.randrange(10**9), help="by default, fresh")
    add(
        "--within",
        nargs="+",
        metavar="PATH",
        help="the folders or files of the package to mutate, such as etcd_api",
    )
    add("--since", metavar="COMMIT", help="only the product's lines changed since then")
    add("--tests", nargs="+", default=[], metavar="PATH", help="only these tests")
    add(
        "--seconds",
        type=float,
        default=30,
        help="the processor time after which a mutant has survived (%(default)s)",
    )
    add("--jobs", type=int, default=os.cpu_count(), help="at a time (%(default)s)")
    return parser


def main():
    parser = _parser()
    options = parser.parse_args()
    if min(options.count, options.jobs) < 1:
        parser.error("--count and --jobs must be at least 1")
    subjects = options.within or (["."] if options.since or options.ids else SUBJECTS)
    for subject in subjects:
        if not (ROOT / "hraftd" / subject).exists():
            parser.error(f"hraftd/{subject} does not exist")
    mutations = shuffled_mutations(options.seed, subjects)
    if options.since:
        try:
            changed = changed_lines(options.since)
        except CalledProcessError:
            parser.error(f"cannot compare the source with {options.since}")
        mutations = [each for each in mutations if (each.path, each.line) in changed]
    possible = {each.id: each for each in mutations}
    if unknown := set(options.ids) - set(possible):
        parser.error(f"the source has no mutant {', '.join(sorted(unknown))}")
    sample = [possible[id] for id in options.ids or list(possible)[: options.count]]
    print(f"{len(sample)} of {len(possible)} mutants, seed {options.seed}", flush=True)

    jobs = range(options.jobs)
    covering = {each.id: {} for each in sample}
    with ProcessPoolExecutor(options.jobs, max_tasks_per_child=1) as pool:
        measure = partial(measure_coverage, sample, options.tests, options.jobs)
        for part in pool.map(measure, jobs):
            for id, durations in part.items():
                covering[id].update(durations)
        run = partial(count_killed, covering, options.tests, options.seconds)
        killed = sum(pool.map(run, (sample[job :: options.jobs] for job in jobs)))
    print(f"killed {killed} of {len(sample)}")


if __name__ == "__main__":
    main()
