"""The options of ``hraftd dev``."""

from __future__ import annotations

import re
from argparse import ArgumentTypeError
from pathlib import Path
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from argparse import ArgumentParser
    from collections.abc import Callable

#: The maximum number of nodes. A larger cluster would show nothing new.
MAX_NODES = 9

#: The largest slow-motion factor.
SLOWEST = 50

#: The number of puzzles in :mod:`hraftd.simulator.puzzles`.
PUZZLES = 4


def add_options(parser: ArgumentParser) -> None:
    """Add the options of ``hraftd dev`` to a parser."""
    parser.add_argument(
        "--nodes",
        type=_up_to(MAX_NODES),
        metavar="N",
        help=f"number of nodes, up to {MAX_NODES} [3]",
    )
    ports = parser.add_mutually_exclusive_group()
    ports.add_argument(
        "--port",
        # Leave space for the Raft ports, which are 1000 higher.
        type=_up_to(64_000),
        metavar="PORT",
        help="HTTP port of the first node; the other nodes use the following ports, "
        "and the Raft ports are 1000 higher [11000]",
    )
    ports.add_argument(
        "--free-ports",
        action="store_true",
        help="use the first free port range, trying 11000, 11010, 11020 and so on",
    )
    parser.add_argument(
        "--data-dir",
        type=Path,
        metavar="DIR",
        help="keep the data in this directory, and reuse it next time [a temporary "
        "directory]",
    )
    parser.add_argument(
        "--secure",
        action="store_true",
        help="secure the cluster with TLS and an administrator password",
    )
    parser.add_argument(
        "--slow",
        type=_up_to(SLOWEST),
        default=1,
        metavar="N",
        help=f"start in slow motion, up to {SLOWEST} times slower than usual; with 20, "
        "an election takes about 20 seconds [1]",
    )
    parser.add_argument(
        "--puzzle",
        type=_up_to(PUZZLES),
        metavar="N",
        help="instead of running nodes, replay a simulation in which the servers "
        f"violate a Raft rule, and work out which one; there are {PUZZLES} puzzles",
    )
    parser.add_argument(
        "--no-browser",
        dest="browser",
        action="store_false",
        help="print the page's URL without opening a browser",
    )
    parser.add_argument(
        "--json",
        action="store_true",
        help="write JSON when the cluster is ready: "
        '{"leader", "nodes", "data_dir"}; log lines go to standard error',
    )


def _up_to(maximum: int) -> Callable[[str], int]:
    """Return a function that parses an integer from 1 to ``maximum``."""

    def read(text: str) -> int:
        if not re.fullmatch("[0-9]{1,5}", text) or not 1 <= int(text) <= maximum:
            raise ArgumentTypeError(
                f"expected an integer from 1 to {maximum}, not {text!r}"
            )
        return int(text)

    return read
