"""
The checker accepts exactly the histories that a single copy could produce.

Handwritten histories come first, then histories from a real register, then the same
with one stale answer. Last come small arbitrary histories, on which it must agree with
a brute-force checker.
"""

import math
import random
from itertools import combinations, permutations
from typing import TYPE_CHECKING, Any

import pytest
from attrs import evolve, frozen
from hypothesis import given, settings
from hypothesis import strategies as st

from tests.tools.linearizability import (
    CompareAndSet,
    Delete,
    Failed,
    Ok,
    Operation,
    Read,
    Undecided,
    Unknown,
    Write,
    check,
)

if TYPE_CHECKING:
    from collections.abc import Callable, Hashable, Iterator, Sequence

    from tests.tools.linearizability import Action, Outcome

pytestmark = pytest.mark.release

KEY = "k"


def history(*told: str) -> list[Operation]:
    """
    Parse operations on one key: `client invoked responded action outcome`.

    An action is `w1`, `d`, `r` or `c1:2`, with `-` for no value. An outcome is `fail`,
    `?`, `ok`, `yes`, `no` or the value that was read, optionally followed by an index
    such as `@5`.
    """
    words = {"-": None, "yes": True, "no": False, "ok": None}
    operations = []
    for line in told:
        client, invoked, responded, what, came, *at = line.split()
        action: Action
        match what[0], what[1:].split(":"):
            case "w", [value]:
                action = Write(value)
            case "d", _:
                action = Delete()
            case "r", _:
                action = Read()
            case _, [expected, new]:
                action = CompareAndSet(words.get(expected, expected), new)
        outcome: Outcome
        match came:
            case "fail":
                outcome = Failed()
            case "?":
                outcome = Unknown()
            case answer:
                outcome = Ok(words.get(answer, answer))
        operations.append(
            Operation(
                client,
                KEY,
                action,
                outcome,
                int(invoked),
                math.inf if responded == "-" else int(responded),
                index=int(at[0][1:]) if at else None,
            )
        )
    return operations


GOOD = {
    "nothing": "",
    "absent at first": "a 0 1 r -",
    "read what was written": "a 0 1 w1 ok, b 2 3 r 1",
    "a read during a write, the value before": "a 0 9 w1 ok, b 2 3 r -",
    "a read during a write, the value after": "a 0 9 w1 ok, b 2 3 r 1",
    "equal times overlap": "a 0 2 w1 ok, b 2 3 r -",
    "two writes at once, either last": "a 0 9 w1 ok, b 0 9 w2 ok, c 10 11 r 1",
    "failed write not seen": "a 0 1 w1 ok, b 2 3 w2 fail, c 4 5 r 1",
    "unknown write never seen": "a 0 1 w1 ok, b 2 - w2 ?, c 4 5 r 1",
    "unknown write seen late": (
        "a 0 1 w1 ok, b 2 3 w2 ?, c 4 5 r 1, c 6 7 r 1, c 8 9 r 2"
    ),
    "unknown write seen after another write": (
        "b 2 3 w2 ?, a 4 5 w1 ok, c 6 7 r 1, c 8 9 r 2"
    ),
    "two unknown writes of one value": (
        "a 0 1 w1 ?, b 0 1 w1 ?, c 2 3 r 1, c 4 5 w2 ok, c 6 7 r 1"
    ),
    "unknown read": "a 0 1 w1 ok, b 2 3 r ?",
    "deleted": "a 0 1 w1 ok, a 2 3 d yes, a 4 5 r -, a 6 7 d no",
    "untold delete": "a 0 1 d ok, a 2 3 w1 ok, a 4 5 d ok, a 6 7 r -",
    "unknown delete seen late": "a 0 1 w1 ok, a 2 3 d ?, a 4 5 r 1, a 6 7 r -",
    "delete of what an unknown write left": "a 0 1 w1 ?, a 2 3 d yes",
    "compare and set": "a 0 1 w1 ok, a 2 3 c1:2 yes, a 4 5 c1:3 no, b 6 7 r 2",
    "compare with nothing": "a 0 1 c-:1 yes, a 2 3 c-:2 no, a 4 5 r 1",
    "unknown compare and set": "a 0 1 w1 ok, a 2 3 c1:2 ?, b 4 5 r 1, b 6 7 r 2",
    "a chain of unknowns": (
        "a 0 1 c2:3 ?, b 0 1 w1 ?, c 0 1 c1:2 ?, d 4 5 r -, d 6 7 r 3"
    ),
    "the other unknown write was deleted": (
        "a 0 - w1 ?, b 0 - w2 ?, c 2 3 d yes, c 4 5 r -, c 6 7 r 1"
    ),
    "refused because of an unknown write": "a 0 1 w1 ?, a 2 3 c-:2 no, b 4 5 r 1",
    "in the order of the log": (
        "a 0 9 w1 ok @5, b 0 9 w2 ok @4, c 10 11 r 1 @5, c 12 13 r 1 @7"
    ),
    "a refusal after what a read saw": "a 0 1 w1 ok @5, a 2 3 c2:3 no @9, b 4 5 r 1 @5",
}

