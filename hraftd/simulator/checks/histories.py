"""
Checks the clients' responses against the committed log.

The log orders all writes, and a simulation knows the whole log. Unlike a general
linearizability checker, this module therefore does not have to search for an order that
explains the history. Each response carries a log index: for a write, the index of its
entry; for a read, the index of the last change that it saw. So it is enough to check
that if a request began after an earlier response had arrived, its index is not lower
than that response's. The effect of each command is recomputed by a small model here,
rather than by the store under test.

:func:`check_history` also checks the other guarantees to clients: an acknowledged write
is in the log, a rejected write is not, and no write is applied twice.
"""

from __future__ import annotations

from bisect import bisect_right
from collections import Counter
from itertools import pairwise, permutations
from math import inf
from typing import TYPE_CHECKING, TypeAlias

from attrs import define, field, frozen

from hraftd.gateway.reads import ReadLevel
from hraftd.interfaces import Applied
from hraftd.kv.codec import decode_command, encode_command
from hraftd.kv.commands import (
    Batch,
    Delete,
    Get,
    Idempotent,
    Set,
    Timestamped,
    Transaction,
)
from hraftd.kv.conditions import Absent, HasValue
from hraftd.kv.declarations import needs_time
from hraftd.kv.records import INDEX_BYTES, Versioned
from hraftd.kv.results import TransactionResult
from hraftd.kv.store import EXPIRED_AT_ONCE
from hraftd.raft.invariants import InvariantViolated, require
from hraftd.server.refusals import Refusal

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence

    from hraftd.kv.commands import Command, Write
    from hraftd.kv.commands import Operation as Part
    from hraftd.kv.conditions import Condition
    from hraftd.raft.messages import Entry
    from hraftd.simulator.world.clock import Process, World

#: The read levels that must be linearizable.
FRESH = (ReadLevel.LEASE, ReadLevel.LINEARIZABLE, ReadLevel.STRONG)

#: The tolerance for log timestamps, which are rounded to whole milliseconds.
_ROUNDED = 1.001

#: For each key, the indexes of all its changes and its value after each change.
_Changes: TypeAlias = "dict[str, tuple[list[int], list[str | None]]]"


@frozen
class Read:
    """The result of a read: the key's value, or ``None`` if the key is absent."""

    found: Versioned | None


@define(eq=False)
class Operation:
    """A client's request and its response."""

    #: The client's name; each client has one request at a time.
    client: str
    key: str
    #: The command, or the level at which the key is to be read.
    request: Write | ReadLevel
    #: When the request began: in seconds, and as a position in the sequence of all
    #: requests and responses.
    invoked: float
    invoked_as: int
    #: The same for the response; ``None`` if there was none.
    returned: float | None = None
    returned_as: int | None = None
    outcome: Applied | Read | Refusal | None = None
    #: The server that it was first sent to.
    server: str = ""
    #: The idempotency key that makes a write safe to retry.
    token: str | None = None
    #: Whether any attempt had an unknown outcome. If so, a later error does not prove
    #: that the request had no effect.
    is_unsure: bool = False

    def __str__(self) -> str:
        """Describe the request and its response for error messages."""
        request = repr(self.request)
        if len(request) >= 99:
            request = request[:99] + "..."
        return (
            f"the request by {self.client} at {self.invoked:.4f} s for {self.key}, "
            f"{request}, {self.outcome!r:.120}"
        )

    @property
    def command(self) -> Command | None:
        """The command that this write sends, or ``None`` if the operation is a read."""
        if isinstance(self.request, ReadLevel):
            return None
        return (
            self.request if self.token is None else Idempotent(self.token, self.request)
        )

    @property
    def is_fresh_read(self) -> bool:
        """Whether this is a read that must be linearizable."""
        return isinstance(self.request, ReadLevel) and self.request in FRESH


