"""
Checks that a history of calls to etcd's API is linearizable.

No search is needed, since the revision in each response gives its place in the order.
The checker replays the writes in that order on the simulator's model, which shares no
code with the store, and compares each response and each watch event with the model's.
It also checks that the order respects real time, and that no lease expires early.

A header names the last change to a key, so every revision but the first has events. A
call that changes only a lease shares the revision of the write before it. A renewal has
the revision of its node, which may lag, so it only has to fit some moment of the call.

A revision that has events but no acknowledged write must be explained by a call whose
outcome is unknown, or by the end of leases. Clients make that unambiguous:

* Every value is unique, and a transaction that writes also puts a value.
* A delete outside a transaction names one key.
* A lease is used only after its *anchor* was attached, a key that no client deletes. So
  the deletion of the anchor shows at which revision the lease ended.
"""

from bisect import bisect_right
from collections import defaultdict
from math import inf
from typing import TYPE_CHECKING

from attrs import evolve, frozen

from hraftd.simulator.whole.users.conformance.etcd_model import (
    NOT_FOUND,
    EtcdModel,
    Refused,
    sparse,
)

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from tests.tools.etcd_json import Message

#: The prefix of anchors.
ANCHORS = "anchor/"

#: Stands for the error "requested lease not found", which has no revision.
NO_LEASE = {"error": "lease not found"}

#: The revision of a cluster that has never had a key.
_FIRST = 1

#: Seconds by which a lease may seem to expire early, since its clock is rounded.
_ROUNDING = 0.01


class ViolationError(AssertionError):
    """No single copy of the keys could have produced the history."""


@frozen(eq=False)
class Call:
    """A request and its outcome. All times are in seconds on one clock."""

    method: str
    request: Message
    invoked: float
    responded: float = inf
    #: The response without its headers, or ``None`` if the outcome is unknown.
    response: Message | None = None
    revision: int | None = None


@frozen
class Summary:
    """What the checker has inferred from the watch."""

    #: Calls with an unknown outcome that took effect.
    settled: int
    #: Leases that ended although no client can have revoked them.
    expired: int


class _State(EtcdModel):
    """
    The keys and leases at a revision.

    Keys and values are strings here, as in the history, rather than bytes. The model
    allows that as long as no request has an unbounded range or compares values.
    """

    def at(self, revision: int) -> _State:
        """Return a copy that makes its changes at the given revision."""
        copy = _State()
        copy.revision = revision
        copy.keys, copy.leases = dict(self.keys), dict(self.leases)
        return copy

    def events_since(self, before: _State) -> list[Message]:
        """Return the events that lead from an earlier state to this one, by key."""
        return [
            {"kv": self.keys[key]}
            if key in self.keys
            else {"type": "DELETE", "kv": {"key": key, "mod_revision": self.revision}}
            for key in sorted({*before.keys, *self.keys})
            if before.keys.get(key) != self.keys.get(key)
        ]

    def run(self, call: Call) -> Message:
        """Carry out a call, and return its response."""
        service, name = call.method.replace("deleterange", "delete_range").split("/")
        try:
            if service == "kv":
                return self.evaluate(name, call.request)
            return self._run_lease_request(name, call.request)
        except Refused as refusal:
            if refusal.args[0] != NOT_FOUND:
                raise
            return NO_LEASE

    def _run_lease_request(self, name: str, request: Message) -> Message:
        lease = request["ID"]
        granted = self.leases.get(lease)
        match name:
            case "grant":
                self.leases[lease] = request["TTL"]
                return request
            case "keepalive":
                return sparse(ID=lease, TTL=granted)
            case "timetolive":
                # The history omits the remaining time.
                return sparse(ID=lease, grantedTTL=granted, keys=self.attached(lease))
            case "revoke":
                return self.revoke(lease)
        raise ValueError(f"unknown lease request {name!r}")


def check(calls: Sequence[Call], events: Mapping[int, list[Message]]) -> Summary:
    """
    Check a history that begins without keys.

    :param calls: all calls, except those that a node declined without any effect.
    :param events: by revision, all events up to the last revision in a response.
    :raises ViolationError: if the history is not linearizable.
    """
    replay = _Replay(calls)
    for revision in sorted({*replay.answered, *events}):
        seen = sorted(events.get(revision, ()), key=lambda event: event["kv"]["key"])
        replay.step(revision, seen)
    replay.check_real_time()
    replay.check_unordered()
    return Summary(len(replay.settled), replay.check_expiries())


