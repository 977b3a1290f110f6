"""The simulated network: what TCP may do, and nothing else."""

from random import Random

import pytest

from hraftd.testing.testbed.clock import Process, World
from hraftd.testing.testbed.network import MessageStream, Network


def network(seed: int = 0) -> Network:
    return Network(World(), Random(seed), None)


def stream(one: Network) -> MessageStream:
    return MessageStream(one, one.path("s1", "s2"), Process("s2"))


def test_messages_of_a_connection_keep_their_order() -> None:
    """Their individual latencies make no difference."""
    one = network()
    one.path("s1", "s2").slowest = 1.0
    there, seen = stream(one), list[object]()
    for number in range(50):
        there.send(0, seen.append, number)
    one.world.run_until(5.0)
    assert seen == list(range(50))


def test_blocked_messages_arrive_later_and_in_order() -> None:
    """Only one direction is blocked."""
    one = network()
    there, seen = stream(one), list[object]()
    back = MessageStream(one, one.path("s2", "s1"), Process("s1"))
    there.send(0, seen.append, "before")
    one.block("s1", "s2")
    there.send(0, seen.append, "first")
    there.send(0, seen.append, "second")
    back.send(0, seen.append, "back")
    one.world.run_until(5.0)
    assert set(seen) == {"back", "before"}
    assert len(seen) == 2
    one.unblock("s1", "s2")
    one.world.run_until(6.0)
    assert seen[2:] == ["first", "second"]


def test_messages_on_different_connections_can_be_reordered() -> None:
    orders = set()
    for seed in range(20):
        one = network(seed)
        old, new, seen = stream(one), stream(one), list[object]()
        one.block("s1", "s2")
        old.send(0, seen.append, "old")
        new.send(0, seen.append, "new")
        one.heal()
        one.world.run_until(5.0)
        orders.add(tuple(seen))
    assert orders == {("old", "new"), ("new", "old")}


def test_closing_a_connection_may_lose_its_last_messages_but_leaves_no_gaps() -> None:
    """Nothing arrives after a lost message, and nothing sent later arrives."""
    counts = set()
    for seed in range(40):
        one = network(seed)
        there, seen = stream(one), list[object]()
        there.send(0, seen.append, 0)
        one.world.run_until(1.0)
        for number in range(1, 4):
            there.send(0, seen.append, number)
        there.cut()
        there.send(0, seen.append, 4)
        one.world.run_until(5.0)
        assert seen == list(range(len(seen)))
        counts.add(len(seen))
    assert counts == {1, 2, 3, 4}


@pytest.mark.parametrize("treat", ["loss", "duplication", "overtaking"])
def test_raft_messages_can_be_lost_duplicated_or_delayed(treat: str) -> None:
    """The messages before and after still arrive in order (Raft 2)."""
    one = network()
    there, seen = stream(one), list[int]()
    setattr(one.path("s1", "s2"), treat, 0.3)
    for number in range(100):
        one.world.run_until(number / 100)
        there.send_rpc(0, seen.append, number)
    one.world.run_until(5.0)
    if treat == "loss":
        assert seen == sorted(set(seen))
        assert 50 < len(seen) < 90
    elif treat == "duplication":
        assert 110 < len(seen) < 150
        assert list(dict.fromkeys(seen)) == list(range(100))
    else:
        assert seen != list(range(100))
        assert sorted(seen) == list(range(100))


def test_delayed_messages_are_dropped_when_their_connection_ends() -> None:
    one = network()
    there, seen = stream(one), list[object]()
    one.path("s1", "s2").overtaking = 1.0
    there.send_rpc(0, seen.append, "late")
    there.cut()
    one.world.run_until(5.0)
    assert seen == []


def test_non_raft_messages_are_never_lost_duplicated_or_reordered() -> None:
    """Otherwise a client's forwarded write could be applied twice."""
    one = network()
    there, seen = stream(one), list[object]()
    path = one.path("s1", "s2")
    path.loss = path.duplication = path.overtaking = 1.0
    for number in range(20):
        there.send(0, seen.append, number)
    one.world.run_until(5.0)
    assert seen == list(range(20))
    path.make_reliable()
    assert (path.loss, path.duplication, path.overtaking) == (0.0, 0.0, 0.0)
