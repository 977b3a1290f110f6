"""
The calls that wait for a member's next batch, and admission control for remote ones.

A batch cannot be dropped or overtaken, so it is limited to what runs in a short time.
Calls normally go oldest first. But if remote callers give up behind a backlog, the
oldest of the others are about to give up too. So for each caller that has left, the
newest remote call goes first (adaptive LIFO; see :mod:`hraftd.common.overload`). The
program's own calls always keep their order, and may then take half of each batch.
"""

from __future__ import annotations

from collections import deque
from itertools import islice
from math import inf
from operator import attrgetter
from typing import TYPE_CHECKING, Any

from attrs import define, field

from hraftd.common.overload.concurrency_limit import TARGET_SECONDS

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from hraftd.common.overload.load_shedder import LoadShedder
    from hraftd.node.gateway.writes.user_check import Writer
    from hraftd.replicated.classes import Invocation

#: A batch may run this many times as long as it takes to commit. The member idles while
#: it waits for slow disks or distant members, so that must be a small share.
_RUN_TO_COMMIT_RATIO = 16

#: While callers give up, a batch runs for at most this share of the time that they have
#: waited. A call may have to wait for a batch of every other member too.
_PATIENCE_SHARE = 1 / 8

#: That holds for this many seconds after the last of them.
_OVERLOAD_SECONDS = 5.0

#: The oldest calls keep this share of a batch, so that they cannot starve.
_OLDEST_SHARE = 1 / 8


@define(eq=False)
class Call:
    """A call that has no outcome yet; see :meth:`.calls.CallSender.add`."""

    invocation: Invocation
    _on_outcome: Callable[[Any, BaseException | None], object]
    is_cancelled: Callable[[], bool]
    queued_at: float
    deadline: float
    tag: bytes
    #: What every member must support before the call is sent.
    needs: frozenset[str]
    #: An index up to which this call has not run; ``None`` if nobody can repeat it.
    since: int | None
    #: The user who has made a remote call, if any.
    user: Writer | None = None
    is_finished: bool = False

    def finish(self, result: object, error: BaseException | None) -> None:
        if not self.is_finished:
            self.is_finished = True
            self._on_outcome(result, error)


@define(eq=False)
class CallQueue:
    """One member's unsent calls."""

    _max_calls: int
    #: Returns how many seconds a command has lately taken to run.
    _command_seconds: Callable[[], float]
    _load_shedder: LoadShedder
    #: Oldest first, except while a batch is being chosen.
    _calls: deque[Call] = field(factory=deque, init=False)
    #: The seconds that the latest batches have taken to be committed.
    _latencies: deque[float] = field(factory=lambda: deque(maxlen=8), init=False)
    #: How many of the newest remote calls are due to go first.
    _newest_due: int = field(default=0, init=False)
    #: How many of the oldest calls are due. A batch may be too small to have any.
    _oldest_due: float = field(default=0.0, init=False)
    #: When a caller has last given up behind a backlog, and how long it had waited.
    #: The latter is 0 once the overload is over.
    _abandoned_at: float = field(default=-inf, init=False)
    _abandoned_after: float = field(default=0.0, init=False)

    def __len__(self) -> int:
        return len(self._calls)

    def add(self, call: Call) -> None:
        self._calls.append(call)

    def pop(self) -> Call:
        """Remove and return the next call."""
        return self._calls.popleft()

    def put_back(self, calls: list[Call]) -> None:
        """Return calls that were not sent after all, and restore the order of age."""
        self._calls.extendleft(reversed(calls))
        if self._abandoned_after:
            self._calls = deque(sorted(self._calls, key=attrgetter("queued_at")))

    def record_commit(self, seconds: float) -> None:
        """Record how long a batch has taken to be committed, before it has run."""
        self._latencies.append(seconds)

    def pop_expired(self, now: float) -> Iterator[Call]:
        """Remove and yield the calls whose deadlines have passed."""
        while self._calls and self._calls[0].deadline <= now:
            if self._calls[0].tag and self._has_backlog:
                self._record_abandoned(self._calls[0], now)
            yield self.pop()

    def begin_batch(self, now: float) -> int:
        """
        Arrange the calls for the next batch, and return how many it may take.

        Finish with :meth:`put_back`, even if there is nothing to return.
        """
        if self._has_backlog:
            self._drop_abandoned(now)
        seconds = _RUN_TO_COMMIT_RATIO * min(self._latencies, default=0.0)
        if now < self._abandoned_at + _OVERLOAD_SECONDS:
            seconds = min(seconds, _PATIENCE_SHARE * self._abandoned_after)
        else:
            self._abandoned_after = 0.0
            self._newest_due = 0
        seconds = max(seconds, TARGET_SECONDS)
        per_call = max(self._command_seconds(), seconds / self._max_calls)
        size = max(round(seconds / per_call), 1)
        if self._newest_due:
            oldest, self._oldest_due = divmod(
                self._oldest_due + _OLDEST_SHARE * size, 1
            )
            self._put_newest_first(size - int(oldest))
        return size

    @property
    def _has_backlog(self) -> bool:
        """Whether there is much to run. If not, a wait is due to an outage."""
        return len(self._calls) * self._command_seconds() > TARGET_SECONDS

    def _drop_abandoned(self, now: float) -> None:
        calls = self._calls
        self._calls = deque()
        for call in calls:
            if call.tag and call.is_cancelled():
                self._record_abandoned(call, now)
            else:
                self._calls.append(call)

    def _record_abandoned(self, call: Call, now: float) -> None:
        waited = now - call.queued_at
        if self._load_shedder.record_abandoned(waited):
            self._abandoned_at = now
            self._abandoned_after = waited
            self._newest_due = min(self._newest_due + 1, self._max_calls)

    def _put_newest_first(self, most: int) -> None:
        """Move up to ``most`` own calls and new remote calls to the front."""
        own = [*islice((it for it in self._calls if not it.tag), (most + 1) // 2)]
        remote = (it for it in reversed(self._calls) if it.tag)
        newest = [*islice(remote, min(most - len(own), self._newest_due))]
        self._newest_due -= len(newest)
        first = dict.fromkeys([*own, *newest])
        self._calls = deque([*first, *(it for it in self._calls if it not in first)])
