"""Runs the soak test; see :mod:`tests.soak`."""

import argparse
import shutil
import signal
import sys
import tempfile
from pathlib import Path
from traceback import print_exc

from tests import soak
from tests.faults.cluster import FaultyCluster

try:
    from .operations import OPERATIONS
    from .run import Soak
except ModuleNotFoundError as error:
    sys.exit(f'{error}: pip install -e ".[test,bench]"')


def main() -> int:
    """Run the command, and return its exit status."""
    parser = argparse.ArgumentParser(
        "python -m tests.soak",
        description=soak.__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--seconds", type=float, default=3600, help="(default: 3600)")
    parser.add_argument(
        "--pause", type=float, default=20, help="between operations (default: 20 s)"
    )
    parser.add_argument("--seed", type=int, default=1, help="chooses keys and nodes")
    parser.add_argument(
        "--election-timeout",
        type=lambda text: float(text.removesuffix("s")),
        default=0.5,
        help="in seconds; use 2 on a busy machine (default: 0.5)",
    )
    parser.add_argument("--quota", help="the nodes' quota, such as 200MB")
    parser.add_argument(
        "--operations",
        nargs="+",
        choices=sorted(set(OPERATIONS)),
        default=OPERATIONS,
        help="repeat only these; an old disk needs an earlier replacement",
    )
    given = parser.parse_args()
    options = ["--election-timeout", f"{given.election_timeout}s"]
    if given.quota:
        options += ["--quota", given.quota]
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, signal.default_int_handler)
    directory = Path(tempfile.mkdtemp(prefix="hraftd-soak-"))
    cluster = FaultyCluster(directory, given.seed, options=options)
    try:
        # In sessions of their own, the nodes do not get the terminal's Ctrl-C.
        nodes = cluster.cluster(3, popen={"start_new_session": True})
        print(f"nodes at {','.join(node.http for node in nodes)}", flush=True)
        # A fault outlasts several elections, and a few attempts to reconnect.
        run = Soak(cluster, given.seed, fault_seconds=4 * given.election_timeout + 4)
        try:
            run.run(given.seconds, given.pause, given.operations)
        finally:
            run.summarize()
        status, verdict = 0, "passed"
    except KeyboardInterrupt:
        status, verdict = 130, "interrupted before the final check"
    except Exception as error:
        print_exc()
        print(f"FAILED: {error}\nthe nodes' data and logs are in {directory}")
        return 1
    finally:
        cluster.end()
    shutil.rmtree(directory)
    print(verdict)
    return status


if __name__ == "__main__":
    sys.exit(main())