#: Non-linearizable histories, and the operations at which they become impossible.
BAD = {
    "stale read": ("a 0 1 w1 ok, a 2 3 w2 ok, b 4 5 r 1", [2]),
    "lost write": ("a 0 1 w1 ok, b 2 3 r -, b 4 5 r 1", [1]),
    "a value never written": ("a 0 1 w1 ok, b 2 3 r 7, b 4 5 r 1", [1]),
    "a value not written yet": ("b 0 1 r 1, a 2 3 w1 ok", [0]),
    "back and forth between two readers": ("a 0 9 w1 ok, b 1 2 r 1, c 3 4 r -", [2]),
    "two readers in two orders": (
        "a 0 9 w1 ok, b 0 9 w2 ok, c 1 2 r 1, d 3 4 r 2, c 5 6 r 1",
        [4],
    ),
    "a value that comes back": (
        "a 0 9 w1 ok, c 1 2 r 1, a 10 11 w2 ok, c 12 13 r 1",
        [3],
    ),
    "failed write seen": ("a 0 1 w1 fail, b 2 3 r 1", [1]),
    "failed delete seen": ("a 0 1 w1 ok, a 2 3 d fail, b 4 5 r -", [2]),
    "failed compare and set seen": ("a 0 1 c-:1 fail, b 4 5 r 1", [1]),
    "unknown write seen, then gone": (
        "a 0 1 w1 ok, b 2 3 w2 ?, c 4 5 r 2, c 6 7 r 1",
        [3],
    ),
    "unknown write seen twice": ("a 0 1 w1 ?, c 2 3 r 1, c 4 5 w2 ok, c 6 7 r 1", [3]),
    "unknown write before its call": ("c 0 1 r 1, a 2 3 w1 ?", [0]),
    "deleted and still there": ("a 0 1 w1 ok, a 2 3 d yes, b 4 5 r 1", [2]),
    "untold delete without effect": ("a 0 1 w1 ok, a 2 3 d ok, b 4 5 r 1", [2]),
    "deleted twice": ("a 0 1 w1 ok, a 2 3 d yes, b 4 5 d yes", [2]),
    "deleted twice at once": ("a 0 1 w1 ok, a 2 9 d yes, b 2 9 d yes", [1, 2]),
    "nothing to delete though there was": ("a 0 1 w1 ok, a 2 3 d no", [1]),
    "set against expectation": ("a 0 1 w1 ok, a 2 3 c2:3 yes", [1]),
    "refused though as expected": ("a 0 1 w1 ok, a 2 3 c1:3 no", [1]),
    "two that both were first": ("a 0 9 c-:1 yes, b 0 8 c-:2 yes", [0]),
    "refused and set": ("a 0 1 w1 ok, a 2 3 c2:3 no, a 4 5 r 3", [2]),
    "a chain of unknowns broken": (
        "b 0 1 w1 ?, c 0 1 c1:2 ?, d 2 3 r 2, d 4 5 r 1",
        [3],
    ),
    "a chain of unknowns not begun": ("b 0 1 c2:3 ?, d 2 3 r 3, c 4 5 w2 ?", [1]),
    "against the order of the log": (
        "a 0 9 w1 ok @5, b 0 9 w2 ok @4, c 10 11 r 2",
        [2],
    ),
    "read from before the write": ("a 0 1 w1 ok @5, c 2 3 r 1 @4", [1]),
    "one index for two": ("a 0 1 w1 ok @5, c 2 3 w2 ok @5", [1]),
    "index zero": ("a 0 1 w1 ok @0, c 2 3 w2 ok @0", [1]),
    "write from before a read": ("a 0 1 r - @5, c 2 3 w2 ok @5", [1]),
}


