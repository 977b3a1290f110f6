"""
Limits a node's connections, so that it never runs out of file descriptors.

Every connection uses a file descriptor, and so do the data files, the log and the links
to peers. If clients could use up the last descriptor, the disk would appear to fail.
The node therefore reserves some descriptors and divides the rest between its two ports,
with an eighth for the Raft port. A port that is at its limit closes an idle connection
to accept a new one.

Twisted's reactor on Windows and macOS can watch only a few hundred connections. Beyond
that limit, the reactor stops serving any connection.
"""

from __future__ import annotations

import sys
from contextlib import suppress
from typing import TYPE_CHECKING

from twisted.internet.selectreactor import SelectReactor

from hraftd.node.listening import CannotStart

if TYPE_CHECKING:
    from twisted.internet.interfaces import IReactorCore

if sys.platform != "win32":
    import resource

#: Descriptors reserved for the data directory, the log, the reactor and outgoing
#: connections. A node in a cluster of three needs about 25 without any clients.
RESERVED = 32

#: The minimum number of connections for both ports together.
_MINIMUM = 16


#: The number of descriptors that Python's select() can watch. Windows counts only
#: sockets, whatever their numbers; other systems reject higher descriptor numbers.
_SELECT_LIMIT = 512 if sys.platform == "win32" else 1024

#: The limit to request if macOS refuses the hard limit that it reports.
_MACOS_LIMIT = 10_240


def connection_limits(reactor: IReactorCore) -> tuple[int | None, int | None]:
    """
    Raise the file descriptor limit, and divide it between clients and peers.

    :return: the maximum numbers of client and peer connections; ``None`` if unlimited.
    :raises CannotStart: if the limit is too low to run a node.
    """
    limits = [_raised_limit()]
    if isinstance(reactor, SelectReactor):
        limits.append(_SELECT_LIMIT)
    limit = min((limit for limit in limits if limit is not None), default=None)
    if limit is None:
        return None, None
    available = limit - RESERVED
    if available < _MINIMUM:
        raise CannotStart(
            f"a node needs at least {RESERVED + _MINIMUM} file descriptors, but the "
            f"limit is {limit}; raise it with ulimit -n or LimitNOFILE="
        )
    peers = max(_MINIMUM // 2, available // 8)
    return available - peers, peers


def _raised_limit() -> int | None:
    """
    Increase the file descriptor limit if possible, and return the new limit.

    :return: ``None`` if there is no limit.
    """
    if sys.platform == "win32":
        return None
    limit, hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)
    if limit != hard_limit:
        for candidate in (hard_limit, max(limit, _MACOS_LIMIT)):
            with suppress(OSError, ValueError):
                resource.setrlimit(resource.RLIMIT_NOFILE, (candidate, hard_limit))
                limit = candidate
                break
    return None if limit == resource.RLIM_INFINITY else limit