@define
class _Order:
    """A model of the store that replays all committed commands in order."""

    committed: Mapping[int, Entry]
    changes: _Changes = field(factory=dict)
    #: How many times each command was committed.
    times: dict[bytes, int] = field(factory=dict)
    #: The index and the bytes of each write in the log, retries included.
    places: set[tuple[int, bytes]] = field(factory=set)
    #: The correct result of each write that had an effect, by its index and its bytes.
    results: dict[tuple[int, bytes], object] = field(factory=dict)
    #: The result of the first write with each token.
    tokens: dict[str, object] = field(factory=dict)
    #: The latest timestamp in the log, and the expiry time of each key.
    clock: int = 0
    deadlines: dict[str, int] = field(factory=dict)
    #: Each timestamp in the log, with the command that carries it.
    told: list[tuple[int, bytes]] = field(factory=list)
    #: Counts of expired keys, and of batched writes by kind.
    seen: Counter[str] = field(factory=Counter)

    def read_log(self, keys: Sequence[str]) -> None:
        """Replay the committed log, starting with all ``keys`` absent."""
        for key in keys:
            self.changes[key] = ([0], [None])
        for index in sorted(self.committed):
            payload = self.committed[index].payload
            if not isinstance(payload, bytes):
                continue
            command = decode_command(payload)
            if not isinstance(command, Timestamped):
                require(
                    not any(needs_time(write) for _, write in _writes_in(command)),
                    f"entry {index} sets a key with a TTL, but has no timestamp",
                )
                self._read_writes(index, command)
                continue
            self.clock = max(self.clock, command.now)
            self.told.append((command.now, payload))
            if command.command is None:
                self._expire(index)
            else:
                self._read_writes(index, command.command)

    def _read_writes(self, index: int, command: Command) -> None:
        """Replay the writes of one log entry in the model."""
        writes = _writes_in(command)
        _check_independent(index, [write for _, write in writes])
        budget = command.result_bytes if isinstance(command, Batch) else inf
        for token, write in writes:
            is_retry = token in self.tokens
            if len(writes) > 1:
                kind = "retry" if is_retry else type(write).__name__.lower()
                self.seen[f"batched {kind}"] += 1
            result = (
                self.tokens[token] if token in self.tokens else self._dry_run(write)
            )
            if _size_of(result) > budget:
                self.seen["skipped in a batch"] += 1
                continue
            budget -= _size_of(result)
            encoded = encode_command(
                write if token is None else Idempotent(token, write)
            )
            self.times[encoded] = self.times.get(encoded, 0) + 1
            self.places.add((index, encoded))
            if not is_retry:
                result = self.results[index, encoded] = self._apply(index, write)
                if token is not None:
                    self.tokens[token] = result

    def _dry_run(self, write: Write) -> object:
        """Return the result that a transaction would have, without applying it."""
        if not isinstance(write, Transaction):
            return None
        trial = _Order({})
        for key, (indexes, values) in self.changes.items():
            trial.changes[key] = indexes[-1:], values[-1:]
        return trial._apply(0, write)

    def _apply(self, index: int, command: Write | Part) -> object:
        match command:
            case Set(pairs, ttl):
                for key, value in pairs:
                    self._changed(key, index, value)
                    if ttl is not None:
                        self.deadlines[key] = self.clock + ttl
                return None
            case Delete(key):
                was_there = self._latest(key) is not None
                self._changed(key, index, None)
                return was_there
            case Get(key):
                return self._latest(key)
            case Transaction(conditions, then, otherwise):
                holds = all(map(self._holds, conditions))
                results = [
                    self._apply(index, one) for one in (then if holds else otherwise)
                ]
                return TransactionResult(holds, tuple(results))  # type: ignore[arg-type]
            case _:
                raise TypeError(
                    f"unexpected command, which no simulated client sends: {command}"
                )

    def _latest(self, key: str) -> Versioned | None:
        indexes, values = self.changes[key]
        return None if values[-1] is None else Versioned(values[-1], indexes[-1])

    def _holds(self, condition: Condition) -> bool:
        found = self._latest(condition.key)
        match condition:
            case Absent():
                return found is None
            case HasValue(value=value):
                return found is not None and found.value == value
            case _:
                raise TypeError(
                    "unexpected condition, which no simulated client sends: "
                    f"{condition}"
                )

    def _changed(self, key: str, index: int, value: str | None) -> None:
        indexes, values = self.changes[key]
        indexes.append(index)
        values.append(value)
        self.deadlines.pop(key, None)

    def _expire(self, index: int) -> None:
        due = [
            key for key, deadline in self.deadlines.items() if deadline <= self.clock
        ]
        require(
            len(due) <= EXPIRED_AT_ONCE,
            lambda: (
                f"entry {index} is an expiry command that cannot remove all the keys "
                "that are due"
            ),
        )
        for key in due:
            self._changed(key, index, None)
        self.seen["keys expired"] += len(due)

    def seen_by(self, operation: Operation, since: int) -> int:
        """
        Return the first log index from ``since`` on that explains a read's result.

        That is an index at which the key had the value that the read returned.

        :param since: the latest index that any client had observed when the read began.
            A linearizable read must not return an older state.
        """
        assert isinstance(operation.outcome, Read)
        found = operation.outcome.found
        indexes, values = self.changes[operation.key]
        if found is not None:
            position = bisect_right(indexes, found.index) - 1
            require(
                (indexes[position], values[position]) == (found.index, found.value),
                lambda: f"{operation} read a value that was never written",
            )
            first = position
        else:
            first = 0
        for position in range(first, len(indexes)):
            is_last = position == len(indexes) - 1
            if (is_last or indexes[position + 1] > since) and (
                position == first if found is not None else values[position] is None
            ):
                return max(since, indexes[position])
        require(
            not operation.is_fresh_read,
            lambda: (
                f"{operation} returned data older than entry {since}, which had "
                "already been observed"
            ),
        )
        return since


