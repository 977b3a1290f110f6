"""
Checks the clients' responses against the committed log.

The log is replayed on a :mod:`~hraftd.testing.testbed.checks.model` of the store. An
acknowledged write must be in the log with the result that its client got, a rejected
write must not be, and no write may be applied twice. The responses must also be in an
order that respects real time (:mod:`~hraftd.testing.testbed.checks.linearizability`).
"""

from __future__ import annotations

from collections import Counter
from itertools import pairwise, permutations
from math import inf
from typing import TYPE_CHECKING

from attrs import define, field

from hraftd.common.tuning import DEFAULT_TUNING
from hraftd.interfaces import Applied
from hraftd.node.kv.codec import decode_command, encode_command
from hraftd.node.kv.commands import (
    Batch,
    Delete,
    Get,
    Idempotent,
    Set,
    Timestamped,
    Transaction,
)
from hraftd.node.kv.declarations import needs_time
from hraftd.node.kv.records import INDEX_BYTES, Versioned
from hraftd.node.kv.results import TransactionResult
from hraftd.raft.invariants import InvariantViolated, require
from hraftd.server.requests.refusals import Refusal
from hraftd.testing.testbed.checks.linearizability import check_order
from hraftd.testing.testbed.checks.model import Model

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence

    from hraftd.node.kv.commands import Command, Write
    from hraftd.node.kv.commands import Operation as Part
    from hraftd.raft.messages import Entry
    from hraftd.testing.testbed.checks.linearizability import Operation
    from hraftd.testing.testbed.clock import Process, World

#: The tolerance for log timestamps, which are rounded to whole milliseconds.
_ROUNDED = 1.001


@define
class _Order:
    """Replays all committed commands in order, on a model of the store."""

    committed: Mapping[int, Entry]
    model: Model = field(factory=Model)
    #: How many times each command was committed.
    times: dict[bytes, int] = field(factory=dict)
    #: The index and the bytes of each write in the log, retries included.
    places: set[tuple[int, bytes]] = field(factory=set)
    #: The correct result of each write that had an effect, by its index and its bytes.
    results: dict[tuple[int, bytes], object] = field(factory=dict)
    #: The result of the first write with each token.
    idempotency_keys: dict[str, object] = field(factory=dict)
    #: Each timestamp in the log, with the command that carries it.
    stamps_in_log: list[tuple[int, bytes]] = field(factory=list)
    #: Counts of expired keys, and of batched writes by kind.
    seen: Counter[str] = field(factory=Counter)

    def read_log(self) -> None:
        """Replay the committed log."""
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
            self.model.clock = max(self.model.clock, command.now)
            self.stamps_in_log.append((command.now, payload))
            if command.command is None:
                self._expire(index)
            else:
                self._read_writes(index, command.command)

    def _read_writes(self, index: int, command: Command) -> None:
        """Replay the writes of one log entry in the model."""
        writes = _writes_in(command)
        check_independent(index, [write for _, write in writes])
        budget = command.result_bytes if isinstance(command, Batch) else inf
        for idempotency_key, write in writes:
            is_retry = idempotency_key in self.idempotency_keys
            if len(writes) > 1:
                kind = "retry" if is_retry else type(write).__name__.lower()
                self.seen[f"batched {kind}"] += 1
            result = (
                self.idempotency_keys[idempotency_key]
                if idempotency_key in self.idempotency_keys
                else self._dry_run(write)
            )
            if _size_of(result) > budget:
                self.seen["skipped in a batch"] += 1
                continue
            budget -= _size_of(result)
            encoded = encode_command(
                write if idempotency_key is None else Idempotent(idempotency_key, write)
            )
            self.times[encoded] = self.times.get(encoded, 0) + 1
            self.places.add((index, encoded))
            if not is_retry:
                result = self.results[index, encoded] = self.model.apply(index, write)
                if idempotency_key is not None:
                    self.idempotency_keys[idempotency_key] = result

    def _dry_run(self, write: Write) -> object:
        """Return the result that a transaction would have, without applying it."""
        if not isinstance(write, Transaction):
            return None
        return Model.of(self.model.state()).apply(0, write)

    def _expire(self, index: int) -> None:
        model = self.model
        due = [key for key, time in model.deadlines.items() if time <= model.clock]
        require(
            len(due) <= DEFAULT_TUNING.shared.expired_at_once,
            lambda: (
                f"entry {index} is an expiry command that cannot remove all the keys "
                "that are due"
            ),
        )
        for key in due:
            model.record(key, index, None)
        self.seen["keys expired"] += len(due)


def _writes_in(command: Command) -> list[tuple[str | None, Write]]:
    """Return the client writes in a command, each with its idempotency key."""
    match command:
        case Batch(writes):
            return [(each.idempotency_key, each.write) for each in writes]
        case Idempotent(idempotency_key, Set() | Delete() | Transaction() as write):
            return [(idempotency_key, write)]
        case Set(pairs, ttl):
            # A simulated client sets one key at a time.
            return [(None, Set((pair,), ttl)) for pair in pairs]
        case Delete() | Transaction():
            return [(None, command)]
        case _:
            raise TypeError(
                f"unexpected command, which no simulated client sends: {command}"
            )


def check_independent(index: int, writes: Sequence[Write]) -> None:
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

    def check(self, stamps_in_log: Sequence[tuple[int, bytes]]) -> None:
        """
        Check that the log's timestamps neither decrease nor advance too fast.

        They must not advance faster than the servers' clocks. That rule is checked only
        if all clocks run at the same rate, since there is no exact bound otherwise.

        :param stamps_in_log: each timestamp in the log with its command, in log order.
        :raises InvariantViolated: if either rule is broken.
        """
        for (before, _), (now, _) in pairwise(stamps_in_log):
            require(
                now >= before,
                f"the cluster's clock went back from {before} ms to {now} ms",
            )
        if len(self._rates) > 1:
            return
        [rate] = self._rates
        #: The smallest lead of any timestamp over the clocks so far, in milliseconds.
        least = inf
        for now, command in stamps_in_log:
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
    stamps: Stamps | None = None,
) -> Counter[str]:
    """
    Check the clients' responses against the committed log.

    ``committed`` maps each log index to its entry.

    :return: how many keys have expired, and how many writes of each kind were batched.
    :raises InvariantViolated: if a response is inconsistent with the log.
    """
    order = _Order(committed)
    order.read_log()
    if stamps is not None:
        stamps.check(order.stamps_in_log)
    for operation in operations:
        if operation.command is not None:
            _check_write(operation, operation.command, order)
    check_order(operations, order.model)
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
