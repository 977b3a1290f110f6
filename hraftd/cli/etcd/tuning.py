"""Translates etcd's flags for limits, timers and the log."""

from __future__ import annotations

from typing import TYPE_CHECKING

from attrs import evolve
from twisted.logger import Logger

from hraftd.cli.etcd.flags import FlagError
from hraftd.common.parsing import parse_duration
from hraftd.node.memory import memory_limit
from hraftd.node.quota_monitor import default_quota

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from hraftd.gateway.limits import Limits

_log = Logger()

#: In seconds. As in etcd, shorter intervals are raised to this one.
_LEAST_PROGRESS_INTERVAL = 0.1


def _amount(
    flags: Mapping[str, str], flag: str, parse: Callable[[str], float] = int
) -> float:
    """Return a flag's numeric value, or 0, which etcd takes to mean its default."""
    try:
        return parse(flags.get(flag, "0"))
    except ValueError as error:
        raise FlagError(f"--{flag}: invalid value {flags[flag]!r}") from error


def limits_of(flags: Mapping[str, str], usual: Limits) -> Limits:
    """Return a node's usual limits, as changed by the flags."""
    # etcd limits each of a transaction's three lists, and hraftd their sum.
    most = max(usual.max_operations, 3 * int(_amount(flags, "max-txn-ops")))
    flag = "experimental-watch-progress-notify-interval"
    seconds = _amount(flags, flag, lambda text: float(parse_duration(text)))
    interval = max(seconds or usual.max_idle_seconds, _LEAST_PROGRESS_INTERVAL)
    return evolve(usual, max_operations=most, max_idle_seconds=interval)


def options_of(flags: Mapping[str, str]) -> list[str]:
    """Return the options that do not concern addresses."""
    level = "debug" if flags.get("debug") == "true" else flags.get("log-level")
    quota = _amount(flags, "quota-backend-bytes")
    lowers_quota = 0 < quota <= default_quota(memory_limit().size)
    if quota and not lowers_quota:
        _log.info("--quota-backend-bytes is ignored: it can only lower the quota")
    options = {
        # Clients may be unable to reach the other members.
        "on-follower": "forward",
        "election-timeout": f"{flags['election-timeout']}ms",
        "max-value-bytes": flags["max-request-bytes"],
        "snapshot-threshold": _amount(flags, "snapshot-count"),
        "quota": quota if lowers_quota else None,
        "allow-origin": flags.get("cors"),
        "log-level": "critical" if level in ("panic", "fatal") else level,
    }
    return [f"--{name}={value}" for name, value in options.items() if value]
