"""
The names, defaults and descriptions of a node's options.

Validating the options (:mod:`.conversion`) needs most of a node's code. This module
imports none of that code, so that ``hraftd --help`` starts quickly.
"""

from __future__ import annotations

import os
from contextlib import contextmanager
from typing import TYPE_CHECKING

from twisted.python import usage

from hraftd.common.etcd_version import DEFAULT_ETCD_VERSION
from hraftd.common.parsing import READ_LEVELS, parse_go_boolean

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence


class NodeOptions(usage.Options):
    """Declares a node's options, and holds their values as text."""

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
        [
            "read-level",
            None,
            None,
            f"Level of reads: {'|'.join(READ_LEVELS)} "
            "[lease, or local without a leader]",
        ],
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
        self.origins: list[str] = []
        self.proxies: list[str] = []

    def opt_join(self, addresses: str) -> None:
        """HTTP addresses of members, separated by commas; may be repeated."""
        earlier = self["join"]
        self["join"] = f"{earlier},{addresses}" if earlier else addresses

    def opt_allow_origin(self, origin: str) -> None:
        """Origin of web pages that may read and write; may be repeated."""
        self.origins += _split_commas(origin)

    def opt_trust_proxy(self, address: str) -> None:
        """Proxy whose X-Forwarded-For header is trusted; may be repeated."""
        self.proxies += _split_commas(address)

    def parseArgs(self, *positional: str) -> None:
        """Store the data directory."""
        if len(positional) > 1:
            raise usage.UsageError(
                f"unexpected argument {positional[1]!r}: only one DATA_DIR is "
                "allowed, and options must come before it"
            )
        [self["data_dir"]] = positional or (None,)

    def normalize_go_options(self, options: Sequence[str]) -> list[str]:
        """
        Convert Go-style options with a single dash to the usual spelling.

        ``-id=a`` becomes ``--id=a``, ``-inmem=true`` becomes ``--inmem``, and
        ``-inmem=false`` is left out.
        """
        # The names that getopt accepts, including those defined by methods such as
        # opt_allow_origin.
        names = {f"-{name.rstrip('=')}" for name in self.longOpt}
        flags = {f"--{name}" for name, *_ in self.optFlags}
        spelled: list[str] = []
        for position, option in enumerate(options):
            if option == "--":
                return [*spelled, *options[position:]]
            if option.partition("=")[0] in names:
                option = f"-{option}"
            name, equals, value = option.partition("=")
            if not equals or name not in flags:
                spelled.append(option)
                continue
            with errors_for(name):
                if parse_go_boolean(value):
                    spelled.append(name)
        return spelled

    def from_rundir(self, path: str) -> str:
        """Resolve a path in the directory to which ``twistd`` will change."""
        return os.path.join(self.parent["rundir"] if self.parent else "", path)


def _split_commas(text: str) -> list[str]:
    return [each for each in text.split(",") if each.strip()]


@contextmanager
def errors_for(option: str) -> Iterator[None]:
    """Turn a :exc:`ValueError` into a usage error that names the option."""
    try:
        yield
    except ValueError as error:
        raise usage.UsageError(f"{option}: {error}") from error