class TestHandWrittenHistories:
    """Histories whose verdict is obvious."""

    @pytest.mark.parametrize("told", GOOD.values(), ids=GOOD)
    def test_linearizable_history_is_accepted(self, told: str) -> None:
        """The order in which its operations are listed does not matter."""
        operations = history(*told.split(", ")) if told else []
        assert check(operations) is None
        assert check(operations[::-1]) is None

    @pytest.mark.parametrize(("told", "lines"), BAD.values(), ids=BAD)
    def test_non_linearizable_history_is_rejected(
        self, told: str, lines: list[int]
    ) -> None:
        """The violation names the answer at which it became impossible."""
        operations = history(*told.split(", "))
        for given_order in (operations, operations[::-1]):
            violation = check(given_order)
            assert violation is not None
            told_lines = str(violation).splitlines()
            marked = {line[2:] for line in told_lines if line.startswith(">")}
            assert marked == {str(operations[line]) for line in lines}

    def test_keys_are_checked_independently(self) -> None:
        """The violation names the offending key."""
        bad = [evolve(each, key="bad") for each in history("a 0 1 w1 ok", "a 2 3 r 2")]
        good = [
            evolve(each, key="good") for each in history("a 0 1 w2 ok", "a 2 3 r 2")
        ]
        violation = check(good + bad)
        assert violation is not None
        assert violation.key == "bad"
        assert violation.prefix == tuple(bad)
        assert check(good) is None

    def test_violation_report_lists_the_operations_leading_up_to_it(self) -> None:
        """
        It has one line per operation up to the violation. Later operations are omitted,
        and later answers are shown as unknown.
        """
        violation = check(
            history(
                "a 0 3 w1 ok @7",
                "b 4 5 d fail",
                "d 4 30 w3 ok @9",
                "c 5 6 c-:2 ?",
                "d 6 - r ?",
                "a 10 12 r 5",
                "b 13 20 r 1",
            )
        )
        assert str(violation).splitlines() == [
            "key 'k': no order explains these operations",
            "           0 .. 3          client a      write '1' -> ok at index 7",
            "           4 .. 5          client b      delete -> failed",
            "           4 ..            client d      write '3' -> unknown",
            "           5 .. 6          client c      cas None, '2' -> unknown",
            ">         10 .. 12         client a      read -> '5'",
        ]

    @pytest.mark.parametrize(
        "told",
        [
            "a 2 1 w1 ok",
            "a 0 - w1 ok",
            "a 0 1 w1 yes",
            "a 0 1 d 5",
            "a 0 1 c1:2 ok",
            "a 0 1 w1 ? @5",
            "a 0 1 w1 fail @5",
        ],
    )
    def test_operation_with_an_impossible_response_cannot_be_created(
        self, told: str
    ) -> None:
        with pytest.raises(ValueError, match="answer"):
            history(told)

    @pytest.mark.parametrize("action", [Write(None), CompareAndSet("1", None)])
    def test_none_cannot_be_written_as_a_value(self, action: Action) -> None:
        """None stands for a missing key."""
        with pytest.raises(ValueError, match="no value"):
            Operation("a", KEY, action, Unknown(), 0)


@frozen
class Planned:
    """An operation that a client will perform, and how it will turn out."""

    client: int
    key: str
    action: Action
    #: The delays before the call, before it takes effect, and before the answer.
    pauses: tuple[int, int, int]
    #: The outcome that the client sees instead of an answer, if any.
    loss: Failed | Unknown | None
    #: If the answer was lost: how long after that the operation takes effect, if it
    #: ever does.
    late: int | None
    tells_index: bool


