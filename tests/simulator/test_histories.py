"""Checking the responses to clients against the committed log."""

import pytest
from attrs import evolve

from hraftd.interfaces import Applied
from hraftd.node.gateway.reads import ReadLevel
from hraftd.node.kv.codec import encode_command
from hraftd.node.kv.commands import (
    Command,
    Delete,
    Get,
    Idempotent,
    Set,
    Transaction,
    Write,
)
from hraftd.node.kv.conditions import HasValue
from hraftd.node.kv.results import TransactionResult
from hraftd.node.kv.store import Versioned
from hraftd.raft.invariants import InvariantViolated
from hraftd.raft.messages import Entry, NoOp
from hraftd.server.requests.error_codes import ErrorCode
from hraftd.server.requests.refusals import Refusal, unavailable, unknown
from hraftd.testing.testbed.checks.histories import check_history
from hraftd.testing.testbed.checks.linearizability import Operation, Read
from tests.simulator.linearizable import must_be_linearizable


def write(value: int) -> Set:
    """Return a command for the key of all these tests."""
    return Set((("k", str(value)),))


def log(*commands: Command) -> dict[int, Entry]:
    """Return a committed log: a no-op, and these commands from index 2 on."""
    entries = [Entry(1, 1, NoOp())]
    for index, command in enumerate(commands, 2):
        entries.append(Entry(index, 1, encode_command(command)))
    return {entry.index: entry for entry in entries}


def done(
    request: Write | ReadLevel, outcome: object, began: int, ended: int | None
) -> Operation:
    """Return an operation with the given start and end times."""
    return Operation(
        f"c{began}",
        "k",
        request,
        began,
        began,
        ended,
        ended,
        outcome,  # type: ignore[arg-type]
    )


COMMITTED = log(write(1), write(2), Delete("k"), write(3))

#: A correct sequential history, with one write that is never answered.
RIGHT = [
    done(write(1), Applied(2, None), 1, 2),
    done(ReadLevel.LINEARIZABLE, Read(Versioned("1", 2)), 3, 4),
    done(write(2), unknown("?"), 5, 6),
    done(Delete("k"), Applied(4, True), 7, 8),
    done(ReadLevel.STRONG, Read(None), 9, 10),
    done(ReadLevel.NONE, Read(Versioned("2", 3)), 11, 12),
    done(write(3), Applied(5, None), 13, 14),
    done(write(4), unavailable(ErrorCode.NO_LEADER, "no"), 15, 16),
    done(write(5), None, 17, None),
]


def test_correct_history_is_accepted() -> None:
    """Weak reads may be old; writes with an unknown outcome may be in the log."""
    check_history(RIGHT, COMMITTED)
    must_be_linearizable(RIGHT)


def test_read_concurrent_with_a_write_may_see_either_value() -> None:
    """It must not see the old value after another read has seen the new one."""
    fresh = ReadLevel.LINEARIZABLE
    beside = [
        done(write(1), Applied(2, None), 1, 9),
        done(fresh, Read(None), 2, 3),
        done(fresh, Read(Versioned("1", 2)), 4, 5),
    ]
    check_history(beside, log(write(1)))
    with pytest.raises(InvariantViolated, match="older than entry 2"):
        check_history([*beside, done(fresh, Read(None), 6, 7)], log(write(1)))


@pytest.mark.parametrize(
    ("operation", "sentence"),
    [
        (done(ReadLevel.STRONG, Read(Versioned("2", 3)), 20, 21), "older than"),
        (done(ReadLevel.STRONG, Read(None), 20, 21), "older than"),
        (done(ReadLevel.NONE, Read(Versioned("9", 5)), 20, 21), "never written"),
        (done(ReadLevel.NONE, Read(Versioned("3", 4)), 20, 21), "never written"),
        (done(write(4), Applied(6, None), 20, 21), "not in the log"),
        (done(write(1), Applied(2, None), 20, 21), "took effect before entry"),
        (done(write(3), unavailable(ErrorCode.NO_LEADER, "no"), 20, 21), "was refused"),
        (done(write(3), Refusal(ErrorCode.NOT_LEADER, "no"), 20, 21), "was refused"),
        (done(Delete("k"), Applied(4, False), 1, 21), "wrong result"),
    ],
)
def test_incorrect_responses_are_detected(operation: Operation, sentence: str) -> None:
    """Stale or invented values, lost writes, and declined writes that happened."""
    with pytest.raises(InvariantViolated, match=sentence):
        check_history([*RIGHT, operation], COMMITTED)


def test_write_applied_twice_is_detected() -> None:
    """A write that was requested once must be in the log once (fluree 1839)."""
    twice = log(write(1), write(1))
    with pytest.raises(InvariantViolated, match="applied 2 times"):
        check_history([done(write(1), Applied(2, None), 1, 2)], twice)


def test_linearizability_checker_detects_stale_reads_without_the_log() -> None:
    """It reaches the same verdict without knowing the log."""
    old = done(ReadLevel.STRONG, Read(Versioned("2", 3)), 20, 21)
    with pytest.raises(AssertionError, match="no order"):
        must_be_linearizable([*RIGHT, old])
    must_be_linearizable([*RIGHT, evolve(old, request=ReadLevel.NONE)])


def cas(expected: str, value: str) -> Transaction:
    """Return a write that depends on what the key holds."""
    return Transaction((HasValue("k", expected),), (Set((("k", value),)),), (Get("k"),))


AGAIN = Idempotent("token", cas("1", "2"))
#: The retry finds another value, and changes nothing.
RETRIED = log(write(1), AGAIN, AGAIN, cas("1", "9"))
DONE = TransactionResult(succeeded=True, results=(None,))
REFUSED = TransactionResult(succeeded=False, results=(Versioned("2", 3),))


@pytest.mark.parametrize(
    ("command", "idempotency_key", "outcome", "sentence"),
    [
        (AGAIN.command, "token", Applied(3, DONE), None),
        (cas("1", "9"), None, Applied(5, REFUSED), None),
        (AGAIN.command, "token", Applied(4, DONE), "skipped it as a duplicate"),
        (AGAIN.command, "token", Applied(3, REFUSED), "returned the wrong result"),
        (cas("1", "9"), None, Applied(5, DONE), "returned the wrong result"),
        (
            AGAIN.command,
            "token",
            unavailable(ErrorCode.NO_LEADER, "no"),
            "refused but is in the log",
        ),
        (AGAIN.command, "other", Applied(3, DONE), "not in the log"),
    ],
)
def test_retried_write_must_take_effect_only_once(
    command: Write, idempotency_key: str | None, outcome: object, sentence: str | None
) -> None:
    """
    The first entry with an idempotency key determines both the state and the
    response.
    """
    operation = evolve(done(command, outcome, 1, 2), idempotency_key=idempotency_key)
    history = [operation, done(ReadLevel.STRONG, Read(Versioned("2", 3)), 3, 4)]
    if sentence is None:
        check_history(history, RETRIED)
    else:
        with pytest.raises(InvariantViolated, match=sentence):
            check_history(history, RETRIED)
