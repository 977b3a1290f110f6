"""
Lock objects that are used again while their earlier requests are still on their way.

Programs acquire, release and cancel at random, and seldom wait for the outcome. A proxy
between them and a real node delays requests and responses, and delivers a request even
if its sender has hung up. The judge looks only at the node's keys and the locks' public
members.
"""

from random import Random
from typing import TYPE_CHECKING, Any
from unittest.mock import Mock

import pytest
from attrs import define, field
from twisted.internet.defer import CancelledError
from twisted.internet.protocol import Protocol

from hraftd.client import HraftdError, LockLost
from hraftd.node.gateway.expiry import Expiry
from tests.client import A, World
from tests.tools.seeds import SEED
from tests.web import OneNode, connect

if TYPE_CHECKING:
    from twisted.internet.defer import Deferred
    from twisted.python.failure import Failure

    from hraftd.client import Lock

pytestmark = pytest.mark.medium

NAME, TTL, STEP = "job", 3, 0.05

#: A holder keeps its lock despite such delays in both directions, in seconds.
SHORT = (0.0, 0.0, 0.05, 0.3)
#: These make the client retry, give up or lose its lock.
LONG = (0.5, 1.2, 2.5, 4.0)


class Proxy(Protocol):
    """One connection to the node, on which each direction keeps its order."""

    def __init__(self, race: Race, program: Program) -> None:
        self.race, self.program = race, program
        self.channel, self.back = connect(race.node.site)
        self.back.write = self.respond
        self.back.writeSequence = lambda parts: self.respond(b"".join(parts))
        #: When the latest message arrives, in each direction.
        self.due = {self.channel.dataReceived: 0.0, self.deliver: 0.0}
        self.unsent = self.unanswered = b""

    def delay(self, then: Any, data: bytes) -> None:
        race, now = self.race, self.race.clock.seconds()
        is_long = race.rng.random() < race.long_delays
        if is_long:
            self.program.is_disturbed = True
        due = now + race.rng.choice(LONG if is_long else SHORT)
        self.due[then] = max(self.due[then], due)
        race.busy_until = max(race.busy_until, due)
        race.clock.callLater(self.due[then] - now, then, data)

    def dataReceived(self, data: bytes) -> None:
        # The head and the body of a request travel together.
        if not self.unsent:
            self.race.clock.callLater(0, self.send)
        self.unsent += data

    def send(self) -> None:
        self.unanswered, self.unsent = self.unsent, b""
        self.delay(self.channel.dataReceived, self.unanswered)
        if self.unanswered.startswith(b"GET /watch"):
            self.race.watches.add(self)
        # A renewal is on its way so briefly that random times would miss it.
        if not self.race.is_over and self.race.rng.random() < 0.3:
            self.program.act()

    def respond(self, data: bytes) -> None:
        if self.connected:
            self.delay(self.deliver, data)

    def deliver(self, data: bytes) -> None:
        self.unanswered = b""
        self.transport.write(data)

    def connectionLost(self, reason: Failure) -> None:
        self.connected = False
        self.race.watches.discard(self)
        # A program whose wait ends gives up on its request, which may yet set a key.
        if self.unanswered.startswith(b"POST") and max(self.race.timeouts) > 0:
            self.race.may_leave_keys = True


@define(eq=False)
class Program:
    """A client with one lock object, which several tasks share."""

    race: Race
    name: str
    lock: Lock = field(init=False)
    acquiring: list[Deferred[Any]] = field(factory=list)
    #: Whether a task has acquired the lock, and none has released it.
    has_acquired: bool = False
    #: Whether a long delay has hit a message since the latest acquisition could begin.
    is_disturbed: bool = False

    def buildProtocol(self, _: object) -> Proxy:
        return Proxy(self.race, self)

    def act(self) -> None:
        actions = [self.acquire]
        if self.acquiring:
            actions += [self.cancel] * 2
        if self.has_acquired:
            actions += [self.release] * 2
        self.race.rng.choice(actions)()

    def acquire(self) -> None:
        if len(self.acquiring) < 2:
            if not (self.acquiring or self.has_acquired):
                self.is_disturbed = False
            timeout = self.race.rng.choice(self.race.timeouts)
            acquiring = self.lock.acquire(timeout=timeout)
            self.acquiring.append(acquiring)
            acquiring.addCallbacks(self.acquired, self.failed)
            acquiring.addErrback(self.race.errors.append)
            acquiring.addBoth(lambda _: self.acquiring.remove(acquiring))

    def acquired(self, is_acquired: bool) -> None:
        if is_acquired:
            assert not self.has_acquired, "two tasks are inside the lock"
            self.has_acquired = True
            assert self.lock.is_held, "the lock is lost as it is acquired"
            self.race.record_holder(self.lock)

    def failed(self, failure: Failure) -> None:
        failure.trap(HraftdError, CancelledError)

    def cancel(self) -> None:
        if self.acquiring:
            self.race.rng.choice(self.acquiring).cancel()
            self.try_again()

    def release(self) -> None:
        if self.has_acquired:
            self.has_acquired = False
            released = self.lock.release()
            released.addErrback(lambda failure: failure.trap(LockLost))
            released.addErrback(self.race.errors.append)
            self.try_again()

    def try_again(self) -> None:
        if not self.race.is_over and self.race.rng.random() < 0.7:
            self.acquire()

    def check(self) -> None:
        lock, store = self.lock, self.race.node.store
        assert lock.locked() == self.has_acquired
        if lock.is_held:
            assert self.has_acquired, "a lock counts as held after its release"
            stored = store.get(NAME)
            assert stored is not None, "the key of a held lock is gone"
            assert stored.value == lock.condition.value, "the key is another holder's"
            assert lock.token == self.race.token
        elif self.has_acquired:
            assert self.is_disturbed, "a lock is lost although its requests were quick"


