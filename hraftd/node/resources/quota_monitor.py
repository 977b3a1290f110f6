"""
Warns as a node's data approaches its quota (:mod:`.quota_limit`).

A quota that the user sets always holds, even if the memory is too small for it. Such a
node warns at its start, and for as long as the data exceeds the default.
"""

from __future__ import annotations

from math import inf
from typing import TYPE_CHECKING

from twisted.internet.defer import CancelledError, Deferred, succeed
from twisted.logger import Logger

from hraftd.common.parsing import format_size
from hraftd.common.periodic import Periodic
from hraftd.common.spelling import NATIVE
from hraftd.node.resources.quota_limit import WARN_AT, QuotaLimit, default_quota

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from twisted.internet.interfaces import IReactorTime

    from hraftd.node.gateway.writes.quota import Quota
    from hraftd.node.kv.store import KeyValueStore
    from hraftd.node.resources.memory import MemoryLimit
    from hraftd.node.status import NodeStatus
    from hraftd.server.raft_server import RaftServer

_log = Logger()

#: The least memory in which a node with full histories can restore a backup.
LEAST_MEMORY_BYTES = 384 << 20

#: Seconds between checks, and between repetitions of a warning in the log.
_POLL_SECONDS = 1.0
_REPEAT_SECONDS = 600.0


class QuotaMonitor(Periodic):
    """Keeps the quota's limit up to date, and warns if the data comes close to it."""

    def __init__(
        self,
        limit: QuotaLimit,
        memory: MemoryLimit,
        server: RaftServer,
        store: KeyValueStore,
        clock: IReactorTime,
        enforcement: Quota,
        ask_members: Callable[[], Awaitable[list[NodeStatus]]],
    ) -> None:
        super().__init__(clock, _POLL_SECONDS, self._poll)
        self._server = server
        self._store = store
        self._limit = limit
        self._enforcement = enforcement
        self._quota = limit.quota
        self._memory = memory
        self._spelling = server.spelling
        self._safe_bytes = default_quota(memory.size)
        self._exceeds_memory = self._safe_bytes < self._quota < inf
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
        limit = self._limit.limit()
        if size < self._quota * WARN_AT:
            return []
        usage = f"the data takes {format_size(size)} of {format_size(self._quota)}"
        remedy = f"delete keys, or restart the nodes with {self._spelling.larger_quota}"
        if self._limit.is_default and self._spelling is NATIVE:
            remedy += " if they have the memory for it, or else with more memory"
        if self._enforcement.is_full:
            return [
                f"the quota is full: {usage}. While this node is the leader, writes "
                f"that add data are refused; {remedy}"
            ]
        if size > limit and (exempt := self._limit.exempt_bytes()):
            return [
                f"{usage}, but {format_size(exempt)} for non-ASCII keys does not count "
                "yet, because earlier releases overlooked it. The node may run out of "
                f"memory, and then be unable to start; {remedy}"
            ]
        if limit < inf and self._store.data_bytes < self._quota * WARN_AT < size:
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
        """Enforce the default quota if another member has a quota in force."""
        me = self._server.server_id
        others = [status for status in await self._ask_members() if status.me.id != me]
        if any(status.quota_bytes is not None for status in others):
            self._limit.enforce()
        self._must_ask = len(others) < len(self._server.configuration.servers) - 1

    def _poll(self) -> None:
        self._limit.end_exemption()
        is_undecided = (
            self._limit.limit() == inf and self._store.data_bytes > self._quota
        )
        if is_undecided and self._must_ask and self._asking.called:
            self._asking = Deferred.fromCoroutine(self._adopt_quota())
            self._asking.addErrback(lambda failure: failure.trap(CancelledError))
        warnings = self.warnings()
        now = self._clock.seconds()
        is_full = self._enforcement.is_full
        if warnings and now >= self._next_warning[is_full]:
            self._next_warning[is_full] = now + _REPEAT_SECONDS
            self._has_warned = True
            for warning in warnings:
                _log.warn("{warning}", warning=warning)
        elif self._has_warned and not warnings:
            self._has_warned = False
            _log.info("the data is well within the quota again")
        self._limit.save_if_enforced()
