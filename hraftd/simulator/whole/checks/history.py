"""
The requests that users have made for tracked keys, and the indexes that they have seen.

Restores, recoveries and replacements of the cluster *undo* writes on purpose, so a
request that overlaps one of them is held to less.
"""

from __future__ import annotations

from itertools import count
from math import inf
from typing import TYPE_CHECKING

from attrs import define, evolve, field, frozen

from hraftd.interfaces import Applied
from hraftd.node.gateway.reads import ReadLevel
from hraftd.node.kv.commands import (
    DeletePrefix,
    Transaction,
)
from hraftd.node.kv.records import Versioned
from hraftd.raft.invariants import InvariantViolated
from hraftd.server.requests.refusals import Refusal, invalid
from hraftd.simulator.whole.checks.promises import Promise
from hraftd.simulator.whole.checks.timeline import TRACKED, Cause, Timeline
from hraftd.simulator.whole.checks.transitions import check_clock, check_transition
from hraftd.testing.testbed.checks.linearizability import (
    Listed,
    Operation,
    Read,
    check_order,
)
from hraftd.testing.testbed.checks.model import Model

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from hraftd.node.kv.commands import Write
    from hraftd.simulator.whole.checks.promises import Verdict
    from hraftd.simulator.whole.checks.states import State
    from hraftd.simulator.whole.checks.timeline import Step
    from hraftd.testing.testbed.clock import World

#: Lua programs, such as APISIX, keep only 14 digits of an index.
_INDEX_LIMIT = 10**14


@frozen
class ConditionFailed:
    """The outcome of a conditional write that was refused, with the key's value."""

    found: Versioned | None


@frozen
class Acknowledged:
    """The outcome of a write whose response has no index."""

    result: object


@frozen
class Start:
    """What was known when a call began."""

    time: float
    timeline: Timeline
    #: The highest index that any user had seen.
    highest: int
    #: The highest revision in the header of a linearizable etcd call.
    revision: int
    #: Whether any running node was reporting its applied index as etcd's revision.
    needs_floor: bool


@define(eq=False)
class Request(Operation):
    """An operation, and the cluster that it was meant for."""

    start: Start = field(kw_only=True)
    #: Set instead of ``outcome`` if the response has no index.
    acknowledged: Acknowledged | None = field(default=None, kw_only=True)
    #: Whether its attempts say how old they are, as those of the real client do.
    has_since: bool = field(default=True, kw_only=True)

    @property
    def has_failed(self) -> bool:
        """
        Whether the request was refused, and so must have had no effect.

        An unknown outcome is not recorded, so any refusal is definite.
        """
        return isinstance(self.outcome, Refusal)


