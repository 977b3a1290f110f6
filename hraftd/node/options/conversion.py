"""
Validates the values of a node's options, and converts them to ``Settings``.

Every invalid value is reported here, in one line that names the option. Errors that
appear only when the node starts are reported by :mod:`hraftd.node.node`.
"""

from __future__ import annotations

import os
import re
from contextlib import suppress
from math import inf
from pathlib import Path
from typing import TYPE_CHECKING

from attrs import frozen
from twisted.logger import Logger
from twisted.python import usage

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
    parse_duration,
    parse_size,
    parse_whole_number,
)
from hraftd.common.spelling import NATIVE
from hraftd.node.gateway.forwarding import OnFollower
from hraftd.node.gateway.limits import Limits
from hraftd.node.gateway.reads import ReadLevel
from hraftd.node.options.declarations import errors_for
from hraftd.node.settings import Settings
from hraftd.node.web.access.origin_checks import parse_origin
from hraftd.node.web.connections.proxies import parse_proxy
from hraftd.raft.configuration import Server, Suffrage, check_server_id
from hraftd.raft.ready import Timing
from hraftd.server.leadership.leases import LEASE_TICKS, LeasePolicy
from hraftd.server.membership.voter_management import SHORTEST_SILENCE, VotePolicy
from hraftd.server.snapshots.lifecycle import SnapshotPolicy
from hraftd.server.timers import TICK
from hraftd.storage.database_file import FILE_NAME

if TYPE_CHECKING:
    from collections.abc import Mapping

    from hraftd.common.spelling import Spelling
    from hraftd.node.options.declarations import NodeOptions

_log = Logger()

#: The longest ``--election-timeout``, in seconds.
MAX_ELECTION_SECONDS = 60

#: A smaller quota is almost certainly a number that lacks its unit.
LEAST_QUOTA_BYTES = 50_000


def settings_from(options: NodeOptions, spelling: Spelling = NATIVE) -> Settings:
    """
    Return the settings that parsed options stand for.

    :param spelling: how error messages name the options.
    :raises UsageError: if a value is invalid.
    """
    return _Conversion(options, spelling).settings()


