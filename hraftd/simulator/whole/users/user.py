"""A program on a machine of its own, with a client and the tasks that share it."""

from __future__ import annotations

from contextlib import contextmanager
from random import Random
from typing import TYPE_CHECKING, Any

from attrs import evolve
from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater

from hraftd.client import Client
from hraftd.client.errors import (
    HraftdError,
    NotAcquired,
    OutcomeUnknown,
    PreconditionFailed,
)
from hraftd.node.gateway.writes.attempts import DELAYED
from hraftd.simulator.whole.checks.availability import Call
from hraftd.simulator.whole.checks.idempotency import Evictions
from hraftd.simulator.whole.checks.promises import Promise
from hraftd.simulator.whole.checks.quota import QUOTA_EXCEEDED
from hraftd.simulator.whole.checks.timeline import Cause
from hraftd.simulator.whole.machines import ALL_MEMBERS, HTTP_PORT
from hraftd.simulator.whole.probes import after
from hraftd.simulator.whole.situations import Situation
from hraftd.simulator.whole.system.reactor import SimulatedReactor

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine, Iterator, Sequence

    from twisted.python.failure import Failure

    from hraftd.simulator.whole.checks.history import Request, Start
    from hraftd.simulator.whole.cluster import Cluster


#: The client's default timeout, in seconds.
TIMEOUT = 10.0

#: In burst mode, all tasks act at multiples of this many seconds.
_BURST_INTERVAL = 0.5

#: A renewal that takes this many seconds is late: a third of the shortest TTL.
_LATE = 0.66


