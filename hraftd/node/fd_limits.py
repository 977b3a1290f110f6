"""
How many connections a node accepts, so that it never runs out of file descriptors.

Each connection takes a descriptor of the process, and so do the files on disk, the log
and the connections to peers. If clients could take the last one, the disk would seem to
fail. So the node keeps some for itself, and divides the others between the two ports. A
port that has no room for another connection closes one that is idle.

Twisted's reactor for Windows and macOS watches no more than a few hundred connections.
With one more it serves nobody.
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

#: Kept for the data directory, the log, the reactor, and connections that the node
#: opens itself. A node of a cluster of three needs about 25 without any clients.
RESERVED = 32

#: The least that is of use for the two ports.
_LEAST = 16


#: What select() can watch, as Python is built. Descriptors with higher numbers do not
#: count on Windows, where only sockets are watched, and are refused elsewhere.
_MOST_FOR_SELECT = 512 if sys.platform == "win32" else 1024

#: What macOS grants if it refuses the limit that it has named.
_GRANTED = 10_240


def connection_limits(reactor: IReactorCore) -> tuple[int | None, int | None]:
    """
    Raise the limit of descriptors, and divide them.

    :return: how many connections clients and peers may have; ``None`` for any number.
    :raises CannotStart: if there are too few for a node.
    """
    limits = [_raised_limit()]
    if isinstance(reactor, SelectReactor):
        limits.append(_MOST_FOR_SELECT)
    limit = min((limit for limit in limits if limit is not None), default=None)
    if limit is None:
        return None, None
    room = limit - RESERVED
    if room < _LEAST:
        raise CannotStart(
            f"a node needs at least {RESERVED + _LEAST} file descriptors, and may open "
            f"{limit}; raise the limit, with ulimit -n or LimitNOFILE="
        )
    peers = max(_LEAST // 2, room // 8)
    return room - peers, peers


def _raised_limit() -> int | None:
    """Return how many descriptors this process may open, ``None`` for any number."""
    if sys.platform == "win32":
        return None
    limit, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    if limit != most:
        for wanted in (most, max(limit, _GRANTED)):
            with suppress(OSError, ValueError):
                resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, most))
                limit = wanted
                break
    return None if limit == resource.RLIM_INFINITY else limit
