"""A client does not blame a node for time that it has spent itself."""

import pytest
from twisted.internet.defer import ensureDeferred

from hraftd.client import Unavailable
from tests.client import HEAD_TIMEOUT, A, B, World, done

pytestmark = pytest.mark.usefixtures("both_transports")


def healthy_world() -> World:
    """Return a world in which a write's index tells whether A (1) or B (2) took it."""
    world = World(A, B)
    world[A].otherwise, world[B].otherwise = done(1), done(2)
    return world


# Each series of stalls adds up to more than HEAD_TIMEOUT.
@pytest.mark.parametrize("stalls", [[1.5], [0.6] * 3, [0.3] * 6])
def test_connection_is_kept_although_the_client_stalls(stalls: list[float]) -> None:
    world = healthy_world()
    writing = world.client.set("k", "v")
    for seconds in stalls:
        # Timers fire, but the client does not get to look at its sockets.
        world.clock.advance(seconds)
    assert world.result_of(writing) == 1
    assert len(world.network.dialled) == 1


def test_watch_keeps_its_connection_although_the_client_stalls() -> None:
    world = World(A, B)
    opening = ensureDeferred(world.client.watch("").__aenter__())
    world.clock.advance(1.5 * HEAD_TIMEOUT)
    world.pass_time(0.1)
    assert len(world.network.dialled) == 1
    opening.addErrback(lambda _: None).cancel()


def test_stall_counts_toward_the_timeout_of_the_call_but_not_against_the_node() -> None:
    world = healthy_world()
    writing = world.client.set("k", "v", timeout=1.5)
    world.clock.advance(1.6)
    with pytest.raises(Unavailable, match="timed out"):
        world.result_of(writing, 0.01)
    assert world.result_of(world.client.set("k", "v")) == 1


def test_frozen_node_is_left_after_a_second_of_its_own_time() -> None:
    world = World(A, B)
    world[B].otherwise = done(2)
    writing = world.client.set("k", "v")
    world.clock.advance(1.5 * HEAD_TIMEOUT)
    # The node is charged only 0.1 s for the stall, so it now has 0.1 s left.
    world.pass_time(HEAD_TIMEOUT - 0.2)
    assert not world[B].asked
    assert world.result_of(writing, 0.3) == 2