def _writes_in(command: Command) -> list[tuple[str | None, Write]]:
    """Return the client writes in a command, each with its idempotency key."""
    match command:
        case Batch(writes):
            return [(each.token, each.write) for each in writes]
        case Idempotent(token, Set() | Delete() | Transaction() as write):
            return [(token, write)]
        case Set(pairs, ttl):
            # A simulated client sets one key at a time.
            return [(None, Set((pair,), ttl)) for pair in pairs]
        case Delete() | Transaction():
            return [(None, command)]
        case _:
            raise TypeError(
                f"unexpected command, which no simulated client sends: {command}"
            )


def _check_independent(index: int, writes: Sequence[Write]) -> None:
    """Check that no write changes a key used by another write in the same entry."""
    for one, other in permutations(writes, 2):
        shared = _keys_of(one, changed_only=True) & _keys_of(other, changed_only=False)
        if shared:
            raise InvariantViolated(
                f"two writes that share entry {index} conflict: one changes "
                f"{min(shared)}, and the other changes or reads it"
            )


def _keys_of(part: Write | Part, *, changed_only: bool) -> set[str]:
    """Return the keys that a write uses, without reusing the batching code."""
    match part:
        case Set(pairs):
            return {key for key, _ in pairs}
        case Get(key):
            return set() if changed_only else {key}
        case Transaction(conditions, then, otherwise):
            keys = set() if changed_only else {each.key for each in conditions}
            for operation in (*then, *otherwise):
                keys |= _keys_of(operation, changed_only=changed_only)
            return keys
        case _:
            return {part.key}


def _size_of(result: object) -> int:
    """Return the total size in bytes of the (ASCII) values in a result."""
    found = result.results if isinstance(result, TransactionResult) else ()
    return sum(
        INDEX_BYTES + len(each.value) for each in found if isinstance(each, Versioned)
    )