@define(eq=False)
class History:
    """
    What users have asked and seen, on all timelines.

    :ivar undone_at: when writes were last undone.
    :ivar awaits_warning: whether restores are judged only by :meth:`judge_restore`,
        because their response may warn that indexes repeat.
    """

    _world: World
    _verdict: Verdict
    _needs_floor: Callable[[], bool]
    timelines: list[Timeline] = field(factory=lambda: [Timeline(0.0)])
    requests: list[Request] = field(factory=list)
    undone_at: float = -1.0
    awaits_warning: bool = False
    _highest: int = 0
    #: How the latest restore has repeated an index, if it has.
    _repetition: str | None = None
    #: Until when the cluster was an empty replacement that was waiting for its backup.
    _replacing_until: float = -1.0
    _sequence: Iterator[int] = field(factory=count)

    @property
    def timeline(self) -> Timeline:
        """The timeline of the cluster that users can reach."""
        return self.timelines[-1]

    def begin_timeline(self, recovered: State | None) -> None:
        """Switch to a cluster recovered with this state, or to an empty one."""
        self.undone_at = self._world.now
        self.timeline.is_replaced = True
        self.timelines.append(Timeline(self._world.now, recovered))
        if recovered is None:
            self._replacing_until = inf

    def record_step(self, step: Step) -> None:
        """Check a new step of the current timeline."""
        check_clock(self.timeline, self._verdict)
        if step.cause is not Cause.RESTORE:
            check_transition(self.timeline.steps[-2].state, step, self._verdict)
            return
        self.undone_at = step.time
        keys = step.state.keys.items()
        issued = {key: found.index for key, found in keys if key.startswith(TRACKED)}
        what = min(issued, key=issued.__getitem__, default="the cluster")
        index = issued.get(what, step.index)
        self._repetition = None
        if index <= self._highest:
            self._repetition = (
                f"a restore gave {what} the index {index}, but users have already "
                f"seen {self._highest}"
            )
        if not self.awaits_warning:
            self.judge_restore()

    def judge_restore(self) -> None:
        """
        Fail the schedule if the latest restore has repeated an index.

        After a replacement of the cluster, this also resumes the checks of new indexes.
        """
        self.awaits_warning = False
        if self._replacing_until == inf:
            self._replacing_until = self.undone_at
        if self._repetition is not None:
            self._verdict.fail(Promise.INDEXES, self._repetition)

    def start(self) -> Start:
        return Start(
            self._world.now,
            self.timeline,
            self._highest,
            self.timeline.highest_revision,
            self._needs_floor(),
        )

    def is_undone_since(self, start: Start) -> bool:
        return self.undone_at >= start.time

    def is_replaced_since(self, start: Start) -> bool:
        """Return whether a recovered or a new cluster has taken over since."""
        return start.timeline is not self.timeline

    def was_reached(self, index: int, start: Start) -> bool:
        """
        Return whether users had seen this index, or a later one, when a call began.

        An empty replacement of the cluster counts from the beginning again until its
        backup is restored, so this is false for calls that began in that time.
        """
        return index <= start.highest and start.time > self._replacing_until

    def record_new_index(self, what: object, index: int, start: Start) -> None:
        """Check an index or a token that was issued for a call."""
        if self.was_reached(index, start):
            details = f"{what} got {index}, after users had seen {start.highest}"
            self._verdict.fail(Promise.INDEXES, details)
        if index >= _INDEX_LIMIT:
            self._verdict.fail(
                Promise.INDEXES, f"{what} got {index}, of over 14 digits"
            )
        self._highest = max(self._highest, index)

    def record_revision(self, what: object, revision: int, start: Start) -> None:
        """Check the revision in the header of a linearizable etcd call."""
        timeline = start.timeline
        details = f"{what} got the revision {revision}"
        if timeline is not self.timeline:
            return
        if revision < start.revision:
            self._verdict.fail(Promise.INDEXES, f"{details}, after {start.revision}")
        # A recovered node, or one without its marker file, reports its applied index.
        has_floor = any(step.is_floor for step in timeline.since(start.time))
        if revision in timeline.revisions:
            timeline.highest_revision = max(timeline.highest_revision, revision)
        elif not (start.needs_floor or self._needs_floor() or has_floor):
            self._verdict.fail(Promise.INDEXES, f"{details}, which changed no key")

    def begin(
        self,
        who: str,
        key: str,
        request: Write | DeletePrefix | ReadLevel,
        previous: Request | None = None,
    ) -> Request:
        """Record a request that is about to be sent."""
        start = self.start()
        number = next(self._sequence)
        begun = Request(who, key, request, start.time, number, start=start)
        begun.previous = previous
        self.requests.append(begun)
        return begun

    def end(
        self,
        request: Request,
        outcome: Applied | Acknowledged | ConditionFailed | Read | Listed | Refusal,
    ) -> None:
        """Record the response to a request."""
        if isinstance(outcome, Applied):
            self.record_new_index(request, outcome.index, request.start)
        if request.start.timeline is not self.timeline:
            # There is no telling which cluster has responded.
            return
        request.returned = self._world.now
        request.returned_as = next(self._sequence)
        if isinstance(outcome, Applied):
            self.timeline.acknowledged.append((self._world.now, outcome.index))
        match outcome:
            case Acknowledged():
                request.acknowledged = outcome
            case ConditionFailed(found):
                request.outcome = invalid("precondition failed")
                self._record_failed_condition(request, found)
            case _:
                request.outcome = outcome
        seen = outcome.found if isinstance(outcome, Read) else outcome
        if isinstance(seen, Versioned | Listed):
            self._highest = max(self._highest, seen.index)

    def _record_failed_condition(
        self, request: Request, found: Versioned | None
    ) -> None:
        """Check the value that a failed condition reports, and record it as a read."""
        assert isinstance(request.request, Transaction)
        model = Model.of({} if found is None else {request.key: found})
        if all(map(model.holds, request.request.conditions)):
            details = f"{request} was refused, although its condition holds for {found}"
            self._verdict.fail(Promise.OWN_RESPONSE, details)
        read = evolve(request, request=ReadLevel.LINEARIZABLE, outcome=Read(found))
        self.requests.append(read)

    def check_order(self, timeline: Timeline) -> None:
        """Check that the requests on one timeline are linearizable."""

        def is_checked(request: Request) -> bool:
            # Until it has caught up, a recovered node may hold any older data.
            is_loose = request.request is ReadLevel.NONE and timeline.is_recovered
            return request.start.timeline is timeline and not is_loose

        checked = [request for request in self.requests if is_checked(request)]
        try:
            check_order(checked, timeline.as_model())
        except InvariantViolated as error:
            self._verdict.fail(Promise.LINEARIZABLE, str(error))
