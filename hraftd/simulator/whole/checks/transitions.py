"""
Rules that every step of a timeline obeys, whoever asked for it.

They cover all keys, including the locks and leases, whose requests are not in the
history. Each rule yields a description of every violation.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from hraftd.simulator.whole.checks.promises import Promise
from hraftd.simulator.whole.checks.states import LEASES, PAUSED, VERSION_4, Metadata
from hraftd.simulator.whole.checks.timeline import LOCKS, Cause

if TYPE_CHECKING:
    from collections.abc import Iterator

    from hraftd.simulator.whole.checks.promises import Verdict
    from hraftd.simulator.whole.checks.states import State
    from hraftd.simulator.whole.checks.timeline import Step, Timeline

#: Seconds by which a key may outlive its TTL in a settled cluster.
EXPIRY_DELAY = 0.7

#: The most milliseconds of one step of the clock that count against leases.
_LONGEST_STEP = 500

#: Seconds by which a busy node's own time may be ahead of the simulation's.
_CLOCK_SLACK = 0.3


def check_transition(before: State, step: Step, verdict: Verdict) -> None:
    """Check a step that is not a restore."""
    for promise, rule in (
        (Promise.INDEXES, _changes_get_the_index_of_their_entry),
        (Promise.WRITES, _etcd_counts_the_versions_of_a_key),
        (Promise.WRITES, _idempotency_keys_are_forgotten_oldest_first),
        (Promise.EXPIRY, _clock_never_goes_back),
        (Promise.EXPIRY, _only_overdue_keys_expire),
        (Promise.EXPIRY, _keys_end_with_their_lease),
        (Promise.EXPIRY, _only_outages_pause_leases),
        (Promise.EXPIRY, _leases_are_renewed_or_compensated),
        (Promise.LOCKS, _locks_have_a_ttl),
    ):
        for details in rule(before, step):
            verdict.fail(promise, f"at index {step.index}, {details}")


def _changes_get_the_index_of_their_entry(before: State, step: Step) -> Iterator[str]:
    for key, found in step.state.keys.items():
        if found.index != step.index and found != before.keys.get(key):
            yield f"{key} became {found!r:.200}"


def _etcd_counts_the_versions_of_a_key(before: State, step: Step) -> Iterator[str]:
    for key, found in step.state.metadata.items():
        old = before.metadata.get(key)
        if step.state.keys[key].index != step.index:
            expected = old
        elif old is None or found.is_foreign:
            expected = found._replace(create_revision=step.index, version=1)
        else:
            expected = Metadata(old.create_revision, old.version + 1, found.lease)
        if found != expected:
            yield f"{key} has {found} instead of {expected}"


def _idempotency_keys_are_forgotten_oldest_first(
    before: State, step: Step
) -> Iterator[str]:
    now = step.state.idempotency_keys
    is_kept = [now.get(key) == old for key, old in before.idempotency_keys.items()]
    if is_kept != sorted(is_kept):
        yield "an idempotency key was changed, or forgotten before an older one"


def _clock_never_goes_back(before: State, step: Step) -> Iterator[str]:
    if step.state.clock < before.clock:
        yield f"the clock went back from {before.clock} to {step.state.clock}"


def _only_overdue_keys_expire(before: State, step: Step) -> Iterator[str]:
    if step.cause is not Cause.EXPIRY:
        return
    for key in sorted(before.keys.keys() - step.state.keys.keys()):
        deadline = before.deadlines.get(key)
        is_overdue = deadline is not None and deadline <= step.state.clock
        lease = before.lease_of(key)
        has_lost_lease = lease is not None and lease not in step.state.keys
        if not (is_overdue or has_lost_lease):
            yield f"{key} expired at {step.state.clock}, with the deadline {deadline}"


def _keys_end_with_their_lease(before: State, step: Step) -> Iterator[str]:
    state = step.state
    if before.version < VERSION_4:
        return
    for key in state.keys:
        lease = state.lease_of(key)
        if lease is None or lease in state.keys:
            continue
        # Keys from before that version may be left behind until the leader sweeps them.
        if lease in before.keys or before.lease_of(key) != lease:
            yield f"{key} has outlived {lease}"


def _numbers(state: State, key: str) -> list[int]:
    """Return the two numbers in a lease or in ``PAUSED``; 0 for a missing one."""
    words = state.keys[key].value.split() if key in state.keys else []
    return [*map(int, words), 0, 0][:2]


def _only_outages_pause_leases(before: State, step: Step) -> Iterator[str]:
    paused = _numbers(step.state, PAUSED)[0] - _numbers(before, PAUSED)[0]
    outage = max(step.state.clock - before.clock - _LONGEST_STEP, 0)
    if not before.values(LEASES):
        outage = 0
    if paused != outage and before.version >= VERSION_4:
        yield f"leases were paused for {paused} ms, after an outage of {outage} ms"


def _leases_are_renewed_or_compensated(before: State, step: Step) -> Iterator[str]:
    """Check that a lease gets its whole TTL, or is extended by the outages since."""
    state = step.state
    for lease in (*state.values(LEASES), *before.values(LEASES)):
        old = before.deadlines.get(lease)
        new = state.deadlines.get(lease)
        owed = _numbers(state, PAUSED)[0] - _numbers(before, lease)[1]
        compensated = None if old is None else old + max(owed, 0)
        renewed = state.clock + 1000 * _numbers(state, lease)[0]
        if lease not in state.keys:
            if step.cause is Cause.EXPIRY and (compensated or 0) > state.clock:
                yield f"{lease} expired at {state.clock} instead of {compensated}"
        elif new is None or new not in (old, compensated, renewed):
            yield f"{lease} has the deadline {new} at {state.clock}, after {old}"


def _locks_have_a_ttl(_: State, step: Step) -> Iterator[str]:
    for lock in step.state.values(LOCKS):
        if lock not in step.state.deadlines:
            yield f"{lock} would never expire"


def check_clock(timeline: Timeline, verdict: Verdict) -> None:
    """Check that the cluster's clock has not run faster than time."""
    first = timeline.steps[0]
    latest = timeline.latest
    counted = (latest.state.clock - first.state.clock) / 1000
    if (ahead := counted - (latest.time - first.time)) > _CLOCK_SLACK:
        verdict.fail(Promise.EXPIRY, f"the cluster's clock is {ahead:.3f} s ahead")


def overdue_key(timeline: Timeline, since: float, now: float) -> str | None:
    """
    Describe a key that has outlived its TTL, or return ``None``.

    :param since: the time since which the cluster has been settled.
    """
    then = timeline.since(since)[0].state
    latest = timeline.latest.state
    for key, deadline in then.deadlines.items():
        late = now - since - max(deadline - then.clock, 0) / 1000
        if late > EXPIRY_DELAY and latest.deadlines.get(key) == deadline:
            return f"{key} has outlived its TTL by at least {late:.2f} s"
    return None
