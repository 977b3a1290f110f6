"""
Validates the options for running a node, which :mod:`hraftd.cli.node.usage` declares.

Every error in the command line is reported here, in one line that names the option.
Errors that appear only when the node starts are reported by :mod:`hraftd.node.node`.
"""

from __future__ import annotations

import os
import re
import sys
from contextlib import contextmanager, suppress
from math import inf
from pathlib import Path
from typing import TYPE_CHECKING

from twisted.logger import Logger, LogLevel
from twisted.python import usage

from hraftd.cli.command_names import (
    fix_typographic_dash,
    is_bare_word,
    unknown_command_message,
)
from hraftd.cli.node.usage import NodeUsage
from hraftd.cli.node.variables import check_variables
from hraftd.common.addresses import (
    advertised_address,
    dialled_address,
    listening_endpoint,
    parse_addresses,
    split_https,
)
from hraftd.common.environment import SECURE, client_variables
from hraftd.common.etcd_version import checked_etcd_version
from hraftd.common.parsing import (
    format_size,
    parse_boolean,
    parse_duration,
    parse_go_boolean,
    parse_size,
    parse_whole_number,
)
from hraftd.common.printable import printable
from hraftd.common.redaction import redact_setting
from hraftd.common.spelling import NATIVE
from hraftd.gateway.forwarding import OnFollower
from hraftd.gateway.limits import Limits
from hraftd.gateway.reads import ReadLevel
from hraftd.node.logs.log_lines import LogFormat, as_json, as_text, refusal_as_json
from hraftd.node.pid_file import remove_if_stale
from hraftd.node.settings import Settings
from hraftd.raft.configuration import Server, Suffrage, check_server_id
from hraftd.raft.ready import Timing
from hraftd.server.leadership.leases import LEASE_TICKS, LeasePolicy
from hraftd.server.membership.voter_management import SHORTEST_SILENCE, VotePolicy
from hraftd.server.snapshots.lifecycle import SnapshotPolicy
from hraftd.server.timers import TICK
from hraftd.storage.database_file import FILE_NAME
from hraftd.web.access.origin_checks import parse_origin
from hraftd.web.connections.proxies import parse_proxy

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Mapping, Sequence
    from typing import TypeVar

    _Choice = TypeVar("_Choice")

_log = Logger()

#: The longest ``--election-timeout``, in seconds.
MAX_ELECTION_SECONDS = 60

#: A smaller quota is almost certainly a number that lacks its unit.
LEAST_QUOTA_BYTES = 50_000


def asks_for_json(arguments: Sequence[str]) -> bool:
    """Return whether a command line, which may be invalid, has a log in JSON."""
    formats = re.findall(r"(?:^|\0)--?log-format[=\0]([^\0]*)", "\0".join(arguments))
    return formats[-1:] == ["json"]


class Exit(SystemExit, Exception):
    """
    Exits the process with status 1 and a message for the operator.

    It is also an :exc:`Exception`, so that ``twistd`` catches it, removes the pid file
    and notifies the process that is waiting for the daemon to start.
    """

    def __init__(self, line: str, log_format: LogFormat = as_text) -> None:
        """Prepare the message; pass ``log_format`` if the log is not open yet."""
        super().__init__(printable(redact_setting(line)))
        if log_format is as_json:
            # Python prints this. A log collector may drop any other kind of line.
            self.code = refusal_as_json(str(self))


