"""
Runs nodes inside another program, without interfering with that program.

All members in a process share one thread with a private reactor. hraftd's client
library uses a different thread, so that a slow command cannot delay a client's renewal
of a lock. Twisted's global reactor is not installed, no signal handler is set, and log
messages go to the standard logger ``hraftd``.
"""

from __future__ import annotations

import logging
import os
import socket
import sys
from contextlib import ExitStack
from functools import cache
from importlib import import_module
from threading import Lock
from typing import TYPE_CHECKING, Any

import twisted.internet
from twisted.logger import formatEvent, globalLogPublisher
from twisted.python import usage

from hraftd.client.threaded.background import Background
from hraftd.common.log_escaping import escape_record
from hraftd.common.reactor_patches import install_epoll_loop
from hraftd.common.redaction import redact_setting
from hraftd.node.options.conversion import settings_from
from hraftd.node.options.declarations import NodeOptions
from hraftd.replicated.runtime.options import MemberOptions

if TYPE_CHECKING:
    from collections.abc import Mapping

    from twisted.logger import LogEvent

    from hraftd.node.settings import Settings

logger = logging.getLogger("hraftd")
logger.addFilter(escape_record)

_GLOBAL_REACTOR = "twisted.internet.reactor"

#: What a node would import in its own thread after it has started. A child that is
#: forked during an import hangs if it imports any of the same modules.
_LATE_IMPORTS = (
    "hraftd.client.transport.agents",
    "hraftd.node.survey",
    "hraftd.node.secure_agent",
    "hraftd.node.web.access.etcd_users",
    "hraftd.node.web.access.permissions",
    "hraftd.node.web.connections.request",
    "hraftd.node.web.context",
    "hraftd.node.web.monitoring.metrics",
    "hraftd.node.web.root",
)

_creating = Lock()


def member_thread() -> Background:
    """Return the thread in which the members of this process run."""
    with _creating:
        if _shared_thread().abandon_if_stale():
            _shared_thread.cache_clear()
        return _shared_thread()


@cache
def _shared_thread() -> Background:
    _import_klein()
    for name in _LATE_IMPORTS:
        import_module(name)
    background = Background()
    install_epoll_loop(background.reactor)
    return background


class _LazyReactor:
    """A proxy for the global reactor that installs it only on first use."""

    def __getattr__(self, name: str) -> Any:
        return getattr(import_module(_GLOBAL_REACTOR), name)


def _import_klein() -> None:
    """
    Import Klein without letting it install Twisted's global reactor.

    Klein imports the reactor eagerly, but needs it only for ``Klein.run``.
    """
    if _GLOBAL_REACTOR in sys.modules:
        return
    namespace = vars(twisted.internet)
    stand_in = _LazyReactor()
    namespace["reactor"] = stand_in
    try:
        import_module("klein")
    finally:
        if namespace["reactor"] is stand_in:
            del namespace["reactor"]


@cache
def forward_log() -> None:
    """Pass hraftd's log events on to :mod:`logging` from now on."""
    observer: Any = _to_logging
    globalLogPublisher.addObserver(observer)


def _to_logging(event: LogEvent) -> None:
    if not event.get("log_namespace", "").startswith("hraftd"):
        return
    level = logging.getLevelNamesMapping()[event["log_level"].name.upper()]
    if logger.isEnabledFor(level):
        failure = event.get("log_failure")
        logger.log(level, "%s", formatEvent(event), exc_info=failure and failure.value)


def parse_settings(
    data: str | os.PathLike[str] | None, given: Mapping[str, object]
) -> Settings:
    """
    Convert the keyword arguments of a member's constructor into node settings.

    :raises TypeError: for an unknown option.
    :raises ValueError: for an invalid value.
    """
    options = NodeOptions()
    flags = {name for name, *_ in options.optFlags}
    words = []
    for name, value in _with_ports(given).items():
        option = name.replace("_", "-")
        if option.replace("-", "_") not in MemberOptions.__optional_keys__:
            raise TypeError(f"unknown member option {name!r}")
        if isinstance(value, list | tuple):
            value = ",".join(map(str, value)) or None
        if value is True and option not in flags:
            # Otherwise the option would take the data directory for its value.
            raise ValueError(f"{name}= needs a value instead of True")
        if value is True:
            words.append(f"--{option}")
        elif value is not None and value is not False:
            words.append(f"--{option}={value}")
    if data is None:
        words.append("--inmem")
    elif os.fspath(data):
        words.append(os.path.abspath(os.path.expanduser(data)))
    else:
        raise ValueError(
            "the data argument is an empty string; pass the path of a directory, or "
            "None to keep the data in memory"
        )
    try:
        usage.Options.parseOptions(options, options.normalize_go_options(words))
        return settings_from(options)
    except usage.UsageError as error:
        raise ValueError(redact_setting(str(error))) from None


def _with_ports(given: Mapping[str, object]) -> dict[str, object]:
    """Replace port 0 with a free port, so that the addresses can be advertised."""
    options = dict(given)
    # A port that was released could be chosen for the other address too.
    with ExitStack() as probes:
        for name in "haddr", "raddr":
            address = options.get(name)
            if isinstance(address, str) and address.rpartition(":")[2] == "0":
                host = address.rpartition(":")[0]
                family = socket.AF_INET6 if host.startswith("[") else socket.AF_INET
                probe = socket.create_server((host.strip("[]"), 0), family=family)
                options[name] = f"{host}:{probes.enter_context(probe).getsockname()[1]}"
    return options
