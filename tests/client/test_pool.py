"""How the socket transport keeps connections between requests, and when it does not."""

import pytest

from hraftd.client import Absent, OutcomeUnknown, Set, Unavailable
from hraftd.client.transport.pool import IDLE_SECONDS, MAX_IDLE
from tests.client import LOST, RENEWED, SILENT, A, FakeResponse, World, done


@pytest.fixture
def world(monkeypatch: pytest.MonkeyPatch) -> World:
    """Return a world whose client has one idle connection."""
    monkeypatch.setattr(World, "transport", "sockets")
    world = World(A, timeout=1.0)
    world[A].otherwise = done(1)
    write(world)
    return world


def write(world: World) -> None:
    assert world.result_of(world.client.set("k", "v")) == 1


def test_a_frequently_used_connection_stays_open(world: World) -> None:
    for _ in range(5):
        world.pass_time(IDLE_SECONDS - 1, step=1)
        write(world)
    assert len(world[A].connections) == 1


def test_idle_connection_is_closed_even_if_no_further_request_is_made(
    world: World,
) -> None:
    world.pass_time(1)
    write(world)
    world.pass_time(2 * IDLE_SECONDS, step=1)
    assert not world[A].open
    assert not world.clock.getDelayedCalls()


def test_expired_idle_connection_is_not_reused_even_before_cleanup(
    world: World,
) -> None:
    world.pass_time(1)
    write(world)
    world.pass_time(IDLE_SECONDS + 1, step=1)
    assert len(world[A].open) == 1
    write(world)
    assert len(world[A].connections) == 2


def test_closing_the_client_closes_connections_and_cancels_timers(world: World) -> None:
    world.result_of(world.client.close())
    assert not world[A].open
    assert not world.clock.getDelayedCalls()


def test_the_number_of_idle_connections_is_bounded(world: World) -> None:
    writes = [world.client.set("k", "v") for _ in range(MAX_IDLE)]
    world[A].otherwise = SILENT
    renewals = [world.client._renew(Absent("k"), Set("k", "v")) for _ in range(5)]
    world.pass_time(0.1)
    for connection in world[A].open:
        connection.say(RENEWED)
    for pending in writes + renewals:
        world.result_of(pending)
    assert len(world[A].connections) == MAX_IDLE + len(renewals)
    assert len(world[A].open) == MAX_IDLE


def test_write_to_a_stopped_node_raises_unavailable_not_outcome_unknown(
    world: World,
) -> None:
    """If it were sent on the dead connection, its outcome would be unknown."""
    del world.network.sites[A]
    world[A].open[0].say(LOST)
    world.pass_time()
    with pytest.raises(Unavailable, match="connection refused"):
        world.result_of(world.client.set("k", "v"))


def test_an_unsolicited_response_is_not_mistaken_for_the_next_one(world: World) -> None:
    world[A].open[0].say(FakeResponse(408, {"error": "idle for too long"}))
    world.pass_time()
    write(world)
    assert len(world.asked) == len(world[A].connections) == 2


def test_connection_close_header_is_honoured(world: World) -> None:
    world[A].otherwise = FakeResponse(200, {"index": 1}, {"Connection": "close"})
    write(world)
    world.pass_time()
    assert not world[A].open


def test_membership_change_does_not_reuse_a_pooled_connection(world: World) -> None:
    """It cannot be retried if the node closes an idle connection at that moment."""
    world.result_of(world.client.remove("node3"))
    world.pass_time()
    assert [each.is_open for each in world[A].connections] == [True, False]


def test_malformed_response_on_a_reused_connection_raises_outcome_unknown(
    world: World,
) -> None:
    """Such bytes do not prove that the server speaks another protocol."""
    del world.network.sites[A]
    world[A].otherwise = b"\r\n" + done(2).encode()
    with pytest.raises(OutcomeUnknown):
        world.result_of(world.client.set("k", "v"))
