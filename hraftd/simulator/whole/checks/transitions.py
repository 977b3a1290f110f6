"""
Rules that every step of a timeline obeys, whoever asked for it.

They cover all keys, including the locks and leases, whose requests are not in the
history. Each rule yields a description of every violation.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from hraftd.simulator.whole.checks.promises import Promise
from hraftd.simulator.whole.checks.states import LEASES, Metadata
from hraftd.simulator.whole.checks.timeline import LOCKS, Cause

if TYPE_CHECKING:
    from collections.abc import Iterator

    from hraftd.simulator.whole.checks.promises import Verdict
    from hraftd.simulator.whole.checks.states import State
    from hraftd.simulator.whole.checks.timeline import Step, Timeline

#: Seconds by which a key may outlive its TTL in a settled cluster.
EXPIRY_DELAY = 0.7


def check_transition(before: State, step: Step, verdict: Verdict) -> None:
    """Check a step that is not a restore."""
    for promise, rule in (
        (Promise.INDEXES, _changes_get_the_index_of_their_entry),
        (Promise.WRITES, _etcd_counts_the_versions_of_a_key),
        (Promise.WRITES, _idempotency_keys_are_forgotten_oldest_first),
        (Promise.EXPIRY, _clock_never_goes_back),
        (Promise.EXPIRY, _only_overdue_keys_expire),
        (Promise.EXPIRY, _keys_end_with_their_lease),
        (Promise.EXPIRY, _leases_get_at_most_their_ttl),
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


def _keys_end_with_their_lease(_: State, step: Step) -> Iterator[str]:
    for key in step.state.keys:
        lease = step.state.lease_of(key)
        if lease is not None and lease not in step.state.keys:
            yield f"{key} has outlived {lease}"


def _leases_get_at_most_their_ttl(_: State, step: Step) -> Iterator[str]:
    state = step.state
    for lease, value in state.values(LEASES).items():
        granted, deadline = int(value.split()[0]), state.deadlines.get(lease)
        if deadline is None or deadline > state.clock + 1000 * granted:
            yield f"{lease} of {granted} s has the deadline {deadline} at {state.clock}"


def _locks_have_a_ttl(_: State, step: Step) -> Iterator[str]:
    for lock in step.state.values(LOCKS):
        if lock not in step.state.deadlines:
            yield f"{lock} would never expire"


def overdue_key(timeline: Timeline, since: float, now: float) -> str | None:
    """Describe a key that should have expired in a cluster settled since a time."""
    then, latest = timeline.since(since)[0].state, timeline.latest.state
    for key, deadline in then.deadlines.items():
        late = now - since - max(deadline - then.clock, 0) / 1000
        if late > EXPIRY_DELAY and latest.deadlines.get(key) == deadline:
            return f"{key} has outlived its TTL by at least {late:.2f} s"
    return None
