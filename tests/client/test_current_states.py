"""A reader sees only states that existed, and a mirror knows whether it is current."""

from random import Random
from unittest.mock import Mock

import pytest
from twisted.internet.defer import CancelledError, Deferred

from hraftd.client import Closed, Unavailable, transactions
from hraftd.client.streams.event_stream import HEARTBEAT_SECONDS
from hraftd.node.kv.commands import Delete, Set
from tests.client import HEAD, LOST, A, B, FakeResponse, World, chunk
from tests.client.chaos import KEYS, Chaos, MirroredCluster
from tests.client.listings import read_prefix
from tests.client.real_world import RealWorld
from tests.client.scripts import event, tell, watched
from tests.tools.seeds import SEED

#: The manual's bound, in seconds.
BOUND = 5


class ModelledCluster(MirroredCluster):
    """Writes between any two pages, and keeps every state in a plain list."""

    def __init__(self, rng: Random) -> None:
        super().__init__()
        self.rng = rng
        self.states: list[dict[str, str]] = [{}]
        self.client._session.page_keys = rng.randint(1, 3)

        def write() -> None:
            for _ in range(rng.randrange(3)):
                self.write_at_random()
            if rng.random() < 0.1:
                Chaos(self, rng).end_streams()

        self.before_each_page(write)

    def write_at_random(self) -> None:
        rng, state = self.rng, self.states[-1].copy()
        keys = rng.sample(KEYS, rng.randint(1, 4))
        match rng.choice(("set", "set", "delete", "elsewhere")):
            case "set":
                values = dict.fromkeys(keys, str(len(self.states)))
                self.write(Set(tuple(values.items())))
                state |= values
            case "delete":
                self.write(Delete(keys[0]))
                state.pop(keys[0], None)
            case "elsewhere":
                self.write(Set((("other", ""),)))
        self.states.append(state)
        self.group.turn()

    def result_of(self, work, seconds: float = 20):
        results = []
        pending = work if isinstance(work, Deferred) else Deferred.fromCoroutine(work)
        pending.addBoth(results.append)
        for _ in range(round(seconds / 0.05)):
            self.pass_time(0.05)
            if results:
                break
        [result] = results
        if hasattr(result, "raiseException"):
            result.raiseException()
        return result


@pytest.mark.medium
def test_export_reads_a_state_that_existed_while_it_ran() -> None:
    world = ModelledCluster(Random(SEED))
    for _ in range(15):
        first = len(world.states) - 1
        assert world.result_of(read_prefix(world.client, "p/")) in world.states[first:]


@pytest.mark.medium
def test_mirror_moves_forward_through_states_that_existed() -> None:
    """It does so from its start, and when it reloads."""
    world = ModelledCluster(Random(SEED))
    shown = []
    for _ in range(6):
        position = len(world.states) - 1
        mirror = world.client.mirror("p/", on_change=lambda it: shown.append(dict(it)))
        mirror.start().addCallback(mirror.on_change)
        world.result_of(mirror.start())
        for _ in range(3):
            world.write_at_random()
            Chaos(world, world.rng).lose_history()
            world.pass_time(0.5)
        mirror.close()
        assert shown
        for state in shown:
            position = world.states.index(state, position)
        shown.clear()


@pytest.mark.medium
@pytest.mark.parametrize("key", ["p/watched", "elsewhere"])
def test_mirror_reaches_the_index_of_a_write(key: str) -> None:
    world = ModelledCluster(Random(SEED))
    mirror = world.result_of(world.client.mirror("p/").start())
    for value in "123":
        index = world.result_of(world.client.set(key, value))
        world.result_of(mirror.wait_for(index, timeout=1))
        assert mirror.get("p/watched") == (value if key == "p/watched" else None)