@define(eq=False)
class Stamps:
    """
    Records the virtual time at which each command received its timestamp.

    Key expiry depends only on the timestamps in the log. The difference between any two
    timestamps must not exceed the virtual time that passed between the moments they
    were assigned. This guarantees that no key expires before its TTL has elapsed, no
    matter when a client set the key.
    """

    world: World
    #: The first and last time at which each encoded command was stamped.
    _first: dict[bytes, float] = field(factory=dict)
    _last: dict[bytes, float] = field(factory=dict)
    #: The clock rates of all processes.
    _rates: set[float] = field(factory=set)

    def recorded(
        self, process: Process, stamp: Callable[[bytes], bytes | None]
    ) -> Callable[[bytes], bytes | None]:
        """Wrap the ``stamp`` function to record when it timestamps each command."""
        self._rates.add(process.rate)

        def watched(command: bytes) -> bytes | None:
            stamped = stamp(command)
            if stamped is not None and isinstance(decode_command(stamped), Timestamped):
                self._first.setdefault(stamped, self.world.now)
                self._last[stamped] = self.world.now
            return stamped

        return watched

    def check(self, told: Sequence[tuple[int, bytes]]) -> None:
        """
        Check that the log's timestamps neither decrease nor advance too fast.

        They must not advance faster than the servers' clocks. That rule is checked only
        if all clocks run at the same rate, since there is no exact bound otherwise.

        :param told: each timestamp in the log with its command, in log order.
        :raises InvariantViolated: if either rule is broken.
        """
        for (before, _), (now, _) in pairwise(told):
            require(
                now >= before,
                f"the cluster's clock went back from {before} ms to {now} ms",
            )
        if len(self._rates) > 1:
            return
        [rate] = self._rates
        #: The smallest lead of any timestamp over the clocks so far, in milliseconds.
        least = inf
        for now, command in told:
            ahead = now - self._last[command] * rate * 1000
            require(
                ahead <= least + _ROUNDED,
                f"the cluster's clock reached {now} ms, {ahead - least:.1f} ms ahead "
                "of real time, so keys expire too early",
            )
            least = min(least, now - self._first[command] * rate * 1000)


def check_history(
    operations: Sequence[Operation],
    committed: Mapping[int, Entry],
    keys: Sequence[str],
    stamps: Stamps | None = None,
) -> Counter[str]:
    """
    Check the clients' responses against the committed log.

    ``committed`` maps each log index to its entry.

    :return: how many keys have expired, and how many writes of each kind were batched.
    :raises InvariantViolated: if a response is inconsistent with the log.
    """
    order = _Order(committed)
    order.read_log(keys)
    if stamps is not None:
        stamps.check(order.told)
    moments: list[tuple[int, bool, Operation]] = []
    for operation in operations:
        moments.append((operation.invoked_as, False, operation))
        if operation.returned_as is not None:
            moments.append((operation.returned_as, True, operation))
        if operation.command is not None:
            _check_write(operation, operation.command, order)
    moments.sort(key=lambda moment: moment[0])
    #: The highest index in any response so far, and its value when each request began.
    known = 0
    known_before: dict[Operation, int] = {}
    for _, is_return, operation in moments:
        match operation.outcome:
            case _ if not is_return:
                known_before[operation] = known
            case Applied(index=index):
                before = known_before[operation]
                if index <= before:
                    raise InvariantViolated(
                        f"{operation} is not linearizable: it took effect before "
                        f"entry {before}, which a client had already observed when "
                        "the operation began"
                    )
                known = max(known, index)
            case Read():
                seen = order.seen_by(operation, known_before[operation])
                if operation.is_fresh_read:
                    known = max(known, seen)
    return order.seen


def _check_write(operation: Operation, command: Command, order: _Order) -> None:
    encoded = encode_command(command)
    times = order.times.get(encoded, 0)
    is_unique = not isinstance(command, Delete)
    require(
        times <= 1 or isinstance(command, Delete | Idempotent),
        lambda: f"{operation} was applied {times} times",
    )
    match operation.outcome:
        case Applied(index=index, result=result):
            require(
                (index, encoded) in order.places,
                lambda: f"{operation} was acknowledged but is not in the log",
            )
            require(
                (index, encoded) in order.results,
                lambda: (
                    f"{operation} was acknowledged with the index of an entry that "
                    "skipped it as a duplicate"
                ),
            )
            require(
                result == order.results[index, encoded],
                lambda: (
                    f"{operation} returned the wrong result; expected "
                    f"{order.results[index, encoded]}"
                ),
            )
        case Refusal(is_unknown=False):
            require(
                not times or not is_unique,
                lambda: f"{operation} was refused but is in the log",
            )
