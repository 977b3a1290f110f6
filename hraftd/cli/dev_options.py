"""The options of ``hraftd dev``."""

from __future__ import annotations

import re
from argparse import ArgumentTypeError
from pathlib import Path
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from argparse import ArgumentParser
    from collections.abc import Callable

#: The maximum number of nodes. With more of them there is nothing more to see.
MAX_NODES = 9

#: How many times slower than usual everything may be.
SLOWEST = 50

#: How many puzzles :mod:`hraftd.simulator.puzzles` has.
PUZZLES = 4


def add_options(parser: ArgumentParser) -> None:
    """Tell a parser what can be typed."""
    parser.add_argument(
        "--nodes",
        type=_up_to(MAX_NODES),
        metavar="N",
        help=f"how many nodes, up to {MAX_NODES} [3]",
    )
    ports = parser.add_mutually_exclusive_group()
    ports.add_argument(
        "--port",
        # The Raft ports are a thousand higher.
        type=_up_to(64_000),
        metavar="PORT",
        help="HTTP port of the first node; the others have the ports after it, and "
        "Raft has ports a thousand higher [11000]",
    )
    ports.add_argument(
        "--free-ports",
        action="store_true",
        help="use the first free ports from 11000, 11010, 11020 ... on",
    )
    parser.add_argument(
        "--data-dir",
        type=Path,
        metavar="DIR",
        help="keep the data there, and continue with it the next time [a temporary "
        "directory]",
    )
    parser.add_argument(
        "--secure",
        action="store_true",
        help="make the cluster secure: with TLS, and a password for the administrator",
    )
    parser.add_argument(
        "--slow",
        type=_up_to(SLOWEST),
        default=1,
        metavar="N",
        help=f"begin in slow motion, up to {SLOWEST} times slower than usual; with 20, "
        "an election takes about 20 seconds [1]",
    )
    parser.add_argument(
        "--puzzle",
        type=_up_to(PUZZLES),
        metavar="N",
        help="run no nodes, but play a simulated history in which the servers broke a "
        f"rule of Raft, for you to find out which; there are {PUZZLES}",
    )
    parser.add_argument(
        "--no-browser",
        dest="browser",
        action="store_false",
        help="only print the address of the page, and do not open it in a browser",
    )
    parser.add_argument(
        "--json",
        action="store_true",
        help='write JSON when the cluster is ready: {"leader", "nodes", "data_dir"}; '
        "log lines go to the standard error",
    )


def _up_to(most: int) -> Callable[[str], int]:
    """Return a function that reads a number from 1 on."""

    def read(text: str) -> int:
        if not re.fullmatch("[0-9]{1,5}", text) or not 1 <= int(text) <= most:
            raise ArgumentTypeError(f"take 1 to {most}, not {text!r}")
        return int(text)

    return read