def test_mirror_waits_for_the_result_of_any_write() -> None:
    world = RealWorld()
    client = world.client
    mirror = world.result_of(client.mirror().start())
    for write, expected in (
        (lambda: client.set_all({"a": "1", "b": "1"}), {"a": "1", "b": "1"}),
        (lambda: client.delete("b"), {"a": "1"}),
        (lambda: client.update("a", lambda _: "2"), {"a": "2"}),
        (lambda: client.expire("a", 60), {"a": "2"}),
        (lambda: client.transact([], [transactions.Set("a", "3")]), {"a": "3"}),
        (lambda: client.delete_prefix("a", literal=True), {}),
    ):
        seen = write().addCallback(mirror.wait_for).addCallback(lambda _: dict(mirror))
        assert world.result_of(seen) == expected


WITH_HEARTBEATS = HEAD.replace(b"\r\n\r\n", b"\r\nHraftd-Heartbeat: true\r\n\r\n")


def heartbeat(index: int | None, staleness: object = 0) -> str:
    id_line = "" if index is None else f"id: {index}\n"
    return f'event: heartbeat\n{id_line}data: {{"staleness": {staleness}}}\n\n'


def started_mirror(world: World, head: bytes = WITH_HEARTBEATS):
    listing = FakeResponse(200, {"index": 1, "keys": [], "more": False})
    world[A].otherwise = lambda asked: head if "/watch" in asked.target else listing
    return world.result_of(world.client.mirror("p/").start())


def test_wait_ends_only_when_the_change_is_visible() -> None:
    world = World(A)
    mirror = started_mirror(world)
    waiting = mirror.wait_for(3).addCallback(lambda _: dict(mirror))
    tell(world[A], event("set", "p/a", "early", 2))
    world.pass_time(0.05)
    tell(world[A], event("set", "p/a", "mine", 3))
    assert world.result_of(waiting) == {"p/a": "mine"}


def test_wait_ends_on_its_timeout_a_cancellation_or_the_end_of_the_mirror() -> None:
    world = World(A)
    with pytest.raises(RuntimeError, match="not been started"):
        world.result_of(world.client.mirror().wait_for(1))
    mirror = started_mirror(world)
    with pytest.raises(ValueError, match="valid index"):
        mirror.wait_for("1")
    with pytest.raises(Unavailable, match="reached index 1, not 9"):
        world.result_of(mirror.wait_for(9, timeout=2), 2.1)
    cancelled, closed = mirror.wait_for(9), mirror.wait_for(9)
    cancelled.cancel()
    with pytest.raises(CancelledError):
        world.result_of(cancelled)
    world.client.close()
    with pytest.raises(Closed):
        world.result_of(closed)
    assert not world.clock.getDelayedCalls()


@pytest.mark.medium
def test_start_gives_up_in_time_whichever_request_fails() -> None:
    world = World(A)
    refusal = FakeResponse(503, {"error": "there is no leader"})
    mirror = world.client.mirror("p/")
    for stream in (WITH_HEARTBEATS, refusal, WITH_HEARTBEATS):
        world[A].otherwise = lambda asked, stream=stream: (
            stream if "/watch" in asked.target else refusal
        )
        with pytest.raises(Unavailable, match="there is no leader"):
            world.result_of(mirror.start(), world.client._session.timeout + 1)
    started_mirror(world)
    assert world.result_of(mirror.start()).is_current


def test_mirror_says_when_it_is_not_current() -> None:
    world = World(A)
    assert not world.client.mirror().is_current
    mirror = started_mirror(world)
    assert mirror.is_current
    world.pass_time(BOUND + 0.1)
    assert not mirror.is_current
    for unconvincing in (heartbeat(None), heartbeat(1, BOUND), heartbeat(1, "null")):
        tell(world[A], unconvincing)
        world.pass_time(1)
        assert not mirror.is_current
    tell(world[A], heartbeat(1))
    world.pass_time()
    assert mirror.is_current
    mirror.close()
    assert not mirror.is_current


def test_heartbeats_that_waited_for_a_slow_callback_do_not_count_as_news() -> None:
    world = World(A)
    mirror = started_mirror(world)
    slow = Deferred()
    mirror.on_change = lambda _: slow
    tell(world[A], event("set", "p/a", "1", 2))
    world.pass_time(1)
    tell(world[A], heartbeat(2))
    world.pass_time(2 * BOUND)
    slow.callback(None)
    assert not mirror.is_current


