"""
The names, defaults and help texts of a node's options.

:mod:`hraftd.cli.node.options` validates the options, which needs most of a node's code.
This module imports none of that code, so that ``hraftd --help`` starts quickly.
"""

from __future__ import annotations

import os
import sys

from twisted.python import usage

from hraftd.cli.command_names import version_line
from hraftd.cli.commands import COMMANDS
from hraftd.common.etcd_version import DEFAULT_ETCD_VERSION
from hraftd.common.parsing import READ_LEVELS


class NodeUsage(usage.Options):
    """Declares a node's options, and prints the help for them."""

    synopsis = "[options] [DATA_DIR]"
    longdesc = (
        "Runs one node of a replicated key-value store. A new node starts a cluster "
        "of its own, or joins another one with --join. A node that has run before "
        "resumes from the data in DATA_DIR, which defaults to a directory named "
        "after the id, in the current directory."
    )
    optFlags = [
        ["inmem", None, "Keep all data in memory; it is lost on restart"],
        ["nonvoter", None, "Join as a non-voting read replica"],
        [
            "insecure-too",
            None,
            "With --secure: also allow clients without TLS or a password",
        ],
        ["insecure", None, "Let a previously secure node start without --secure"],
    ]
    optParameters = [
        ["id", None, None, "Unique, permanent node name [the Raft address]"],
        ["haddr", None, "localhost:11000", "HTTP address or endpoint to listen on"],
        ["raddr", None, "localhost:12000", "Raft address or endpoint to listen on"],
        ["hadv", None, None, "Advertised HTTP address [same as --haddr]"],
        ["radv", None, None, "Advertised Raft address [same as --raddr]"],
        ["secure", None, None, "Security directory created by hraftd secure"],
        ["expect", None, None, "Number of new nodes that bootstrap a cluster"],
        [
            "on-follower",
            None,
            "error",
            "How followers handle writes: error|redirect|forward",
        ],
        ["read-level", None, "local", f"Level of reads: {'|'.join(READ_LEVELS)}"],
        ["election-timeout", None, "500ms", "Time without a leader before an election"],
        ["clock-drift", None, "5%", "Maximum difference in clock rates, for leases"],
        ["snapshot-threshold", None, None, "Log entries between snapshots [8192]"],
        ["snapshot-trailing", None, None, "Log entries kept after a snapshot [10240]"],
        ["dead-after", None, "60s", "Downtime before a voter can be replaced"],
        ["forget-after", None, "1d", "Downtime before a replaced voter is removed"],
        ["quota", None, None, "Memory for keys and values, or off [set by memory]"],
        ["max-key-bytes", None, None, "Maximum size of a key [1024]"],
        ["max-value-bytes", None, None, "Maximum size of a value [1048576]"],
        ["etcd-version", None, DEFAULT_ETCD_VERSION, "Version that etcd's API reports"],
        ["audit-log", None, None, "File that records every write and denied request"],
        ["log-level", None, "info", "Minimum log level: debug|info|warn|..."],
        ["log-format", None, "text", "Format of the log: text|json"],
    ]

    def __init__(self) -> None:
        usage.Options.__init__(self)
        self["join"] = None
        self._origins: list[str] = []
        self._proxies: list[str] = []

    def opt_version(self) -> None:
        """Display the version of hraftd and exit."""
        print(version_line())
        sys.exit(0)

    def opt_join(self, addresses: str) -> None:
        """HTTP addresses of members, separated by commas; may be repeated."""
        earlier = self["join"]
        self["join"] = f"{earlier},{addresses}" if earlier else addresses

    def opt_allow_origin(self, origin: str) -> None:
        """Origin of web pages that may read and write; may be repeated."""
        self._origins += _split_commas(origin)

    def opt_trust_proxy(self, address: str) -> None:
        """Proxy whose X-Forwarded-For header is trusted; may be repeated."""
        self._proxies += _split_commas(address)

    def getSynopsis(self) -> str:
        if self._is_run_as_hraftd:
            return f"Usage: hraftd {self.synopsis}"
        return usage.Options.getSynopsis(self)

    def getUsage(self, width: int | None = None) -> str:
        options: str = usage.Options.getUsage(self, width)
        return f"{options}\n{_commands()}" if self._is_run_as_hraftd else options

    @property
    def _is_run_as_hraftd(self) -> bool:
        return os.path.splitext(os.path.basename(sys.argv[0]))[0] == "hraftd"

    opt_h = usage.Options.opt_help


def _split_commas(text: str) -> list[str]:
    return [each for each in text.split(",") if each.strip()]


def _commands() -> str:
    lines = [f"  hraftd {name:<11} {each.summary}" for name, each in COMMANDS.items()]
    return "\n".join(
        (
            "Other commands (see hraftd COMMAND --help):",
            *lines,
            "Without options, write a new DATA_DIR, or one like get, as a path: ./get.",
            "",
        )
    )