def run(plans: Sequence[Planned]) -> list[Operation]:
    """Run the plans on a real register, and return the history."""
    clock: dict[int, int] = {}
    runs = []
    for planned in plans:
        invoked = clock.get(planned.client, 0) + planned.pauses[0]
        effect = invoked + planned.pauses[1]
        clock[planned.client] = responded = effect + planned.pauses[2]
        if planned.loss == Unknown() and planned.late is not None:
            effect = responded + planned.late
        happens = planned.loss is None or (
            planned.loss == Unknown() and planned.late is not None
        )
        runs.append((effect, happens, planned, invoked, responded))
    values: dict[str, Hashable] = {}
    operations = []
    index = 0
    for _, happens, planned, invoked, responded in sorted(runs, key=lambda run: run[0]):
        answer = None
        if happens:
            index += not isinstance(planned.action, Read)
            answer, value = apply(planned.action, values.get(planned.key))
            values[planned.key] = value
        told = planned.loss is None and planned.tells_index
        operations.append(
            Operation(
                planned.client,
                planned.key,
                planned.action,
                planned.loss or Ok(answer),
                invoked,
                responded,
                index=index if told else None,
            )
        )
    return operations


def apply(action: Action, value: Hashable) -> tuple[Hashable, Hashable]:
    """Return what a register answers and the value it has afterwards."""
    match action:
        case Write(new):
            return None, new
        case Delete():
            return value is not None, None
        case CompareAndSet(expected, new):
            return value == expected, new if value == expected else value
        case _:
            return value, value


SPAN = st.integers(0, 4)
LOSSES = st.sampled_from([None, None, None, Failed(), Unknown()])
PLANS = st.lists(
    st.tuples(
        st.integers(0, 5),
        st.sampled_from("kkl"),
        st.sampled_from([Read, Read, Write, Write, Delete, CompareAndSet]),
        st.none() | st.integers(0, 30),
        st.tuples(SPAN, SPAN, SPAN),
        LOSSES,
        st.none() | st.integers(0, 50),
        st.booleans(),
    ),
    max_size=30,
)

#: Ensures that there is a read that can be made stale.
OVERWRITES = [
    (0, "k", kind, None, (1, 1, 1), None, None, False) for kind in (Write, Write, Read)
]


def with_values(plans: Sequence[tuple[Any, ...]], values: int) -> list[Planned]:
    """Return the plans with this many distinct values to write."""
    planned = []
    for number, (client, key, kind, expected, *rest) in enumerate(plans):
        action = {
            Read: Read(),
            Write: Write(number % values),
            Delete: Delete(),
            CompareAndSet: CompareAndSet(
                expected if expected is None else expected % values, number % values
            ),
        }[kind]
        planned.append(Planned(client, key, action, *rest))
    return planned


class TestRegisterHistories:
    """Histories of a register that really is a single copy."""

    @settings(max_examples=200, deadline=None)
    @given(PLANS, st.sampled_from([1, 3, 100]))
    def test_history_of_an_atomic_register_is_always_accepted(
        self, plans: list[Any], values: int
    ) -> None:
        """Each operation takes effect at a single moment, so an order exists."""
        assert check(run(with_values(plans, values))) is None

    @settings(max_examples=200, deadline=None)
    @given(PLANS, st.integers(0))
    def test_a_stale_read_is_always_found(self, plans: list[Any], which: int) -> None:
        """A read never returns a value that was replaced before the read began."""
        operations = run(with_values([*plans, *OVERWRITES], 100))
        stale = list(stale_reads(operations))
        read, value = stale[which % len(stale)]
        operations[read] = evolve(operations[read], outcome=Ok(value))
        violation = check(operations)
        assert violation is not None
        assert check(violation.prefix) == violation


