"""
Tunes Python's cycle collector, in a process that runs only a node.

Klein and Twisted leave small cycles behind, and only a full collection frees those that
have grown old. Python starts one whenever enough objects have survived for a while,
even if they have all been freed since. That is cheap, except for about 40 microseconds
for each open connection. So a steady turnover among many watchers would cause one
election after another, and free next to nothing. A node with that many connections
therefore collects in full only if it holds far more objects than they explain.
"""

from __future__ import annotations

import gc
import sys
from typing import TYPE_CHECKING

from hraftd.common.periodic import Periodic

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.internet.interfaces import IReactorTime

#: See :func:`gc.set_threshold`. A hundred pending requests exceed Python's own first
#: threshold, so a busy node would keep collecting in vain.
_THRESHOLDS = (5_000, 5, 10)
WITHOUT_FULL_COLLECTIONS = (*_THRESHOLDS[:2], 1 << 30)

#: Up to this number, a full collection takes less than half of an election timeout.
FEW_CONNECTIONS = 4_000

#: More than the memory blocks of a watcher's connection with TLS.
_BLOCKS_PER_CONNECTION = 200

#: The growth in memory blocks, besides new connections, that is worth a long pause.
_GROWTH = 1.25

_POLL_SECONDS = 0.25


class Collector(Periodic):
    """Decides when full collections run."""

    def __init__(self, clock: IReactorTime, connections: Callable[[], int]) -> None:
        super().__init__(clock, _POLL_SECONDS, self._poll)
        self._connections = connections
        #: The numbers of blocks and connections from which growth is measured; ``None``
        #: while Python decides.
        self._baseline: tuple[int, int] | None = None

    def _poll(self) -> None:
        connections = self._connections()
        if connections <= FEW_CONNECTIONS:
            gc.set_threshold(*_THRESHOLDS)
            self._baseline = None
        elif self._baseline is None:
            gc.set_threshold(*WITHOUT_FULL_COLLECTIONS)
            self._baseline = sys.getallocatedblocks(), connections
        else:
            blocks, earlier_connections = self._baseline
            added = max(0, connections - earlier_connections) * _BLOCKS_PER_CONNECTION
            if sys.getallocatedblocks() > (blocks + added) * _GROWTH:
                gc.collect()
                self._baseline = sys.getallocatedblocks(), connections
