"""
What a node takes from the operating system other than through its reactor.

The reactor supplies timers, sockets and name lookups. Everything else that could differ
between two runs is here, so that the simulator can run a real node deterministically.
"""

from __future__ import annotations

import time
from random import Random, SystemRandom
from secrets import token_hex
from typing import TYPE_CHECKING

from attrs import field, frozen

from hraftd.common.tuning import DEFAULT_TUNING, Tuning
from hraftd.node.kv.store import KeyValueStore
from hraftd.node.resources.memory import MemoryLimit, memory_limit
from hraftd.peers.hello import WIRE_VERSION
from hraftd.peers.links import PeerLinks
from hraftd.server.raft_server import RaftServer
from hraftd.storage.sqlite_storage import SqliteStorage

if TYPE_CHECKING:
    from collections.abc import Callable


@frozen
class System:
    """Randomness, the calendar and the disk. The defaults are the real ones."""

    #: The source of unique names, such as lease ids.
    rng: Random = field(factory=SystemRandom)
    #: Returns the seconds since the Unix epoch.
    time_of_day: Callable[[], float] = time.time
    #: The internal limits. The simulator's are small.
    tuning: Tuning = DEFAULT_TUNING
    #: Creates the storage, given the data directory, the node's id, its reactor, and
    #: ``tuning`` as a keyword argument.
    new_storage: Callable[..., SqliteStorage] = SqliteStorage
    #: Create the links to the peers, and the server. The laboratory's report events.
    new_links: Callable[..., PeerLinks] = PeerLinks
    new_server: Callable[..., RaftServer] = RaftServer
    #: Creates the store. The simulator's reports what it applies.
    new_store: Callable[[Tuning], KeyValueStore] = KeyValueStore
    #: Returns a name for this run of the node; see :mod:`hraftd.peers.hello`.
    new_instance: Callable[[], str] = lambda: token_hex(8)
    #: Whether ``/metrics`` also describes the process and the interpreter.
    measures_process: bool = True
    #: Returns how much memory the node may use, which determines its default quota.
    memory_limit: Callable[[], MemoryLimit] = memory_limit
    #: The newest wire version that the node offers. The simulator's may be older.
    wire_version: int = WIRE_VERSION

    def fast_rng(self) -> Random:
        """Return a generator for jitter, which needs no system call for each number."""
        return Random(self.rng.getrandbits(256))