def stale_reads(operations: Sequence[Operation]) -> Iterator[tuple[int, Hashable]]:
    """Yield the position of a read, and a value overwritten before it began."""
    done = [
        each
        for each in operations
        if isinstance(each.outcome, Ok)
        and (isinstance(each.action, Write) or each.outcome.answer is True)
    ]
    for number, read in enumerate(operations):
        if read.action != Read() or not isinstance(read.outcome, Ok):
            continue
        for first in done:
            if isinstance(first.action, Write) and any(
                first.responded < then.invoked and then.responded < read.invoked
                for then in done
                if first.key == then.key == read.key
            ):
                yield number, first.action.value


def load(
    count: int,
    *,
    keys: int,
    clients: int,
    seed: int,
    action: Callable[[random.Random, int], Action],
    indexes: bool = False,
) -> list[Operation]:
    """Return a history of many clients, in which 1% of the answers are lost."""
    rng = random.Random(seed)
    return run(
        [
            Planned(
                number % clients,
                f"k{rng.randrange(keys)}",
                action(rng, number),
                (rng.randint(0, 2), rng.randint(1, 50), rng.randint(1, 50)),
                Unknown() if rng.random() < 0.01 else None,
                rng.choice([None, 0, 10, 1000, 100_000]),
                indexes,
            )
            for number in range(count)
        ]
    )


def unique_values(rng: random.Random, number: int) -> Action:
    """Return reads and writes of values that are new each time."""
    return rng.choice([Read(), Write(number)])


def few_values(rng: random.Random, number: int) -> Action:
    """Return operations of all sorts, with a few values."""
    return rng.choice(
        [
            Read(),
            Read(),
            Write(rng.randrange(5)),
            Delete(),
            CompareAndSet(rng.choice([None, *range(5)]), rng.randrange(5)),
        ]
    )


class TestLongHistories:
    """
    Histories as long as those of a real test, within a budget.

    A step that is never backtracked counts as one configuration. The budgets are per
    key, and about twice what was measured.
    """

    @pytest.mark.parametrize("action", [unique_values, few_values])
    @pytest.mark.parametrize("indexes", [False, True])
    def test_history_of_10_000_operations_on_20_keys_is_checked_within_the_step_limit(
        self, action: Callable[[random.Random, int], Action], indexes: bool
    ) -> None:
        """Two configurations for each of the 500 operations on a key suffice."""
        operations = load(
            10_000, keys=20, clients=30, seed=1, action=action, indexes=indexes
        )
        assert sum(each.outcome == Unknown() for each in operations) > 80
        assert check(operations, budget=1_000) is None

    @pytest.mark.parametrize("indexes", [False, True])
    def test_history_of_30_clients_on_one_key_is_checked_within_the_step_limit(
        self, indexes: bool
    ) -> None:
        """At most 4 steps per operation are needed, even on a single key."""
        operations = load(
            2_000, keys=1, clients=30, seed=1, action=unique_values, indexes=indexes
        )
        assert check(operations, budget=8_000) is None

    def test_history_of_30_clients_reusing_values_is_checked_within_the_step_limit(
        self,
    ) -> None:
        """
        The hardest case, since a hundred unknown operations could explain anything. It
        takes about 20 steps per operation.
        """
        operations = load(2_000, keys=1, clients=30, seed=2, action=few_values)
        assert check(operations, budget=60_000) is None

    def test_stale_read_near_the_end_of_a_long_history_is_found(self) -> None:
        """The search has to try everything before it can report that."""
        operations = load(10_000, keys=20, clients=30, seed=1, action=unique_values)
        of_key = [each for each in operations if each.key == "k7"]
        read, value = list(stale_reads(of_key))[-1]
        of_key[read] = evolve(of_key[read], outcome=Ok(value))
        others = [each for each in operations if each.key != "k7"]
        violation = check(others + of_key, budget=5_000)
        assert violation is not None
        assert violation.key == "k7"
        assert len(violation.prefix) > 400

    def test_unobserved_writes_with_unknown_outcome_do_not_slow_the_search(
        self,
    ) -> None:
        """A hundred unanswered writes neither lengthen the search nor hide a fault."""
        told = [f"u{number} 0 - w{number} ?" for number in range(100)]
        told += ["a 0 1 wx ok", *(f"a {at} {at} r x" for at in range(2, 100))]
        assert check(history(*told), budget=99) is None
        told += ["a 100 101 wy ok", "a 102 103 r x"]
        assert check(history(*told), budget=101) is not None

    def test_search_that_exceeds_the_step_limit_raises_undecided(self) -> None:
        """The search for a shorter prefix also stops where the budget ends."""
        told = ["a 0 1 w1 ok", "a 2 3 w2 ok", "a 4 5 r 2"]
        assert check(history(*told), budget=3) is None
        with pytest.raises(Undecided):
            check(history(*told), budget=2)

    def test_value_that_was_never_written_is_rejected_without_a_search(self) -> None:
        """The violation names the offending answer, whatever the budget."""
        told = history("a 0 1 w1 ok", "a 2 3 r 7", "a 4 5 w3 ok")
        violation = check(told, budget=0)
        assert violation is not None
        assert violation.prefix == tuple(told[:2])


