"""Translates etcd's flags for limits, timers and the log."""

from __future__ import annotations

from math import inf
from typing import TYPE_CHECKING

from attrs import evolve
from twisted.logger import Logger

from hraftd.cli.etcd.flags import FlagError
from hraftd.common.parsing import parse_duration
from hraftd.node.gateway.limits import Limits
from hraftd.node.options.conversion import LEAST_QUOTA_BYTES, MAX_ELECTION_SECONDS
from hraftd.node.resources.memory import memory_limit
from hraftd.node.resources.quota_limit import largest_quota
from hraftd.security.passwords import MAX_COST
from hraftd.server.leadership.leases import LEASE_TICKS
from hraftd.server.timers import TICK

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

_log = Logger()

#: In seconds. As in etcd, shorter intervals are raised to this one.
_LEAST_PROGRESS_INTERVAL = 0.1

#: Other names for the standard streams. Under systemd, those lead to the journal.
_STREAMS = {
    "default": "stderr",
    "systemd/journal": "stderr",
    "/dev/stderr": "stderr",
    "/dev/stdout": "stdout",
}


def _amount(
    flags: Mapping[str, str], flag: str, parse: Callable[[str], float] = int
) -> float:
    """Return a flag's numeric value, or 0, which etcd takes to mean its default."""
    try:
        return parse(flags.get(flag, "0"))
    except ValueError as error:
        raise FlagError(f"--{flag}: invalid value {flags[flag]!r}") from error


def _clamped(
    flags: Mapping[str, str], flag: str, least: int = 1, most: float = inf
) -> float | None:
    """Return the supported value that is nearest to a flag's, if that is positive."""
    if (given := _amount(flags, flag)) <= 0:
        return None
    nearest = min(max(given, least), most)
    if nearest != given:
        note = f"--{flag}={given} is beyond what this node supports; using {nearest}"
        if flag == "quota-backend-bytes" and given > most:
            note += ", since all data is kept in memory"
        _log.warn("{note}", note=note)
    return nearest


def _origins(flags: Mapping[str, str]) -> str:
    """Return the origins in ``--cors``, without the wildcard."""
    origins = [origin.strip() for origin in flags.get("cors", "").split(",")]
    if "*" in origins:
        _log.warn("--cors=* is ignored: list the origins that may use the API")
    return ",".join(origin for origin in origins if origin != "*")


def _log_format(flags: Mapping[str, str]) -> str:
    """Return the log's format. An unknown one does not keep a node from starting."""
    given = flags.get("log-format", "console")
    if given not in ("json", "console", "text"):
        note = f"--log-format is ignored: expected json or console, not {given!r}"
        _log.warn("{note}", note=note)
    return "json" if given == "json" else "text"


def log_targets_of(flags: Mapping[str, str]) -> list[str]:
    """Return each destination of the log once."""
    given = flags.get("log-outputs", "default")
    if given == "default":
        # etcd 3.4 still has the flag's former name.
        given = flags.get("log-output", given)
    names = map(str.strip, given.split(","))
    return sorted({_STREAMS.get(name, name) for name in names if name}) or ["stderr"]


def limits_of(flags: Mapping[str, str], usual: Limits) -> Limits:
    """Return a node's usual limits, as changed by the flags."""
    # etcd limits each of a transaction's three lists, and hraftd also their sum.
    each = max(int(_amount(flags, "max-txn-ops")), 0)
    most = max(usual.max_operations, 3 * each)
    flag = "experimental-watch-progress-notify-interval"
    seconds = _amount(flags, flag, lambda text: float(parse_duration(text)))
    interval = max(seconds or usual.max_idle_seconds, _LEAST_PROGRESS_INTERVAL)
    cost = int(_amount(flags, "bcrypt-cost"))
    if cost > MAX_COST:
        raise FlagError(f"--bcrypt-cost must be at most {MAX_COST}")
    limits_requests = _amount(flags, "max-request-bytes") > 0
    return evolve(
        usual,
        max_operations=most,
        max_etcd_list=each or inf,
        max_etcd_write_bytes=usual.max_value_bytes if limits_requests else inf,
        max_idle_seconds=interval,
        min_bcrypt_cost=cost,
    )


def options_of(flags: Mapping[str, str]) -> list[str]:
    """Return the options that do not concern addresses."""
    level = "debug" if flags.get("debug") == "true" else flags.get("log-level")
    shortest = round(LEASE_TICKS * TICK * 1000)
    longest = MAX_ELECTION_SECONDS * 1000
    timeout = _clamped(flags, "election-timeout", shortest, longest)
    # A quota that was chosen for etcd's disk often exceeds the memory many times over.
    most_data = largest_quota(memory_limit().size)
    largest_value = Limits().max_body_bytes - Limits().max_key_bytes
    options = {
        # Clients may be unable to reach the other members.
        "on-follower": "forward",
        "election-timeout": f"{timeout or 0}ms",
        "max-value-bytes": _clamped(flags, "max-request-bytes", most=largest_value),
        "snapshot-threshold": _amount(flags, "snapshot-count"),
        "quota": _clamped(flags, "quota-backend-bytes", LEAST_QUOTA_BYTES, most_data),
        "allow-origin": _origins(flags),
        "log-level": "critical" if level in ("panic", "fatal") else level,
        "etcd-version": flags.get("etcd-version"),
        "log-format": _log_format(flags),
    }
    return [f"--{name}={value}" for name, value in options.items() if value]
