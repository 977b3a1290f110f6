"""
Checks that the writes in the history explain a timeline, and nothing more.

Each write is evaluated on a model of the state before its entry. An acknowledged write
must have had exactly that effect and result, at the index in its response. Every other
change must be an expiry, a restore, or the effect of a write whose outcome is unknown.
"""

from __future__ import annotations

from collections import defaultdict
from itertools import pairwise
from typing import TYPE_CHECKING, cast

from attrs import define, field, frozen

from hraftd.interfaces import Applied
from hraftd.node.gateway.reads import ReadLevel
from hraftd.raft.invariants import InvariantViolated
from hraftd.simulator.whole.checks.idempotency import Evictions
from hraftd.simulator.whole.checks.promises import Promise
from hraftd.simulator.whole.checks.states import State
from hraftd.simulator.whole.checks.timeline import TRACKED, Cause
from hraftd.testing.testbed.checks.histories import check_independent
from hraftd.testing.testbed.checks.linearizability import Listed
from hraftd.testing.testbed.checks.model import Model

if TYPE_CHECKING:
    from collections.abc import Iterable

    from hraftd.node.kv.commands import Write
    from hraftd.node.kv.records import Versioned
    from hraftd.simulator.whole.checks.history import Request
    from hraftd.simulator.whole.checks.promises import Verdict
    from hraftd.simulator.whole.checks.timeline import Step, Timeline

#: The keys that have changed, each with its new version and its expiry time.
type _Changes = "dict[str, tuple[Versioned | None, int | None]]"

#: The cluster's clock is rounded to milliseconds.
_ROUNDING = 0.002


def _changes(before: State, after: State) -> _Changes:
    """Return how the tracked keys differ between two states."""

    def entry(state: State, key: str) -> tuple[Versioned | None, int | None]:
        return state.keys.get(key), state.deadlines.get(key)

    return {
        key: entry(after, key)
        for key in sorted(before.keys.keys() | after.keys.keys())
        if key.startswith(TRACKED) and entry(after, key) != entry(before, key)
    }


@frozen
class _Effect:
    """What a write does if it is applied at a certain step."""

    result: object
    changes: _Changes
    #: The keys that get a new TTL, and its length in seconds.
    ttls: dict[str, float]

    @classmethod
    def of(cls, write: Request, before: State, step: Step) -> _Effect:
        assert not isinstance(write.request, ReadLevel)
        model = Model.of(before.keys)
        model.clock = step.state.clock
        model.deadlines = dict(before.deadlines)
        result = model.apply(step.index, write.request)
        after = State(model.state(), model.clock, model.deadlines)
        ttls = {
            key: (deadline - model.clock) / 1000
            for key, deadline in model.deadlines.items()
            if deadline != before.deadlines.get(key)
        }
        return cls(result, _changes(before, after), ttls)

    def is_among(self, changes: _Changes) -> bool:
        return self.changes.items() <= changes.items()


def check_writes(
    timeline: Timeline, requests: Iterable[Request], verdict: Verdict
) -> None:
    """Check one timeline against the requests that were made on all of them."""
    writes = [each for each in requests if not isinstance(each.request, ReadLevel)]
    _Replay(timeline, writes, verdict, Evictions.of(timeline)).run()