class _Replay:
    """Builds the model's state at each revision, and checks the calls against it."""

    def __init__(self, calls: Sequence[Call]) -> None:
        self._calls = sorted(calls, key=lambda call: call.invoked)
        self._unknown = [call for call in self._calls if call.response is None]
        self._states = [_State()]
        #: The calls that have changed the state, and so come first at their revision.
        self._writes: set[Call] = set()
        #: The revision at which each lease ended without an acknowledged revocation.
        self._ends: dict[int, int] = {}
        self.settled: list[Call] = []
        self.answered: dict[int, list[Call]] = defaultdict(list)
        for call in self._calls:
            if call.revision is not None:
                self.answered[call.revision].append(call)

    def step(self, revision: int, events: list[Message]) -> None:
        """Advance to a revision, and check the responses that name it."""
        before, calls = self._states[-1], self.answered.get(revision, [])
        state = self._acknowledged_write(before, revision, calls)
        if state is None and events:
            state = self._unacknowledged_write(before, revision, events)
        state = state or before.at(revision)
        if (expected := state.events_since(before)) != events:
            raise ViolationError(f"wrong events {events}; expected {expected}")
        if not events and revision != _FIRST:
            raise ViolationError(f"no key has changed at the revision of {calls[0]}")
        for call in calls:
            if call.method == "lease/grant":
                state.run(call)
        for call in filter(_is_ordered, calls):
            if call not in self._writes:
                after = state.at(revision)
                response = after.run(call)
                if call.method == "lease/revoke" and call.request["ID"] in self._ends:
                    # Its node has repeated it, and cannot tell what ended the lease.
                    response = {}
                if response != call.response or after.keys != state.keys:
                    raise ViolationError(
                        f"wrong response in {call}; expected {response}"
                    )
        self._states.append(state)

    def _acknowledged_write(
        self, before: _State, revision: int, calls: Sequence[Call]
    ) -> _State | None:
        for call in calls:
            state = before.at(revision)
            if state.run(call) == call.response and state.keys != before.keys:
                self._writes.add(call)
                return state
        return None

    def _unacknowledged_write(
        self, before: _State, revision: int, events: list[Message]
    ) -> _State:
        for call in self._unknown:
            state = before.at(revision)
            if call.method.startswith("kv/"):
                state.run(call)
            if state.events_since(before) == events:
                self._unknown.remove(call)
                self.settled.append(evolve(call, revision=revision))
                self._writes.add(self.settled[-1])
                return state
        state = before.at(revision)
        for event in events:
            key = event["kv"]["key"]
            if key.startswith(ANCHORS) and key in state.keys:
                lease = state.keys[key]["lease"]
                state.revoke(lease)
                self._ends[lease] = revision
        return state

    def _placed(self) -> list[Call]:
        return list(filter(_is_ordered, (*self._calls, *self.settled)))

    def check_real_time(self) -> None:
        """Check that no call is ordered before a call that ended before it began."""

        def place(call: Call) -> tuple[int | None, bool]:
            return call.revision, call not in self._writes

        began_last = None
        for call in sorted(
            self._placed(), key=lambda call: (place(call), call.invoked)
        ):
            if began_last is not None and call.responded < began_last.invoked:
                raise ViolationError(
                    f"stale: {began_last} began after {call} had ended"
                )
            if began_last is None or call.invoked > began_last.invoked:
                began_last = call

    def check_unordered(self) -> None:
        """Check that each refusal or renewal was right at some time during the call."""
        placed = self._placed()
        revisions = [state.revision for state in self._states]
        for call in self._calls:
            if call.response is None or _is_ordered(call):
                continue
            earlier = (
                each.revision for each in placed if each.responded < call.invoked
            )
            later = (each.revision for each in placed if each.invoked > call.responded)
            first = max(bisect_right(revisions, max(earlier, default=0)) - 1, 0)
            end = bisect_right(revisions, min(later, default=inf))
            if not any(_explains(state, call) for state in self._states[first:end]):
                was = "was gone" if "TTL" in call.response else "existed"
                raise ViolationError(f"the lease {was} throughout {call}")

    def check_expiries(self) -> int:
        """Check that no lease has expired early, and return how many have expired."""
        placed, expired = self._placed(), 0
        for lease, revision in self._ends.items():
            own = [call for call in self._calls if call.request.get("ID") == lease]
            seen = (call.responded for call in placed if call.revision >= revision)
            ended_by = min(seen, default=inf)
            revocations = (call for call in own if call.method == "lease/revoke")
            if any(
                c.response != NO_LEASE and c.invoked < ended_by for c in revocations
            ):
                continue
            expired += 1
            for call in own:
                seconds = (call.response or {}).get("TTL")
                if seconds and ended_by < call.invoked + seconds - _ROUNDING:
                    raise ViolationError(f"expired early, at {ended_by}, after {call}")
        return expired


def _is_ordered(call: Call) -> bool:
    return call.revision is not None and call.method != "lease/keepalive"


def _explains(state: _State, call: Call) -> bool:
    # A lease that has no anchor yet may have expired without an event.
    copy = state.at(state.revision)
    copy.leases = {id_: ttl for id_, ttl in state.leases.items() if state.attached(id_)}
    return copy.run(call) == call.response
