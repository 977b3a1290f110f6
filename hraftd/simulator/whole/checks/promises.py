"""
What users may expect, whatever the faults.

For the keys of locks and leases, the checks apply general rules instead of explaining
each request. Restores and recoveries undo writes on purpose, so a request that overlaps
one may be carried out again. Only after a recovery may a lock have a second holder.
"""

from __future__ import annotations

from enum import Enum
from typing import TYPE_CHECKING

from attrs import define

from hraftd.raft.invariants import InvariantViolated

if TYPE_CHECKING:
    from hraftd.testing.testbed.clock import World
    from hraftd.testing.testbed.trace import Transcript


class Promise(Enum):
    """Each value is a promise, and the comment above it says what is checked."""

    #: A valid request is not refused, a listing shows the keys as they were at its
    #: index, and a failed condition reports a value for which it does not hold.
    OWN_RESPONSE = "a response belongs to its request"
    #: Some users send random requests from a whole API, one at a time and on keys of
    #: their own, and a plain model predicts each response and each event. Invalid
    #: requests are refused without effect.
    MANUAL = "every response is the one that the manual describes"
    #: It has the effect, the result and the index in its response, and a retry with its
    #: idempotency key gets the same response. No key changes unless somebody asked for
    #: it.
    WRITES = "an acknowledged write takes effect once, as its response says"
    #: A restore counts as a write.
    FAILED_WRITES = "a write that failed has no effect"
    #: This holds for writes and for ``linearizable``, ``lease`` and ``strong`` reads.
    #: Other reads return a value that once existed, and pipelined requests run in
    #: order. A ``weak`` read, or an ``auto`` read at a voter, misses an acknowledged
    #: write only while there is a deposed leader. A ``local`` read has the writes from
    #: before its node started. The half second of ``weak`` and the limit in
    #: ``freshness`` are checked unless something is slow or a fault has just ended.
    #: A read without a level counts as ``lease`` unless its header says otherwise,
    #: which it never does at a healthy node of a calm cluster.
    LINEARIZABLE = "requests are linearizable"
    #: Its pages may come from any nodes. A page is refused only after a restart, a
    #: snapshot or a restore, or if the listed keys have changed and the undo log is
    #: small.
    LISTINGS = "a listing of several pages shows one state"
    #: Each listed change has happened, and has an author and a time. None is missing
    #: after the index from which the history claims to be complete. Values at an index
    #: are exact or refused, and so is an undo. Erased values are gone.
    LASTING = "the lasting history is true, and says from where it is complete"
    #: This holds even if etcd's keys are also written through hraftd's own API. A range
    #: is refused as compacted only for the documented reasons.
    PAST = "a read at an earlier revision is right or refused"
    #: Neither do fencing tokens or etcd's revisions, even across restores and
    #: recoveries, and all have at most 14 digits. If a clock is behind the data, the
    #: operator must get a warning, and the promise holds once the operator has bumped
    #: the index as advised.
    INDEXES = "indexes never fall or repeat"
    #: A key without a TTL never expires, and a leased key ends with its lease. In a
    #: settled cluster, expiry is at most 0.7 s late.
    EXPIRY = "keys and leases expire, but never early"
    #: A backup holds exactly the state at its index, less any values that are gone. A
    #: restore brings back its keys, remaining TTLs, idempotency keys and journal, and
    #: keeps the live leases. A recovery keeps all that the surviving node had saved,
    #: and adds only what users asked for.
    BACKUPS = "a restore or a recovery brings back the data"
    #: After any crash, it starts with the term, the vote, the entries and the snapshot
    #: that its storage had reported as saved.
    DURABLE = "a node keeps what it has saved"
    #: Its disk has synced each vote and each entry before the node responds, and after
    #: every later sync still holds them, with a whole snapshot and a log without gaps.
    #: A leader commits only what a majority has synced.
    ACKNOWLEDGED = "a power cut keeps what a node has acknowledged"
    #: They have the same keys, indexes, TTLs, leases, idempotency keys and journal
    #: position after each log entry and each restart, and all catch up in the end.
    #: Every snapshot holds that state, and loads.
    REPLICAS = "replicas agree"
    #: No node reports a difference unless a replica was damaged, and a correct replica
    #: is never outvoted. Once the faults have ended, all members complete a comparison.
    COMPARISONS = "comparing replicas raises no false alarm"
    #: No program counts on a lock for longer than its key lives, and a free lock is not
    #: refused. The same holds for each slot of a semaphore, which never has more
    #: holders than its limit.
    LOCKS = "a lock has one holder"
    #: Whatever the faults, a request that can still wait never passes a waiter that has
    #: been in the queue since before it began, unless a semaphore has a slot for both.
    LOCK_ORDER = "waiters get a lock in order"
    #: This holds for each way of reading, without a level, through a load balancer.
    HOLDERS = "a lock's holder sees the writes of earlier holders"
    #: A watch yields exactly the cluster's changes, also when it is resumed. A mirror
    #: shows only states that have existed. Both catch up in the end.
    WATCHES = "watches and mirrors miss and repeat nothing"
    #: While a majority is healthy and the faults have stayed the same for five seconds,
    #: each has every change that is five seconds old, except for a watch that needs
    #: changes which a node has discarded. Whatever the faults, a mirror that lacks such
    #: a change does not claim to be current.
    CURRENT = "watches and mirrors are current, or say that they are not"
    #: Calls and reads are linearizable, and a call that failed has not run. Arguments,
    #: results, exceptions and checkpoints keep values of every type exactly, results
    #: are copies, and waits end. A call with an argument of the wrong type is refused.
    REPLICATED = "a replicated class runs each call once"
    #: ``check_upgrade`` passes a safe edit, and refuses one that changes the data or
    #: removes a used command, unless it is declared. No member stops during an upgrade
    #: that follows the manual.
    EDITS = "an edit of a class does not change its data unnoticed"
    #: At any node, a request is served only if its user had the right at some moment
    #: after it began, and denied only if not. A watch gets no event of a put that began
    #: after its user had lost the right. A node that root has not added gets no entry.
    RIGHTS = "etcd's users can do what their roles allow, and nothing else"
    #: Once a secure cluster has acknowledged the loss of a right, no write is applied
    #: with it, and it shows no later value. No node denies a right that is certain.
    REMOVALS = "a removed user writes nothing more, and reads nothing newer"
    #: A call is judged if a majority has been healthy from 2.5 s before it began. It
    #: must not give up before its timeout, or wait five seconds while the faults stay
    #: the same. If they have not changed at all, it must succeed, as must a raw request
    #: to a healthy node. A second split vote in a row counts as a change.
    AVAILABLE = "with a healthy majority, every call succeeds in time"
    #: If nodes only restart, hand over, take snapshots and backups, or are added and
    #: removed, every call succeeds at its first attempt, in all three APIs.
    PLANNED_WORK = "planned work fails no call"
    #: While the faults stay the same, a client waits at most twice for a node that is
    #: unreachable.
    ONE_DELAY = "a bad node costs a client one delay"
    #: Once the cluster has had time to notice a bad disk, replica or link, the healthy
    #: nodes answer every call, and the impaired node answers it or refuses it within
    #: four seconds. While that node has a leader, its backups and its open watches
    #: lack no write from before that time. Full followers do not depose their leader.
    IMPAIRED = "an impaired node is no worse than a stopped one"
    #: It stops after a failed sync, and refuses damaged files unless they still give
    #: all its data. It reports a full or hung disk until that is repaired. A cluster
    #: with full disks refuses new keys but accepts deletes and renewals, and a leader
    #: with a hung disk steps down.
    DISKS = "a node notices a bad disk"
    #: The data stays within the quota and its margin. A write is refused only if it
    #: adds data, and might not fit together with the writes that are in flight.
    QUOTA = "a full quota refuses growth, and nothing else"
    #: A ready node has every entry that was committed before. In a settled cluster,
    #: each healthy node is ready, and its status has the right members, leader and
    #: number of failures tolerated.
    STATUS = "a node reports its state truthfully"
    #: Each one is complete within a minute after the faults have ended. A cluster with
    #: ``--expect`` takes no write before it has its voters, and a recovered cluster
    #: takes writes whatever its former members do. After any slips, the nodes' advice
    #: leads to one healthy cluster with the data of the chosen source. New nodes wait
    #: for a silent address, every node with ``--join`` reports a second cluster, and a
    #: node that knows it is no longer a member does not claim to be current. A node
    #: with wrong options says why it cannot start, or else does not join.
    OPERATIONS = "an operator's procedures work"
    #: No exception is logged, every call ends by its timeout, a node stops within five
    #: seconds (eleven with a replicated class) if its disk is healthy, and a closed
    #: client leaves no connection open.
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
            self.broken = BrokenPromise(promise, details)
            self.time = self._world.now
            self._transcript.say("!", str(self.broken))