def all_orders_fail(operations: Sequence[Operation]) -> bool:
    """Return whether no order explains a history of one key, by trying all of them."""
    answered = [each for each in operations if isinstance(each.outcome, Ok)]
    unknown = [each for each in operations if isinstance(each.outcome, Unknown)]
    return not any(
        explains(order)
        for count in range(len(unknown) + 1)
        for chosen in combinations(unknown, count)
        for order in permutations([*answered, *chosen])
    )


def explains(order: Sequence[Operation]) -> bool:
    """Return whether running the operations in this order gives their answers."""
    value: Hashable = None
    floor = -1
    latest_call = -math.inf
    for each in order:
        was_answered = isinstance(each.outcome, Ok)
        if was_answered and each.responded < latest_call:
            return False
        latest_call = max(latest_call, each.invoked)
        if each.index is not None and each.index < floor + (each.action != Read()):
            return False
        answer, value = apply(each.action, value)
        if isinstance(each.outcome, Ok):
            untold = each.action == Delete() and each.outcome.answer is None
            if not untold and each.outcome.answer != answer:
                return False
            if each.index is not None and not untold and answer is not False:
                floor = each.index
    return True


def tiny_history(rng: random.Random) -> list[Operation]:
    """Return a few operations with arbitrary answers."""
    operations = []
    for client in range(rng.randint(1, 5)):
        value = rng.choice([1, 2])
        maybe = rng.choice([None, 1, 2])
        action, answer = rng.choice(
            [
                (Read(), maybe),
                (Read(), maybe),
                (Write(value), None),
                (Delete(), rng.choice([None, False, True])),
                (CompareAndSet(maybe, value), rng.choice([False, True])),
            ]
        )
        outcome = rng.choice([Ok(answer)] * 4 + [Unknown()] * 2 + [Failed()])
        invoked = rng.randint(0, 8)
        index = rng.randint(0, 3) if rng.random() < 0.2 else None
        operations.append(
            Operation(
                client,
                KEY,
                action,
                outcome,
                invoked,
                invoked + rng.randint(0, 5),
                index=index if isinstance(outcome, Ok) else None,
            )
        )
    return operations


class TestAgainstAllOrders:
    """A checker that is too simple to be wrong, and too slow for real use."""

    @pytest.mark.parametrize("seed", range(4))
    def test_checker_agrees_with_brute_force(self, seed: int) -> None:
        """
        They agree on the verdict for small histories of every sort, on the reported
        violation, and that no earlier answer was already impossible.
        """
        rng = random.Random(seed)
        refused = 0
        for _ in range(3_000):
            operations = tiny_history(rng)
            violation = check(operations)
            assert (violation is not None) == all_orders_fail(operations), operations
            if violation is None:
                continue
            refused += 1
            assert all_orders_fail(violation.prefix), operations
            earlier = [
                evolve(each, outcome=Unknown(), index=None)
                if isinstance(each.outcome, Ok) and each.responded == violation.ends
                else each
                for each in violation.prefix
            ]
            assert not all_orders_fail(earlier), operations
        assert 500 < refused < 2_500
