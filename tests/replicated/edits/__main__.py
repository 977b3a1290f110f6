"""Checks ``COUNT`` seeds, starting from ``FIRST`` or else from a fresh one."""

import sys
import time
import traceback
from collections import Counter

from tests.replicated.edits.seeds import check
from tests.tools.seeds import fresh_seed


def main(count, first=None):
    first = fresh_seed() if first is None else first
    outcomes, failures, began = Counter(), 0, time.process_time()
    for seed in range(first, first + count):
        try:
            outcomes.update(check(seed))
        except Exception as error:
            failures += 1
            is_verdict = isinstance(error, AssertionError)
            name = str(error).partition(":")[0] if is_verdict else type(error).__name__
            outcomes[f"FAILED: {name}"] += 1
            print(f"seed {seed}: {error!r:.300}", flush=True)
            if count == 1:
                traceback.print_exception(error)
    seconds = (time.process_time() - began) / count
    print(f"{count} seeds from {first}, {failures} failures, {seconds:.2f} CPU s each")
    for outcome, number in sorted(outcomes.items()):
        print(f"{number:6} {outcome}")
    return bool(failures)


if __name__ == "__main__":
    sys.exit(main(*map(int, sys.argv[1:])))
