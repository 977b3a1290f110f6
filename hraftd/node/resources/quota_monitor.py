"""
Chooses a node's quota, and warns as the data approaches it.

:mod:`hraftd.gateway.writes.quota` enforces the quota. A default quota must not stop a
cluster that grew beyond it with a release that had none. So a node enforces its default
only once it has caught up and found the data within it, or if it has joined a cluster
in which another member enforces one. An empty file in the data directory records that
moment for later starts.

Releases before 1.0.0 counted one byte for each character of a key, which is too little
unless the key is ASCII. In the same way, an upgraded node keeps counting like that, and
warns, until it has found the data's real size well within the quota.

A quota that the user sets always holds, even if the memory is too small for it. Such a
node warns at its start, and for as long as the data exceeds the default.
"""

from __future__ import annotations

from contextlib import suppress
from math import inf
from typing import TYPE_CHECKING

from twisted.internet.defer import CancelledError, Deferred, succeed
from twisted.logger import Logger

from hraftd.common.markers import MarkerFile
from hraftd.common.parsing import format_size
from hraftd.common.periodic import Periodic
from hraftd.common.spelling import NATIVE

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from twisted.internet.interfaces import IReactorTime

    from hraftd.gateway.status import NodeStatus
    from hraftd.kv.store import KeyValueStore
    from hraftd.node.resources.memory import MemoryLimit
    from hraftd.node.settings import Settings
    from hraftd.server.raft_server import RaftServer

_log = Logger()

#: The least memory in which a node with full histories can restore a backup.
LEAST_MEMORY_BYTES = 384 << 20

#: The memory that the default quota sets aside. Raising it would lower the quota of
#: running clusters, and the spare copies below cover the rest of a node's needs.
_BASE_BYTES = 200 << 20
#: While it restores a backup, a node holds its old data and the new data. The rest is
#: for the budgets that grow with the quota, and for a snapshot's view of changed keys.
_COPIES = 4
#: While it installs a snapshot, a node holds its old data and the new data.
_SNAPSHOT_COPIES = 2
_LEAST_DEFAULT_BYTES = 16 << 20

#: The fraction of the quota at which a node starts to warn.
_WARN_AT = 0.8

#: Seconds between checks, and between repetitions of a warning in the log.
_POLL_SECONDS = 1.0
_REPEAT_SECONDS = 600.0