@frozen
class _Conversion:
    _options: NodeOptions
    _spelling: Spelling

    def settings(self) -> Settings:
        option = self._spelling.option
        with errors_for(option("allow-origin")):
            origins = tuple(map(parse_origin, self._options.origins))
        with errors_for("--trust-proxy"):
            proxies = tuple(map(parse_proxy, self._options.proxies))
        with errors_for("--etcd-version"):
            etcd_version = checked_etcd_version(self._options["etcd-version"])
        read_level = None
        if self._options["read-level"] is not None:
            levels = {level.value: level for level in ReadLevel}
            read_level = parse_choice(self._options, "read-level", levels)
        ways = {way.value: way for way in OnFollower}
        raft_endpoint, raft = self._listener("raddr", "radv")
        http_endpoint, http = self._listener("haddr", "hadv")
        if raft == http:
            both = f"{option('haddr')} and {option('raddr')}"
            raise usage.UsageError(f"{both} must differ, but both are {raft}")
        server_id = raft if self._options["id"] is None else self._options["id"]
        with errors_for(option("id")):
            check_server_id(server_id)
        suffrage = Suffrage.NONVOTER if self._options["nonvoter"] else Suffrage.VOTER
        audit = self._options["audit-log"]
        return Settings(
            me=Server(server_id, raft, http, suffrage),
            raft_endpoint=raft_endpoint,
            http_endpoint=http_endpoint,
            data_dir=self._data_dir(server_id),
            join=self._join(),
            on_follower=parse_choice(self._options, "on-follower", ways),
            read_level=read_level,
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
            insecure_too=bool(self._options["insecure-too"]),
            insecure=bool(self._options["insecure"]),
            audit_log=None if audit is None else parse_path("--audit-log", audit),
            etcd_version=etcd_version,
        )

    def _listener(self, bind: str, advertise: str) -> tuple[str, str]:
        """Return the endpoint to listen on, and the address to advertise."""
        with errors_for(self._spelling.option(bind)):
            typed = self._without_https(self._options[bind])
            endpoint = listening_endpoint(typed)
            address = advertised_address(typed)
        if self._options[advertise] is not None:
            with errors_for(f"--{advertise}"):
                address = dialled_address(self._without_https(self._options[advertise]))
        if address is None:
            raise usage.UsageError(
                f"other nodes cannot connect to --{bind} {self._options[bind]}; "
                f"specify a reachable address with --{advertise} HOST:PORT"
            )
        return endpoint, address

    def _data_dir(self, server_id: str) -> Path | None:
        if self._options["inmem"]:
            if self._options["data_dir"] is not None:
                self._check_unused(self._options["data_dir"])
            return None
        # An id may contain characters that some systems do not allow in file names.
        folder = re.sub(r"[^\w.-]", "_", server_id)
        if self._options["data_dir"] is None:
            return Path(folder)
        return parse_path("DATA_DIR", self._options["data_dir"])

    def _check_unused(self, data_dir: str) -> None:
        """Accept a directory beside ``--inmem``, since the Go original requires it."""
        there = self._options.from_rundir(os.path.expanduser(data_dir))
        if os.path.exists(os.path.join(there, FILE_NAME)):
            raise usage.UsageError(
                f"--inmem would ignore the data in {data_dir}; omit one or the other"
            )
        _log.info("{data_dir} is ignored because of --inmem", data_dir=data_dir)

    def _join(self) -> tuple[str, ...]:
        if self._options["join"] is None:
            return ()
        with errors_for(self._spelling.option("join")):
            # With --secure the node uses TLS for every address, with or without
            # https://.
            return tuple(
                self._without_https(address)
                for address in parse_addresses(self._options["join"], https=True)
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
        directory = self._options["secure"]
        if self._options["insecure"]:
            if directory is not None or self._options["insecure-too"]:
                raise usage.UsageError(
                    "--insecure cannot be combined with --secure or --insecure-too"
                )
            return None
        if directory is None and self._options.parent is not None:
            directory = client_variables(os.environ).get(SECURE)
        if directory is None:
            if self._options["insecure-too"]:
                raise usage.UsageError(
                    "--insecure-too has no effect without --secure DIR; add --secure "
                    "DIR, or omit both"
                )
            return None
        return parse_path("--secure", directory)

    def _snapshots(self) -> SnapshotPolicy:
        defaults = SnapshotPolicy()
        every = self._number(
            "snapshot-threshold", defaults.threshold_entries, "entries"
        )
        kept = self._number("snapshot-trailing", defaults.trailing_entries, "entries")
        return SnapshotPolicy(every, trailing_entries=kept)

    def _expect(self) -> int:
        if self._options["expect"] is None:
            return 0
        if self._options["join"] is None:
            raise usage.UsageError(
                "--expect requires --join with the HTTP addresses of the expected nodes"
            )
        return self._number("expect", 0, "nodes")

    def _votes(self) -> VotePolicy:
        silences = {}
        for option in ("dead-after", "forget-after"):
            with errors_for(f"--{option}"):
                silences[option] = float(parse_duration(self._options[option]))
                if 0 < silences[option] < SHORTEST_SILENCE:
                    raise ValueError(
                        f"{self._options[option]} is too short; use at least "
                        f"{SHORTEST_SILENCE:g}s, or 0 to disable"
                    )
        return VotePolicy(silences["dead-after"], silences["forget-after"])

    def _timing(self) -> Timing:
        text = self._options["election-timeout"]
        shortest = LEASE_TICKS * TICK
        with errors_for("--election-timeout"):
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
        percentage = re.fullmatch(
            r"(\d{1,2}(\.\d+)?) ?%?", self._options["clock-drift"].strip()
        )
        if percentage is None:
            raise usage.UsageError(
                "--clock-drift: expected a percentage below 100, not "
                f"{self._options['clock-drift']!r}"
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
        text = self._options["quota"]
        if text is None:
            return None
        if text.strip().lower() == "off":
            return inf
        with errors_for("--quota"):
            size = parse_size(text)
        if size < LEAST_QUOTA_BYTES:
            raise usage.UsageError(
                f"--quota: {text!r} is less than {format_size(LEAST_QUOTA_BYTES)}; "
                "add a unit, as in 200MB, or use --quota off"
            )
        return size

    def _number(self, option: str, default: int, unit: str) -> int:
        text = self._options[option]
        if text is None:
            return default
        with suppress(ValueError):
            if number := parse_whole_number(text):
                return number
        name = self._spelling.option(option)
        raise usage.UsageError(f"{name}: expected a number of {unit}, not {text!r}")


def parse_path(name: str, typed: str) -> Path:
    """Return the path that was typed for the option with this name."""
    # Probably an unset variable in a script, so do not use the default.
    if not typed:
        raise usage.UsageError(f"{name} is empty")
    try:
        return Path(typed).expanduser()
    except (RuntimeError, ValueError) as error:
        # An unknown user after ~, or a null byte in the name.
        raise usage.UsageError(f"{name} {typed}: {error}") from error


def parse_choice[T](options: NodeOptions, name: str, choices: Mapping[str, T]) -> T:
    """Return the choice that an option's value names."""
    if options[name] not in choices:
        raise usage.UsageError(
            f"--{name}: invalid value {options[name]!r}; expected one of: "
            f"{', '.join(choices)}"
        )
    return choices[options[name]]