@define
class _Replay:
    _timeline: Timeline
    _writes: list[Request]
    _verdict: Verdict
    _evictions: Evictions
    #: When writes were last undone. One that began earlier may be carried out again.
    _undone_at: float = 0.0
    #: The writes that have set a key since then.
    _applied: set[Request] = field(factory=set)
    #: For each key with a TTL, the earliest time at which it may expire.
    _lives_until: dict[str, float] = field(factory=dict)

    def run(self) -> None:
        own = [each for each in self._writes if each.start.timeline is self._timeline]
        by_index: defaultdict[int, list[Request]] = defaultdict(list)
        for write in own:
            if isinstance(write.outcome, Applied):
                by_index[write.outcome.index].append(write)
            elif isinstance(write.outcome, Listed):
                self._check_had_no_effect(write, write.outcome.index)
            elif write.acknowledged is not None:
                self._check_without_index(write, write.acknowledged.result)
        self._undone_at = self._timeline.steps[0].time
        for before, step in self._timeline.transitions():
            if step.cause is Cause.RESTORE:
                self._undone_at = step.time
                self._applied = set()
                self._lives_until = {}
            elif step.cause is Cause.EXPIRY:
                self._check_expiry(before, step)
            else:
                self._check_step(before, step, by_index.pop(step.index, []))
        for write, *_ in by_index.values():
            details = f"{write}: the cluster applied no write at that index"
            self._verdict.fail(Promise.WRITES, details)

    def _check_step(self, before: State, step: Step, writes: list[Request]) -> None:
        unexplained = _changes(before, step.state)
        try:
            check_independent(
                step.index, [cast("Write", one.request) for one in writes]
            )
        except InvariantViolated as error:
            self._verdict.fail(Promise.WRITES, str(error))
        for write in writes:
            assert isinstance(write.outcome, Applied)
            effect = _Effect.of(write, before, step)
            if effect.result != write.outcome.result:
                details = f"{write}: the result should be {effect.result!r:.200}"
                self._verdict.fail(Promise.WRITES, details)
            elif not effect.is_among(unexplained):
                details = f"{write}: that entry changed {unexplained!r:.300}"
                self._verdict.fail(Promise.WRITES, details)
            else:
                self._account_for(write, effect, step, unexplained)
        # Several writes with unknown outcomes may fit the same change.
        unreported = dict(unexplained)
        for write in self._writes:
            if not unexplained:
                return
            if write.invoked <= step.time and self._may_apply(write, step):
                effect = _Effect.of(write, before, step)
                if effect.is_among(unreported):
                    self._account_for(write, effect, step, unexplained)
        if unexplained:
            self._blame(before, step, unexplained)

    def _may_apply(self, write: Request, step: Step) -> bool:
        """Return whether a write may take effect at a step that it did not report."""
        # Once its idempotency key is forgotten, an attempt of unknown age is new.
        last_attempt = max(step.time, write.returned or 0.0)
        is_forgotten = self._evictions.any_between(write.invoked, last_attempt)
        if is_forgotten and not write.has_since:
            return True
        if write in self._applied:
            return False
        if write.invoked <= self._undone_at or self._is_undone_in_time(write, step):
            return True
        if write.acknowledged is not None:
            return write.returned is not None and step.time <= write.returned
        return write.outcome is None

    def _is_undone_in_time(self, write: Request, step: Step) -> bool:
        """Return whether a restore undid a step before a write's response arrived."""
        return write.returned is not None and any(
            later.cause is Cause.RESTORE and later.time <= write.returned
            for later in self._timeline.steps
            if later.index > step.index
        )

    def _account_for(
        self, write: Request, effect: _Effect, step: Step, unexplained: _Changes
    ) -> None:
        for key, (found, _) in effect.changes.items():
            unexplained.pop(key, None)
            # Values are unique, but deletes and new TTLs may look alike.
            if found is not None and found.index == step.index:
                self._applied.add(write)
        is_sure = isinstance(write.outcome, Applied)
        for key, ttl in effect.ttls.items():
            self._lives_until[key] = write.invoked + ttl if is_sure else 0.0

    def _blame(self, before: State, step: Step, unexplained: _Changes) -> None:
        """Report a change that no write should have made, and the likely culprit."""
        change = f"entry {step.index} changed {unexplained!r:.300}"
        for write in reversed(self._writes):
            effect = _Effect.of(write, before, step)
            is_match = effect.changes and effect.is_among(unexplained)
            if is_match and write.invoked <= step.time:
                promise = Promise.FAILED_WRITES if write.has_failed else Promise.WRITES
                self._verdict.fail(promise, f"{write}, but {change}")
        self._verdict.fail(Promise.WRITES, f"{change}, which nobody asked for")

    def _check_without_index(self, write: Request, result: object) -> None:
        """Check that some entry explains a response that does not name one."""
        assert write.returned is not None
        steps = self._timeline.since(write.invoked)
        for before, step in pairwise(steps):
            effect = _Effect.of(write, before.state, step)
            fits = effect.is_among(_changes(before.state, step.state))
            if fits and effect.result == result and step.time <= write.returned:
                return
        details = f"{write} returned {result}, but no entry had that effect"
        self._verdict.fail(Promise.WRITES, details)

    def _check_had_no_effect(self, write: Request, index: int) -> None:
        step = self._timeline.at(index)
        if _Effect.of(write, step.state, step).changes:
            self._verdict.fail(Promise.WRITES, f"{write} should have changed something")

    def _check_expiry(self, before: State, step: Step) -> None:
        for key in _changes(before, step.state):
            if key in step.state.keys:
                self._verdict.fail(Promise.WRITES, f"an expiry has changed {key}")
            elif key not in before.deadlines and before.lease_of(key) is None:
                self._verdict.fail(Promise.EXPIRY, f"{key} expired, but had no TTL")
            early = self._lives_until.get(key, 0.0) - step.time
            if early > _ROUNDING:
                details = f"{key} expired {early:.3f} s early, at entry {step.index}"
                self._verdict.fail(Promise.EXPIRY, details)