def default_quota(memory_bytes: int) -> int:
    """Return the quota at which a node with this much memory can restore a backup."""
    return max((memory_bytes - _BASE_BYTES) // _COPIES, _LEAST_DEFAULT_BYTES)


def largest_quota(memory_bytes: int) -> int:
    """Return the quota at which a node can still receive a snapshot beside its data."""
    return default_quota(memory_bytes) * _COPIES // _SNAPSHOT_COPIES


class QuotaMonitor(Periodic):
    """Says which quota is in force, and logs a warning if the data comes close."""

    def __init__(
        self,
        settings: Settings,
        memory: MemoryLimit,
        server: RaftServer,
        store: KeyValueStore,
        clock: IReactorTime,
        is_full: Callable[[], bool],
        ask_members: Callable[[], Awaitable[list[NodeStatus]]],
    ) -> None:
        super().__init__(clock, _POLL_SECONDS, self._poll)
        self._server = server
        self._store = store
        self._is_full = is_full
        self._quota = settings.quota or default_quota(memory.size)
        self._memory = memory
        self._is_default = settings.quota is None
        self._spelling = settings.spelling
        self._safe_bytes = default_quota(memory.size)
        self._exceeds_memory = self._safe_bytes < self._quota < inf
        self._marker = MarkerFile(settings.data_dir, "quota")
        self._is_enforced = settings.quota is not None
        with suppress(OSError):
            self._is_enforced = self._is_enforced or self._marker.is_present()
        self._needs_marker = not self._is_enforced
        self._sizes_marker = MarkerFile(settings.data_dir, "key-sizes")
        self._has_sizes_marker = self._sizes_marker.read() is not None
        self._counts_in_full = self._has_sizes_marker or server.cluster_id is None
        #: Whether the node is new, and has yet to learn if its cluster has a quota.
        self._must_ask = server.cluster_id is None
        self._ask_members = ask_members
        self._asking: Deferred[None] = succeed(None)
        #: When a warning is logged next, by whether the quota is full.
        self._next_warning = {False: -inf, True: -inf}
        self._has_warned = False

    def startService(self) -> None:
        super().startService()
        _log.info(
            "the memory limit is {limit}, from {source}; the quota is {quota}",
            limit=format_size(self._memory.size),
            source=self._memory.source,
            quota="off" if self._quota == inf else format_size(self._quota),
        )
        if self._memory.size < LEAST_MEMORY_BYTES:
            _log.warn(
                "this node may run out of memory once its histories are full, even "
                "with little data; give it at least {least} MiB, plus three times the "
                "data",
                least=LEAST_MEMORY_BYTES >> 20,
            )
        if self._exceeds_memory:
            _log.warn(
                "this node's memory is enough for {size} of data, which is less than "
                "the quota, so it may run out of memory before writes are refused; "
                "give it more memory, or set {option} to {bytes}",
                option=self._spelling.option("quota"),
                size=format_size(self._safe_bytes),
                bytes=self._safe_bytes,
            )

    def stopService(self) -> None:
        super().stopService()
        self._asking.cancel()

    def limit(self) -> float:
        """Return the quota in bytes, or infinity if none is enforced."""
        if not self._is_enforced and self._server.health.has_caught_up:
            self._is_enforced = self._store.data_bytes <= self._quota
        return self._quota if self._is_enforced else inf

    def exempt_bytes(self) -> int:
        """Return how much of the data does not count, as before the upgrade."""
        return 0 if self._counts_in_full else self._store.extra_bytes

    def warnings(self) -> list[str]:
        """Return the warnings for the log and the status."""
        found = self._quota_warnings()
        size = self._store.total_bytes
        if self._exceeds_memory and size > self._safe_bytes:
            found.append(
                f"the data takes {format_size(size)}, but this node's memory is enough "
                f"for {format_size(self._safe_bytes)}. The node may run out of memory, "
                "and then be unable to start; delete keys, or give it more memory"
            )
        return found

    def _quota_warnings(self) -> list[str]:
        size = self._store.total_bytes
        limit = self.limit()
        if size < self._quota * _WARN_AT:
            return []
        usage = f"the data takes {format_size(size)} of {format_size(self._quota)}"
        remedy = f"delete keys, or restart the nodes with {self._spelling.larger_quota}"
        if self._is_default and self._spelling is NATIVE:
            remedy += " if they have the memory for it, or else with more memory"
        if self._is_full():
            return [
                f"the quota is full: {usage}. While this node is the leader, writes "
                f"that add data are refused; {remedy}"
            ]
        if size > limit and (exempt := self.exempt_bytes()):
            return [
                f"{usage}, but {format_size(exempt)} for non-ASCII keys does not count "
                "yet, because earlier releases overlooked it. The node may run out of "
                f"memory, and then be unable to start; {remedy}"
            ]
        if limit < inf and self._store.data_bytes < self._quota * _WARN_AT < size:
            return [
                f"the quota is {size / limit:.0%} full: {usage}, including the "
                "replicated object. Its calls are never refused, so the members may "
                "run out of memory; shrink the object, or restart them with more "
                "memory, and raise any quota= to match"
            ]
        if limit < inf:
            return [
                f"the quota is {size / limit:.0%} full: {usage}. Before writes are "
                f"refused, {remedy}"
            ]
        if not self._server.health.has_caught_up:
            return []
        return [
            "the default quota is not enforced, because it was exceeded before this "
            f"node had one: {usage}. The node may run out of memory, and then be "
            "unable to start; delete keys, give it more memory, or set "
            f"{self._spelling.option('quota')}"
        ]

    async def _adopt_quota(self) -> None:
        """Enforce the default quota if another member enforces one."""
        me = self._server.server_id
        others = [status for status in await self._ask_members() if status.me.id != me]
        self._is_enforced |= any(status.quota_bytes is not None for status in others)
        self._must_ask = len(others) < len(self._server.configuration.servers) - 1

    def _poll(self) -> None:
        self._end_exemption()
        is_undecided = self.limit() == inf and self._store.data_bytes > self._quota
        if is_undecided and self._must_ask and self._asking.called:
            self._asking = Deferred.fromCoroutine(self._adopt_quota())
            self._asking.addErrback(lambda failure: failure.trap(CancelledError))
        warnings = self.warnings()
        now = self._clock.seconds()
        is_full = self._is_full()
        if warnings and now >= self._next_warning[is_full]:
            self._next_warning[is_full] = now + _REPEAT_SECONDS
            self._has_warned = True
            for warning in warnings:
                _log.warn("{warning}", warning=warning)
        elif self._has_warned and not warnings:
            self._has_warned = False
            _log.info("the data is well within the quota again")
        if self._needs_marker and self._is_enforced:
            # On a full disk, a later attempt may succeed.
            with suppress(OSError):
                self._marker.write()
                self._needs_marker = False

    def _end_exemption(self) -> None:
        """Count keys in full from now on, unless writes would soon be refused."""
        if self._server.health.has_caught_up:
            fits = self._store.data_bytes < self._quota * _WARN_AT
            self._counts_in_full |= fits or not self._store.extra_bytes
        if self._counts_in_full and not self._has_sizes_marker:
            with suppress(OSError):
                self._sizes_marker.write()
                self._has_sizes_marker = True
