"""
Writes that come at the same moment and share an entry.

That HTTP clients are answered as they would be one by one is shown in
:mod:`tests.web.test_lanes`.
"""

from __future__ import annotations

import gc
from itertools import permutations
from random import Random

from attrs import define, field
from twisted.internet.error import TimeoutError
from twisted.trial.unittest import SynchronousTestCase

from hraftd.clock import Deadline
from hraftd.errors import LeadershipLost, Stopped
from hraftd.kv.command_bytes import encode_pairs
from hraftd.raft.errors import NotLeader
from hraftd.server import write_groups
from hraftd.server.write_groups import WriteGroup, WriteGroups
from tests.servers import Group


@define(eq=False)
class Write:
    """A client's write; see :class:`hraftd.server.write_groups.GroupedWrite`."""

    keys: list[bytes]
    values: list[bytes]
    began: float
    group: WriteGroup | None = None
    is_wanted: bool = True
    outcomes: list[object] = field(factory=list)

    def give_up(self) -> None:
        self.is_wanted = False
        self.group.one_gave_up()


def encode(writes: list[Write]) -> bytes:
    return encode_pairs(
        [key for write in writes for key in write.keys],
        [value for write in writes for value in write.values],
    )


class WriteGroupsTests(SynchronousTestCase):
    """Three nodes, of which the first one leads, and clients of that."""

    def setUp(self) -> None:
        self.group = Group()
        self.a = self.group.first("a")
        for name in "bc":
            self.group.join(name)
        self.group.ticks(5)
        clock = self.group.machines["a"].running.clock
        deadline = Deadline(clock, 2.0)
        self.writes = WriteGroups(self.a, clock, deadline, encode, self.tell)
        self.clients: list[Write] = []

    @staticmethod
    def tell(writes: list[Write], outcome: int | Exception) -> None:
        """Tell each client that still waits."""
        for write in writes:
            if write.is_wanted:
                write.outcomes.append(outcome)

    def send(self, *pairs: tuple[str, str]) -> None:
        for key, value in pairs:
            now = self.group.machines["a"].running.clock.seconds()
            write = Write([key.encode()], [value.encode()], now)
            self.clients.append(write)
            self.writes.add(write, len(key) + len(value))

    def outcomes(self) -> list[int | Exception]:
        return [outcome for write in self.clients for outcome in write.outcomes]

    def errors(self) -> list[type]:
        return list(map(type, self.outcomes()))

    def last_index(self) -> int:
        return self.a.status().last_log_index

    def value(self, key: str) -> str | None:
        found = self.group.stores["a"].get(key)
        return None if found is None else found.value

    def test_one_entry(self) -> None:
        """A hundred clients have their writes in one entry, and hear its index."""
        before = self.last_index()
        self.send(*((f"key{n}", str(n)) for n in range(100)))
        self.group.turn()
        assert self.last_index() == before + 1
        assert self.outcomes() == [before + 1] * 100
        values = [self.value(f"key{n}") for n in range(100)]
        assert values == [str(n) for n in range(100)]

    def test_a_write_takes_one_round_trip_between_zones(self) -> None:
        """That is in virtual time, at 2 ms and with 1,000 writes a second."""
        for pair in permutations("abc", 2):
            path = self.group.network.path(*pair)
            path.fastest = path.slowest = 0.001
        self.group.ticks(100)
        world, clock = self.group.world, self.group.machines["a"].running.clock
        seconds: list[float] = []
        self.writes.tell = lambda writes, _: seconds.extend(
            clock.seconds() - write.began for write in writes
        )
        rng = Random(1)
        for number in range(200):
            self.send((f"key{number}", "v"))
            world.run_until(world.now + rng.expovariate(1000))
        world.run_until(world.now + 0.01)
        assert len(seconds) == 200
        assert max(seconds) < 1.1 * 0.002

    def test_never_one_key_twice(self) -> None:
        """The index that a client is told stands for its own value alone."""
        self.send(("k", "0"), ("k", "1"), ("k", "2"), ("l", "x"))
        self.group.turn()
        first = self.outcomes()[0]
        assert self.outcomes() == [first, first + 1, first + 2, first]
        assert self.value("k") == "2"

    def test_not_too_many(self) -> None:
        """An entry has a bounded number of writes, and of bytes."""
        self.patch(write_groups, "MAX_KEYS", 10)
        before = self.last_index()
        self.send(*((f"key{n}", "") for n in range(25)))
        self.group.turn()
        assert self.last_index() == before + 3
        self.patch(write_groups, "MAX_BYTES", 100)
        self.send(*((f"k{n}", "x" * 40) for n in range(5)))
        self.group.ticks(1)
        assert self.last_index() == before + 6
        assert len(self.outcomes()) == 30

    def test_wait_for_the_entry_in_flight_and_for_its_clients(self) -> None:
        """New writes wait for it, then for its clients; one client never waits."""
        for number in range(3):
            self.send(("alone", str(number)))
            self.group.turn()
            assert len(self.outcomes()) == number + 1
        before = self.last_index()
        self.clients.clear()
        self.group.holds = lambda _: True
        self.send(("k0", ""))
        self.group.turn()
        self.send(("k1", ""), ("k2", ""))
        self.group.turn()
        assert self.last_index() == before + 1
        self.group.holds = lambda _: False
        self.group.deliver()
        self.group.turn()
        assert self.outcomes() == [before + 1]
        assert self.last_index() == before + 1
        self.send(("k3", ""))
        self.group.turn()
        assert self.outcomes() == [before + 1, *[before + 2] * 3]

    def test_not_for_long(self) -> None:
        """Neither a silent entry holds up the next, nor a client that is done."""
        before = self.last_index()
        self.send(*((f"k{number}", "") for number in range(9)))
        self.group.turn()
        self.send(("l", ""))
        self.group.turn()
        assert self.last_index() == before + 1
        self.group.clock.advance(write_groups.RETURN_SECONDS)
        self.group.turn()
        assert len(self.outcomes()) == 10
        self.group.holds = lambda _: True
        self.send(("m", ""))
        self.group.turn()
        for number in range(3, 6):
            assert self.last_index() == before + number
            self.send(("m", ""))
            self.group.turn()
            assert self.last_index() == before + number
            self.group.clock.advance(write_groups.FLIGHT_SECONDS)
            self.group.turn()

    def test_the_first_one_goes_away(self) -> None:
        """Who comes after a client that has gone is answered, also with its entry."""
        self.group.holds = lambda _: True
        self.send(("k", ""))
        self.group.turn()
        self.send(("l", ""))
        self.clients[1].give_up()
        self.send(("m", ""))
        self.group.holds = lambda _: False
        self.group.deliver()
        self.group.ticks(1)
        assert [len(write.outcomes) for write in self.clients] == [1, 0, 1]
        assert len(self.outcomes()) == 2

    def test_standing_still(self) -> None:
        """A node that was stopped for so long that all are late goes on."""
        self.group.holds = lambda _: True
        self.send(("k", ""))
        self.group.turn()
        self.send(("l", ""))
        self.group.suspend("a", 2.5)
        assert self.errors() == [TimeoutError] * 2
        assert not self.a.has_failed

    def test_nothing_for_the_garbage_collector(self) -> None:
        """What was written is let go with the answer, not by the garbage collector."""

        def count() -> int:
            return sum(type(one) is Write for one in gc.get_objects())

        gc.collect()
        gc.disable()
        self.addCleanup(gc.enable)
        before = count()
        self.send(*((f"k{number}", "") for number in range(9)))
        assert count() == before + 9
        self.group.turn()
        assert len(self.outcomes()) == 9
        self.clients.clear()
        assert count() == before

    def test_no_majority(self) -> None:
        """Without a majority each is told that nobody knows, and nothing later."""
        self.group.cut(*"bc")
        self.send(("k", "x"), ("l", "x"))
        self.group.ticks(200)
        assert self.errors() == [LeadershipLost] * 2
        self.group.heal()
        self.group.ticks(200)
        assert len(self.outcomes()) == 2

    def test_no_leader_any_more(self) -> None:
        """If this node stops leading before it takes them, nothing has happened."""
        self.send(("k", "x"), ("l", "x"))
        self.a.consensus._become_follower(self.a.status().term + 1)
        self.group.turn()
        assert self.errors() == [NotLeader] * 2
        assert self.value("k") is None

    def test_at_a_follower(self) -> None:
        """A server that does not lead groups nothing: the caller has to ask another."""
        b = self.group.servers["b"]
        clock = self.group.clock
        writes = WriteGroups(b, clock, Deadline(clock, 2.0), encode, self.tell)
        assert not writes.add(Write([b"k"], [b"x"], clock.seconds()), 2)

    def test_unforeseen(self) -> None:
        """An error that nobody foresaw is told as it is."""
        self.patch(self.a, "propose_for", lambda proposer, command: 1 / 0)
        self.send(("k", "x"), ("l", "x"))
        self.group.turn()
        assert self.errors() == [ZeroDivisionError] * 2

    def test_stopping(self) -> None:
        """What comes to a node that stops is declined, before it and after it."""
        self.send(("k", "x"))
        self.a.stopService()
        self.send(("l", "x"))
        assert self.errors() == [Stopped] * 2
