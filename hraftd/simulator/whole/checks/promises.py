"""What users may expect, whatever the faults. ``docs/simulator.rst`` explains each."""

from __future__ import annotations

from enum import Enum
from typing import TYPE_CHECKING

from attrs import define

from hraftd.raft.invariants import InvariantViolated

if TYPE_CHECKING:
    from hraftd.testbed.clock import World
    from hraftd.testbed.trace import Transcript


class Promise(Enum):
    OWN_RESPONSE = "a response belongs to its request"
    MANUAL = "every response is the one that the manual describes"
    WRITES = "an acknowledged write takes effect once, as its response says"
    FAILED_WRITES = "a write that failed has no effect"
    LINEARIZABLE = "requests are linearizable"
    PAST = "a read at an earlier revision is right or refused"
    INDEXES = "indexes never fall or repeat"
    EXPIRY = "keys and leases expire, but never early"
    BACKUPS = "a restore or a recovery brings back the data"
    DURABLE = "a node keeps what it has saved"
    REPLICAS = "replicas agree"
    LOCKS = "a lock has one holder"
    WATCHES = "watches and mirrors miss and repeat nothing"
    CURRENT = "watches and mirrors are current, or say that they are not"
    REPLICATED = "a replicated class runs each call once"
    EDITS = "an edit of a class does not change its data unnoticed"
    AVAILABLE = "with a healthy majority, every call succeeds in time"
    ONE_DELAY = "a bad node costs a client one delay"
    DISKS = "a node notices a bad disk"
    STATUS = "a node reports its state truthfully"
    OPERATIONS = "an operator's procedures work"
    CLEAN = "nothing crashes, hangs or leaks"


class BrokenPromise(InvariantViolated):
    """A user or an operator did not get what the manual promises."""

    def __init__(self, promise: Promise, details: str) -> None:
        super().__init__(f'"{promise.value}": {details}')
        self.promise = promise


@define(eq=False)
class Verdict:
    """
    The first broken promise of a schedule.

    Checks record it here instead of raising it, because they often run inside the code
    under test, which would catch the exception.
    """

    _world: World
    _transcript: Transcript
    broken: BrokenPromise | None = None
    #: When the promise was found to be broken.
    time: float = 0.0

    def fail(self, promise: Promise, details: str) -> None:
        if self.broken is None:
            self.broken, self.time = BrokenPromise(promise, details), self._world.now
            self._transcript.say("!", str(self.broken))