class Race:
    """One node, the programs that compete for its lock, and the lock's history."""

    def __init__(self, rng: Random) -> None:
        self.rng, self.world = rng, World(A)
        self.clock = self.world.clock
        self.node = OneNode(self.clock)
        Expiry(self.node.server, self.node.store, self.clock).startService()
        #: The share of messages that are delayed for long.
        self.long_delays = rng.choice((0.0, 0.0, 0.2))
        #: When the last message that is on its way arrives.
        self.busy_until = 0.0
        self.timeouts = rng.choice(((0, -1), (0, -1), (0, 0.5, 1, -1)))
        self.is_over = self.may_leave_keys = False
        self.watches: set[Proxy] = set()
        self.token, self.conditions = 0, set()
        self.errors: list[Failure] = []
        self.programs = [Program(self, name) for name in "pq"[: rng.choice((1, 2, 2))]]
        for program in self.programs:
            address = f"{program.name}:11000"
            self.world.network.sites[address] = program
            client = self.world.new_client((address,))
            program.lock = client.lock(NAME, TTL, holder=program.name)

    def record_holder(self, lock: Lock) -> None:
        assert lock.token > self.token, "the fencing token has not grown"
        assert lock.condition not in self.conditions, (
            "a late write of an earlier holder would pass for this holder's"
        )
        self.token = lock.token
        self.conditions.add(lock.condition)

    def wait(self, seconds: float) -> None:
        for _ in range(round(seconds / STEP)):
            self.world.network.settle(STEP)
            self.check()

    def check(self) -> None:
        for failure in self.errors:
            failure.raiseException()
        for program in self.programs:
            program.check()

    def finish(self) -> None:
        """Stop all tasks, and check that they leave nothing in another's way."""
        self.is_over = True
        for program in self.programs:
            while program.acquiring:
                program.cancel()
            program.release()
        self.wait(2 * STEP)
        while self.clock.seconds() < self.busy_until + 2 * STEP:
            self.wait(STEP)
        keys = [key for key, _ in self.node.store.page(NAME, None, 9).items]
        assert not self.watches, "a program still watches the queue"
        if not (self.may_leave_keys or self.long_delays):
            assert keys == [], "keys are left until their TTL runs out"
        if keys:
            self.wait(TTL + 0.5)
        self.is_over = self.may_leave_keys = False


def run(seed: int) -> None:
    rng = Random(seed)
    race = Race(rng)
    for _ in range(3):
        for _ in range(rng.choice((2, 4, 8))):
            rng.choice(race.programs).act()
            race.check()
            race.wait(rng.choice((0.05, 0.1, 0.2, 0.4, 1.2, 1.2)))
        race.finish()
    race.long_delays, race.is_over = 0.0, True
    for program in race.programs:
        assert race.world.result_of(program.lock.acquire(timeout=2 * TTL))
        race.world.result_of(program.lock.release())


@pytest.mark.parametrize("number", range(24))
def test_earlier_requests_never_affect_a_later_use(number: int) -> None:
    run(SEED + number)


def test_task_that_gets_the_mutex_does_not_compete_with_the_release() -> None:
    """Its request would overtake the release, and its wait is almost over."""
    race = Race(Random(0))
    race.long_delays, race.is_over = 0.0, True
    lock, world = race.programs[0].lock, race.world
    assert world.result_of(lock.acquire())
    waiting = lock.acquire(timeout=0.15)
    race.rng = Mock(random=lambda: 1.0, choice=Mock(side_effect=[0.6] + [0.0] * 20))
    lock.release()
    assert world.result_of(waiting)