def test_backlog_of_a_suspended_program_is_old_however_many_reads_it_takes() -> None:
    world = World(A)
    mirror = started_mirror(world)
    tell(world[A], heartbeat(1))
    world.pass_time()
    world.clock.advance(2 * BOUND)
    for _ in range(3):
        tell(world[A], heartbeat(1))
        world.pass_time()
        assert not mirror.is_current
    # Whatever is read in the first second after a suspension counts as backlog.
    world.pass_time(2)
    tell(world[A], heartbeat(1))
    world.pass_time()
    assert mirror.is_current


def test_heartbeat_in_a_backlog_dates_from_when_it_was_due() -> None:
    world = World(A)
    mirror = started_mirror(world)
    tell(world[A], heartbeat(1))
    world.pass_time(HEARTBEAT_SECONDS - 0.1)
    # The program reads something else just before the next heartbeat is due.
    tell(world[A], "id: 2\n\n")
    world.pass_time()
    world.clock.advance(BOUND + 0.5)
    tell(world[A], heartbeat(2))
    world.pass_time()
    assert not mirror.is_current


@pytest.mark.parametrize("index", [1, None], ids=["idle", "with a backlog"])
def test_watch_stays_with_a_node_that_sends_heartbeats(index: int | None) -> None:
    world = World(A, B)
    world[A].otherwise = WITH_HEARTBEATS
    _, seen = watched(world, after=1)
    for _ in range(10):
        tell(world[A], heartbeat(index, staleness=1))
        world.pass_time(HEARTBEAT_SECONDS)
    assert (len(world.asked), seen) == (1, [])


@pytest.mark.parametrize(("staleness", "seconds"), [(2.5, 1), (60, 0)])
def test_watch_leaves_a_stale_node_that_much_sooner(staleness, seconds) -> None:
    world = World(A, B)
    world[A].otherwise = WITH_HEARTBEATS
    watched(world, after=1)
    tell(world[A], heartbeat(1, staleness))
    world.clock.callLater = Mock(wraps=world.clock.callLater)
    began = world.clock.seconds()
    world.until(lambda: not world[A].open)
    assert world.clock.seconds() - began == pytest.approx(seconds, abs=0.2)
    # Unlike this clock, a real reactor refuses a negative delay.
    assert min(it.args[0] for it in world.clock.callLater.call_args_list) >= 0


def test_heartbeat_of_a_current_node_ends_the_search_for_discarded_changes() -> None:
    world = World(A, B)
    world[A].script.append(FakeResponse(410, {"error": "gone", "code": "compacted"}))
    world[A].otherwise = world[B].otherwise = WITH_HEARTBEATS
    _, seen = watched(world, after=1)
    tell(world[B], heartbeat(1, staleness=1))
    world[B].open[-1].say(LOST)
    world.until(lambda: len(world[A].asked) == 2)
    assert (world[A].asked[-1].target, seen) == (world[A].asked[0].target, [])


def test_watch_backs_off_while_every_node_is_stale_but_gets_their_changes() -> None:
    world = World(A, B)
    indexes = iter(range(2, 1000))

    def respond(_) -> bytes:
        index = next(indexes)
        text = event("set", "p/a", "", index) + heartbeat(index, staleness=60)
        return WITH_HEARTBEATS + chunk(text.encode())

    world[A].otherwise = world[B].otherwise = respond
    _, seen = watched(world, after=1)
    seconds = 20
    world.pass_time(seconds)
    assert len(seen) == len(world.asked)
    # The backoff soon reaches its maximum, which is between 0.5 and 1 s.
    assert seconds / 2 < len(world.asked) < 2 * seconds


def test_suspended_program_reads_what_has_arrived_before_it_blames_the_node() -> None:
    world = World(A, B)
    world[A].otherwise = WITH_HEARTBEATS
    watched(world, after=1)
    tell(world[A], heartbeat(1))
    # Timers run before the reactor polls its sockets.
    world.clock.advance(10 * BOUND)
    world.pass_time(1)
    assert len(world.asked) == 1
    world.pass_time(BOUND)
    assert world[B].asked
