"""
Checks the quota, with the sizes that "When the quota is full" in Operations gives.

The sizes are computed from the keys, without the product's own accounting.
"""

from __future__ import annotations

from math import inf
from typing import TYPE_CHECKING

from attrs import frozen

from hraftd.node.kv.commands import Expire, Set, SetKeepingTTL, Transaction
from hraftd.simulator.whole.checks.promises import Promise

if TYPE_CHECKING:
    from hraftd.simulator.whole.checks.history import History, Request, Start
    from hraftd.simulator.whole.checks.promises import Verdict
    from hraftd.simulator.whole.checks.states import State
    from hraftd.simulator.whole.checks.timeline import Timeline

#: The quota of the schedules that fill it, in bytes. The users' keys need half of it.
SMALL_QUOTA = 400_000

QUOTA_EXCEEDED = "quota_exceeded"

_KEY_BYTES = 158
_NON_ASCII_BYTES = 24
_MARGIN = 0.05

#: The smaller of two unequal quotas, as a share of the larger.
_SMALLER = 0.85

#: The share of the quota by which these sizes may be too low. The manual gives the size
#: of a TTL only roughly, and the history has no requests for locks and leases.
_TOLERANCE = 0.01


def _key_size(key: str, value: str = "") -> int:
    size = _KEY_BYTES + len(value.encode(errors="surrogateescape"))
    if key.isascii():
        return size + len(key)
    widest = ord(max(key))
    width = 1 if widest <= 0xFF else 2 if widest <= 0xFFFF else 4
    as_utf8 = b"" if key.startswith("etcd/") else key.encode(errors="surrogateescape")
    return size + _NON_ASCII_BYTES + width * len(key) + len(as_utf8)


def _data_size(state: State) -> int:
    values = sum(_key_size(key, found.value) for key, found in state.keys.items())
    return values + sum(map(_key_size, state.deadlines))


def _most_growth(command: object) -> int:
    """Return how much a command adds if none of its keys exists."""
    match command:
        case Set(pairs, ttl):
            deadlines = 0 if ttl is None else sum(_key_size(key) for key, _ in pairs)
            return deadlines + sum(_key_size(*pair) for pair in pairs)
        case SetKeepingTTL(key, value):
            return _key_size(key, value)
        case Expire(key):
            return _key_size(key)
        case Transaction(_, then, otherwise):
            return max(sum(map(_most_growth, branch)) for branch in (then, otherwise))
    return 0


@frozen
class QuotaChecks:
    #: In bytes; infinite if the schedule cannot reach the quota.
    _quota: float
    #: Whether every other node has a smaller quota.
    is_unequal: bool
    _history: History
    _verdict: Verdict

    @property
    def can_fill(self) -> bool:
        return self._quota < inf

    def quota_of(self, node_number: int) -> float:
        """Return the quota of a node, in bytes."""
        return self._quota * (_SMALLER if self.is_unequal and node_number % 2 else 1)

    def check_size(self) -> None:
        """Check that the latest data is within the quota and its margin."""
        step = self._history.timeline.latest
        if (size := _data_size(step.state)) > self._quota * (1 + _MARGIN):
            details = f"entry {step.index} leaves {size} bytes, of {self._quota}"
            self._verdict.fail(Promise.QUOTA, details)

    def check_refusal(self, request: Request) -> None:
        """Check that a write adds data, for which there may have been no room."""
        used = self._most_used(request.start.timeline, request.invoked)
        has_room = used < self.quota_of(1) * (1 - _TOLERANCE)
        if has_room or not _most_growth(request.command):
            details = f"{request!s:.200} was refused for the quota, at {used} bytes"
            self._verdict.fail(Promise.QUOTA, details)

    def check_slot_refusal(self, start: Start) -> None:
        """Check that the semaphores' half of the margin may have been used up."""
        used = self._most_used(start.timeline, start.time)
        if used < self.quota_of(1) * (1 + _MARGIN / 2 - _TOLERANCE):
            details = f"a slot was refused for the quota, at {used} bytes"
            self._verdict.fail(Promise.QUOTA, details)

    def _most_used(self, first: Timeline, began: float) -> int:
        """Return the most bytes that the leader can have counted since a call began."""
        # After a recovery, the refusal may have come from the new cluster.
        timelines = first, self._history.timeline
        steps = [step for timeline in timelines for step in timeline.since(began)]
        stored = max(_data_size(step.state) for step in steps)
        # The leader has to keep room for concurrent writes, whose outcome is open.
        return stored + sum(
            _most_growth(each.command)
            for each in self._history.requests
            if each.returned is None or each.returned >= began
        )