class Options(NodeUsage):
    """Parses and validates a node's options, and stores them in :attr:`settings`."""

    def __init__(self) -> None:
        super().__init__()
        self.settings: Settings | None = None
        #: The lowest level that is logged.
        self.log_level = LogLevel.info
        self.log_format: LogFormat = as_text
        #: Files, ``stdout`` or ``stderr``, to replace the destination of ``twistd``.
        self.log_targets: Sequence[str] = ()
        self.spelling = NATIVE
        self._command_line: list[str] = []
        self._typed: list[str] = []

    def parseArgs(self, *positional: str) -> None:
        """Store the data directory, or raise :exc:`UsageError` if it looks mistyped."""
        if positional:
            self._check_data_dir_argument(
                positional[0], self._typed[: -len(positional)]
            )
        if len(positional) > 1:
            raise usage.UsageError(
                f"unexpected argument {positional[1]!r}: only one DATA_DIR is "
                "allowed, and options must come before it"
            )
        [self["data_dir"]] = positional or (None,)

    def _check_data_dir_argument(self, word: str, before: Sequence[str]) -> None:
        """
        Check that the first positional argument is plausibly a data directory.

        It is one, as in the Go original, unless it reads as a value for the option
        before it, or the command line could just as well be that of a command.
        """
        there = self._from_rundir(word)
        # A directory named after the id is the default, so that is never a typo.
        if word == self["id"] or not is_bare_word(word) or os.path.isdir(there):
            return
        last = before[-1] if before else ""
        flags = [f"--{name}" for name, *_ in self.optFlags]
        # "-inmem=true" has become "--inmem" by now, but has its value already.
        is_bare = last in self._command_line or last[1:] in self._command_line
        if last in flags and is_bare and _can_parse(parse_boolean, word):
            raise usage.UsageError(
                f"{last} does not take a separate value; use {last}={word}, or "
                f"./{word} for a new data directory of that name"
            )
        follows_join = last.startswith("--join=") or "--join" in before[-2:-1]
        if follows_join and _can_parse(parse_addresses, word):
            raise usage.UsageError(
                f"--join: unexpected {word!r}; separate several addresses with commas, "
                f"as in --join {last.removeprefix('--join=')},{word}"
            )
        # Commands take --secure too, but twistd has no commands.
        options = {each.partition("=")[0] for each in before if each.startswith("--")}
        if options == {"--secure"} and self._is_run_as_hraftd:
            raise usage.UsageError(unknown_command_message(word))

    def parseOptions(self, options: list[str] | None = None) -> None:
        """Parse the command line, or raise :exc:`Exit` with a one-line error."""
        self._command_line = sys.argv[1:] if options is None else options
        try:
            self._typed = self.normalize_go_options(self._command_line)
            usage.Options.parseOptions(self, self._typed)
        except usage.UsageError as error:
            log_format = as_json if asks_for_json(self._command_line) else as_text
            raise Exit(f"hraftd: {error} (see hraftd --help)", log_format) from error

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
            if (meant := fix_typographic_dash(option)) is not None:
                raise usage.UsageError(
                    f"{option!r} starts with a typographic dash instead of a hyphen; "
                    f"use {meant}"
                )
            if option.partition("=")[0] in names:
                option = f"-{option}"
            name, equals, value = option.partition("=")
            if not equals or name not in flags:
                spelled.append(option)
                continue
            with _errors_for(name):
                if parse_go_boolean(value):
                    spelled.append(name)
        return spelled

    def postOptions(self) -> None:
        """Set :attr:`settings` and :attr:`log_level`."""
        # Check the environment only under twistd, not in a program that embeds a node.
        if self.parent is not None:
            check_variables(os.environ, self._command_line, self)
        option = self.spelling.option
        with _errors_for(option("allow-origin")):
            origins = tuple(map(parse_origin, self._origins))
        with _errors_for("--trust-proxy"):
            proxies = tuple(map(parse_proxy, self._proxies))
        with _errors_for("--etcd-version"):
            etcd_version = checked_etcd_version(self["etcd-version"])
        log_levels = {level.name: level for level in LogLevel.iterconstants()}
        self.log_level = self._choice("log-level", log_levels)
        self.log_format = self._choice("log-format", {"text": as_text, "json": as_json})
        read_levels = {level.value: level for level in ReadLevel}
        ways = {way.value: way for way in OnFollower}
        raft_endpoint, raft = self._listener("raddr", "radv")
        http_endpoint, http = self._listener("haddr", "hadv")
        if raft == http:
            both = f"{option('haddr')} and {option('raddr')}"
            raise usage.UsageError(f"{both} must differ, but both are {raft}")
        server_id = raft if self["id"] is None else self["id"]
        with _errors_for(option("id")):
            check_server_id(server_id)
        suffrage = Suffrage.NONVOTER if self["nonvoter"] else Suffrage.VOTER
        audit = self["audit-log"]
        self.settings = Settings(
            me=Server(server_id, raft, http, suffrage),
            raft_endpoint=raft_endpoint,
            http_endpoint=http_endpoint,
            data_dir=self._data_dir(server_id),
            join=self._join(),
            on_follower=self._choice("on-follower", ways),
            read_level=self._choice("read-level", read_levels),
            snapshots=self._snapshots(),
            votes=self._votes(),
            leases=self._leases(),
            timing=self._timing(),
            expect=self._expect(),
            limits=self._limits(),
            quota=self._quota(),
            allowed_origins=origins,
            trusted_proxies=proxies,
            secure=self._secure(),
            insecure_too=bool(self["insecure-too"]),
            insecure=bool(self["insecure"]),
            audit_log=None if audit is None else self._path("--audit-log", audit),
            etcd_version=etcd_version,
        )
        if self.parent is not None and self.parent.get("pidfile"):
            # Do this before twistd checks the file.
            remove_if_stale(Path(self.parent["pidfile"]))

    def _listener(self, bind: str, advertise: str) -> tuple[str, str]:
        """Return the endpoint to listen on, and the address to advertise."""
        with _errors_for(self.spelling.option(bind)):
            typed = self._without_https(self[bind])
            endpoint = listening_endpoint(typed)
            address = advertised_address(typed)
        if self[advertise] is not None:
            with _errors_for(f"--{advertise}"):
                address = dialled_address(self._without_https(self[advertise]))
        if address is None:
            raise usage.UsageError(
                f"other nodes cannot connect to --{bind} {self[bind]}; specify a "
                f"reachable address with --{advertise} HOST:PORT"
            )
        return endpoint, address

    def _data_dir(self, server_id: str) -> Path | None:
        if self["inmem"]:
            if self["data_dir"] is not None:
                self._check_unused(self["data_dir"])
            return None
        # An id may contain characters that some systems do not allow in file names.
        folder = re.sub(r"[^\w.-]", "_", server_id)
        if self["data_dir"] is None:
            return Path(folder)
        return self._path("DATA_DIR", self["data_dir"])

    def _check_unused(self, data_dir: str) -> None:
        """Accept a directory beside ``--inmem``, as the Go original needs one."""
        there = self._from_rundir(os.path.expanduser(data_dir))
        if os.path.exists(os.path.join(there, FILE_NAME)):
            raise usage.UsageError(
                f"--inmem would ignore the data in {data_dir}; omit one or the other"
            )
        _log.info("{data_dir} is ignored because of --inmem", data_dir=data_dir)

    def _from_rundir(self, path: str) -> str:
        """Resolve a path in the directory to which ``twistd`` will change."""
        return os.path.join(self.parent["rundir"] if self.parent else "", path)

    @staticmethod
    def _path(name: str, typed: str) -> Path:
        # Probably an unset variable in a script, so do not use the default.
        if not typed:
            raise usage.UsageError(f"{name} is empty")
        try:
            return Path(typed).expanduser()
        except (RuntimeError, ValueError) as error:
            # An unknown user after ~, or a null byte in the name.
            raise usage.UsageError(f"{name} {typed}: {error}") from error

    def _join(self) -> tuple[str, ...]:
        if self["join"] is None:
            return ()
        with _errors_for(self.spelling.option("join")):
            # With --secure the node uses TLS for every address, with or without
            # https://.
            return tuple(
                self._without_https(address)
                for address in parse_addresses(self["join"], https=True)
            )

    def _without_https(self, typed: str) -> str:
        """Strip ``https://`` from an address; that scheme requires ``--secure``."""
        scheme, address = split_https(typed)
        if scheme and self._secure() is None:
            raise ValueError(
                "HTTPS requires --secure DIR, with a copy of the cluster's secure "
                "directory"
            )
        return address

    def _secure(self) -> Path | None:
        directory = self["secure"]
        if self["insecure"]:
            if directory is not None or self["insecure-too"]:
                raise usage.UsageError(
                    "--insecure cannot be combined with --secure or --insecure-too"
                )
            return None
        if directory is None and self.parent is not None:
            directory = client_variables(os.environ).get(SECURE)
        if directory is None:
            if self["insecure-too"]:
                raise usage.UsageError(
                    "--insecure-too has no effect without --secure DIR; add --secure "
                    "DIR, or omit both"
                )
            return None
        return self._path("--secure", directory)

    def _choice(self, option: str, choices: Mapping[str, _Choice]) -> _Choice:
        if self[option] not in choices:
            raise usage.UsageError(
                f"--{option}: invalid value {self[option]!r}; expected one of: "
                f"{', '.join(choices)}"
            )
        return choices[self[option]]

    def _snapshots(self) -> SnapshotPolicy:
        defaults = SnapshotPolicy()
        every = self._number(
            "snapshot-threshold", defaults.threshold_entries, "entries"
        )
        kept = self._number("snapshot-trailing", defaults.trailing_entries, "entries")
        return SnapshotPolicy(every, trailing_entries=kept)

    def _expect(self) -> int:
        if self["expect"] is None:
            return 0
        if self["join"] is None:
            raise usage.UsageError(
                "--expect requires --join with the HTTP addresses of the expected nodes"
            )
        return self._number("expect", 0, "nodes")

    def _votes(self) -> VotePolicy:
        silences = {}
        for option in ("dead-after", "forget-after"):
            with _errors_for(f"--{option}"):
                silences[option] = float(parse_duration(self[option]))
                if 0 < silences[option] < SHORTEST_SILENCE:
                    raise ValueError(
                        f"{self[option]} is too short; use at least "
                        f"{SHORTEST_SILENCE:g}s, or 0 to disable"
                    )
        return VotePolicy(silences["dead-after"], silences["forget-after"])

    def _timing(self) -> Timing:
        text = self["election-timeout"]
        shortest = LEASE_TICKS * TICK
        with _errors_for("--election-timeout"):
            seconds = float(parse_duration(text))
            if seconds < shortest:
                raise ValueError(
                    f"{text} is too short; the minimum is {shortest * 1000:g}ms, "
                    "because other nodes rely on that for lease reads"
                )
            if seconds > MAX_ELECTION_SECONDS:
                raise ValueError(
                    f"{text} exceeds the maximum of {MAX_ELECTION_SECONDS}s; a number "
                    "without a unit means seconds"
                )
        return Timing(election_timeout=round(seconds / TICK))

    def _leases(self) -> LeasePolicy:
        percentage = re.fullmatch(r"(\d{1,2}(\.\d+)?) ?%?", self["clock-drift"].strip())
        if percentage is None:
            raise usage.UsageError(
                "--clock-drift: expected a percentage below 100, not "
                f"{self['clock-drift']!r}"
            )
        return LeasePolicy(float(percentage[1]) / 100)

    def _limits(self) -> Limits:
        limits = Limits()
        key = self._number("max-key-bytes", limits.max_key_bytes, "bytes")
        value = self._number("max-value-bytes", limits.max_value_bytes, "bytes")
        if key + value > limits.max_body_bytes:
            raise usage.UsageError(
                "--max-key-bytes and --max-value-bytes together must not exceed the "
                f"request size limit of {limits.max_body_bytes} bytes"
            )
        return Limits(max_key_bytes=key, max_value_bytes=value)

    def _quota(self) -> float | None:
        text = self["quota"]
        if text is None:
            return None
        if text.strip().lower() == "off":
            return inf
        with _errors_for("--quota"):
            size = parse_size(text)
        if size < LEAST_QUOTA_BYTES:
            raise usage.UsageError(
                f"--quota: {text!r} is less than {format_size(LEAST_QUOTA_BYTES)}; "
                "add a unit, as in 200MB, or use --quota off"
            )
        return size

    def _number(self, option: str, default: int, unit: str) -> int:
        text = self[option]
        if text is None:
            return default
        with suppress(ValueError):
            if number := parse_whole_number(text):
                return number
        name = self.spelling.option(option)
        raise usage.UsageError(f"{name}: expected a number of {unit}, not {text!r}")


def _can_parse(parse: Callable[[str], object], text: str) -> bool:
    try:
        parse(text)
    except ValueError:
        return False
    return True


@contextmanager
def _errors_for(option: str) -> Iterator[None]:
    """Turn a :exc:`ValueError` into a usage error that names the option."""
    try:
        yield
    except ValueError as error:
        raise usage.UsageError(f"{option}: {error}") from error