class User:
    """
    A program that uses the cluster.

    :ivar pause: the longest pause between two calls of a task, in seconds.
    :ivar is_bursty: whether tasks act at the same moments, so that nodes are briefly
        busy and batch their writes.
    :ivar impatience: the share of its calls that it gives up after a moment.
    :ivar is_done: whether the tasks should end.
    :ivar tasks: the names of the tasks that have not ended, other than background ones.
    :ivar lags: for each watch and mirror, a function that returns what it still lacks
        of the changes that were made up to a given time, which may be infinite.
    """

    def __init__(self, cluster: Cluster, name: str, rng: Random) -> None:
        self.cluster = cluster
        self.name = name
        self.rng = rng
        self.history = cluster.history
        self.verdict = cluster.verdict
        self.reactor = SimulatedReactor(cluster.network, name, cluster.new_host())
        cluster.clients.append(self.reactor.program)
        self.pause = 1.0
        self.impatience = 0.0
        self.is_bursty = self.is_done = False
        self.tasks: dict[str, None] = {}
        self.lags: dict[str, Callable[[float], str | None]] = {}
        self._background: list[Deferred[None]] = []
        self._pauses: dict[Deferred[None], None] = {}
        endpoints = rng.sample(cluster.endpoints, cluster.size)
        if rng.random() < 0.3:
            endpoints = [f"{ALL_MEMBERS}:{HTTP_PORT}"]
        self.say(name, f"uses {', '.join(endpoints)}")
        reactor: Any = self.reactor
        own_rng = Random(rng.getrandbits(64))
        self.client = Client(endpoints, reactor=reactor, timeout=TIMEOUT, rng=own_rng)
        self.client._session.page_keys = own_rng.choice((1000, 2))
        cluster.pins.append((name, self.client._session.endpoints.pin))
        after(self.client, "_renew", self._renewing)

    def _renewing[T](self, renewal: Deferred[T]) -> Deferred[T]:
        began = self.now
        self.cluster.renewing = self.reactor.program

        def ended(result: Any) -> Any:
            self.cluster.renewing = None
            return result

        def answered(result: T) -> T:
            if self.now - began > _LATE:
                self.count(Situation.LATE_RENEWAL)
            return result

        return renewal.addCallback(answered).addBoth(ended)

    def count(self, situation: Situation) -> None:
        situation.count(self.cluster.transcript, self.name)

    @property
    def now(self) -> float:
        return self.cluster.world.now

    def say(self, who: str, what: str) -> None:
        self.cluster.transcript.say(who, what)

    def start(
        self, who: str, task: Coroutine[Any, Any, None], *, in_background: bool = False
    ) -> None:
        """Run a task. One in the background runs until :meth:`close` cancels it."""

        def crashed(failure: Failure) -> None:
            if running in self._background or not in_background:
                details = f"{who} raised an exception:\n{failure.getTraceback()}"
                self.verdict.fail(Promise.CLEAN, details)

        running = self.sleep(0).addCallback(lambda _: Deferred.fromCoroutine(task))
        if in_background:
            self._background.append(running)
        else:
            self.tasks[who] = None
        running.addErrback(crashed).addCallback(lambda _: self.tasks.pop(who, None))
        self.reactor.wakeUp()

    async def close(self) -> None:
        """Cancel the background tasks, and close the client."""
        background, self._background = self._background, []
        for running in background:
            running.cancel()
        await self.client.close()

    def sleep(self, seconds: float) -> Deferred[None]:
        return deferLater(self.reactor, seconds)

    async def continues(self) -> bool:
        """Pause between two calls, and return whether the task should go on."""
        seconds = self.rng.uniform(0, self.pause)
        if self.is_bursty:
            seconds += -(self.now + seconds) % _BURST_INTERVAL
        pause: Deferred[None] = Deferred()
        self._pauses[pause] = None
        timer = self.reactor.callLater(seconds, pause.callback, None)
        try:
            await pause
        finally:
            del self._pauses[pause]
            if timer.active():
                timer.cancel()
        return not self.is_done

    def hurry(self) -> None:
        """Make all pausing tasks continue at once."""

        def end_pauses() -> None:
            for pause in list(self._pauses):
                if not pause.called:
                    pause.callback(None)

        self.reactor.callFromThread(end_pauses)

    def judge(self, call: Call) -> None:
        """Count a call that has just ended, and check it for availability."""
        outcome = "Succeeded" if call.error is None else type(call.error).__name__
        seen = self.cluster.transcript.seen
        seen[f"to {call.what}"] += 1
        seen[outcome] += 1
        if call.error is not None:
            self.say(call.who, f"{call.what} from {call.began:.4f}: {call.error!r}")
        # A shrunken table can forget every idempotency key while a write is forwarded.
        is_table_small = self.cluster.options.limits.has_small_idempotency_table
        if is_table_small and DELAYED in repr(call.error):
            call = evolve(call, is_excused=True)
        if self.cluster.availability.judge(call):
            seen["Judged for availability"] += 1

    @contextmanager
    def calling(
        self,
        who: str,
        what: str,
        *,
        may_wait: bool = False,
        may_forget: bool = False,
        writes: Sequence[Request] = (),
        slot_claim: Start | None = None,
    ) -> Iterator[None]:
        """
        Judge the call of the client that the block makes.

        :param may_forget: whether the members may discard the result before a retry.
        :param writes: the call's requests, the last of which the quota may refuse.
        :param slot_claim: the start of a call that asks for a semaphore's slot.
        """
        call = Call(who, what, self.now, timeout=TIMEOUT, may_wait=may_wait)
        try:
            yield
        except PreconditionFailed, NotAcquired:
            self.judge(call)
            raise
        except HraftdError as error:
            is_excused = isinstance(error, OutcomeUnknown) and (
                may_forget or self._has_outlasted_its_key(call)
            )
            if writes and error.code == QUOTA_EXCEEDED:
                self.cluster.quota.check_refusal(writes[-1])
                is_excused = True
            elif slot_claim and error.code == QUOTA_EXCEEDED:
                self.cluster.quota.check_slot_refusal(slot_claim)
                is_excused = True
            self.judge(evolve(call, error=error, is_excused=is_excused))
            raise
        self.judge(call)

    def _has_outlasted_its_key(self, call: Call) -> bool:
        """
        Return whether idempotency keys as recent as a call's have been forgotten.

        Its retries are then rightly refused. The client overestimates the call's age by
        a tenth, because clocks may run at different rates.
        """
        earliest = call.began - (self.now - call.began) / 10
        timeline = self.history.timeline
        # A restore may undo any write, together with the record of its key.
        if any(
            step.cause is Cause.RESTORE and step.time >= earliest
            for _, step in timeline.transitions()
        ):
            return True
        return Evictions.of(timeline).any_between(earliest, self.now)
