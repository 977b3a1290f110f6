"""TTLs: how keys expire, and how restores and retries affect them."""

import tracemalloc
from time import perf_counter
from typing import TYPE_CHECKING

import pytest
from attrs import define, field

from hraftd.common.tuning import DEFAULT_TUNING
from hraftd.node.kv.codec import encode_command
from hraftd.node.kv.commands import Get, Set, Timestamped, Transaction
from hraftd.node.kv.store import KeyValueStore

if TYPE_CHECKING:
    from hraftd.node.kv.commands import Command


@define
class ClockedStore:
    store: KeyValueStore = field(factory=KeyValueStore)
    index: int = 0
    #: The store's clock at each notification.
    times: list[int] = field(factory=list)

    def __attrs_post_init__(self) -> None:
        self.store.on_clock_advance = lambda: self.times.append(self.store.clock)

    def do(self, command: Command) -> object:
        self.index += 1
        return self.store.apply(self.index, encode_command(command))

    def put(self, now: int, ttl: int | None, *keys: str, value: str = "v") -> object:
        return self.do(Timestamped(now, Set(tuple((key, value) for key in keys), ttl)))

    def keys(self) -> str:
        return "".join(key for key, _ in self.store.page("", None, 1000).items)


def test_transaction_with_an_oversized_result_sets_no_ttl() -> None:
    told = ClockedStore()
    large = "x" * (3 << 20)
    told.do(Set((("a", large),)))
    short = Set((("a", "1"), ("b", "1")), 1)
    command = Transaction((), (Get("a"), Get("a"), Get("a"), short))
    assert told.do(Timestamped(0, command)) == {"too_large": 8 << 20}
    assert told.store.deadlines == 0
    told.do(Timestamped(1))
    assert told.keys() == "a"


def test_keys_expire_in_deadline_order_and_in_limited_batches() -> None:
    told = ClockedStore()
    total = DEFAULT_TUNING.shared.expired_at_once + 10
    for number in reversed(range(total)):
        told.put(0, 100 + number, f"{(number * 7919) % total:05}")
    assert told.store.next_due == 100
    told.do(Timestamped(10_000))
    assert told.store.deadlines == len(told.store) == 10
    left = {f"{(number * 7919) % total:05}" for number in range(total - 10, total)}
    assert {key for key, _ in told.store.page("", None, 99).items} == left
    told.do(Timestamped(10_000))
    assert len(told.store) == 0


def test_listener_is_notified_of_every_clock_advance() -> None:
    """That includes the clock of a restored state."""
    told = ClockedStore()
    told.do(Set((("x", "v"),)))
    assert told.times == []
    told.put(5, 10, "a")
    told.put(6, 10, "b")
    told.do(Timestamped(20))
    told.do(Timestamped(30, Set((("a", "v"),), 1)))
    assert told.times == [5, 6, 20, 30]
    restoration = told.store.restore()
    for piece in KeyValueStore().snapshot():
        restoration.add(piece)
    assert told.times[4:] == []
    restoration.finish()
    assert told.times[4:] == [0]


@pytest.mark.medium
def test_renewing_a_ttl_does_not_use_more_memory() -> None:
    told = ClockedStore()

    def renew(times: int) -> None:
        for now in range(times):
            told.put(now, 1_000_000, "a")

    renew(500)
    tracemalloc.start()
    try:
        renew(3000)
        held, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    # Exclude the history and the undo log, which keep about 850 bytes for each change.
    assert held < 3000 * 1000
    assert told.store.deadlines == 1
    pieces = [*told.store.snapshot()]
    assert sum(map(len, pieces)) < 200


@pytest.mark.medium
def test_finding_the_next_deadline_stays_fast_with_many_deadlines() -> None:
    """With fifty times as many deadlines, the next one is found about as soon."""

    def measured(count: int) -> float:
        told = ClockedStore()
        for start in range(0, count, 500):
            keys = (f"{number:06}" for number in range(start, start + 500))
            told.put(0, 1000 + start, *keys)
        best = 1.0
        for step in range(5):
            began = perf_counter()
            assert told.store.next_due is not None
            told.do(Timestamped(1000 + 100 * step))
            best = min(best, perf_counter() - began)
        return best

    assert measured(100_000) < 20 * max(measured(2_000), 1e-3)


@pytest.mark.parametrize("elapsed", [0, 1, 2, 60])
def test_remaining_ttls_count_down_to_zero(elapsed: int) -> None:
    told = ClockedStore()
    told.put(5000, 2000, "a")
    told.put(5000, None, "b")
    told.store.estimate_clock_with(lambda: 5000 + 1000 * elapsed)
    keys, expected = ["a", "b", "absent"], [max(2 - elapsed, 0), None, None]
    assert told.store.ttls(keys) == [*map(told.store.ttl, keys)] == expected
