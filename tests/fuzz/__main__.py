"""The long run; see :mod:`tests.fuzz`."""

import argparse
import sys
import time
from pathlib import Path
from random import SystemRandom

from twisted.logger import globalLogBeginner

from .answers import Answers
from .command_lines import parse_at_random
from .decoders import read_at_random
from .frames import Frames
from .requests import Requests

#: After this many inputs, all caches and reusable objects have been created.
_WARM_UP = 5000

_CONNECTIONS = {"frames": Frames, "answers": Answers, "requests": Requests}
_OTHERS = {"reads": read_at_random, "command_lines": parse_at_random}


def _resident() -> float:
    """Return this process's resident memory in megabytes, or 0 if unknown."""
    try:
        pages = int(Path("/proc/self/statm").read_text().split()[1])
    except OSError:
        return 0.0
    return pages * 4096 / 1e6


def main() -> int:
    parser = argparse.ArgumentParser("python -m tests.fuzz", description=__doc__)
    for name in (*_CONNECTIONS, *_OTHERS):
        parser.add_argument(f"--{name.replace('_', '-')}", type=int, default=0)
    parser.add_argument("--seed", type=int, default=SystemRandom().randrange(10**9))
    parser.add_argument("--first", type=int, default=0, help="number of an attempt")
    given = parser.parse_args()
    print(f"seed {given.seed}", flush=True)
    # Until logging starts, Twisted buffers the last 65,536 log events.
    globalLogBeginner.beginLoggingTo([], redirectStandardIO=False, discardBuffer=True)
    for name, connections in _CONNECTIONS.items():
        if not (number := getattr(given, name)):
            continue
        target = connections(given.seed, given.first)
        target.send(min(number, _WARM_UP))
        target.growth.begin()
        before, began, done = _resident(), time.monotonic(), target.sent
        target.send(max(0, number - done))
        speed = (target.sent - done) / (time.monotonic() - began)
        print(
            f"{target.sent} {name}: {speed:.0f} a second; since the first {_WARM_UP} "
            f"{target.growth.objects():+d} objects, {_resident() - before:+.1f} MB",
            flush=True,
        )
    for name, run in _OTHERS.items():
        if number := getattr(given, name):
            began = time.monotonic()
            taken = run(given.seed, number, given.first)
            speed = number / (time.monotonic() - began)
            print(f"{number} {name}: {speed:.0f} a second; taken: {taken}", flush=True)
    return 0


if __name__ == "__main__":
    sys.exit(main())
