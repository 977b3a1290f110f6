"""Two programs that register the same key with ``present``."""

from io import BytesIO
from typing import TYPE_CHECKING, Any

import pytest
from twisted.internet.defer import Deferred

from hraftd.client import ChangedAt, Expire, HasValue, Refused, Set
from hraftd.client.transport.waiters import sleep
from tests.client import LOST, RENEWED, A, FakeResponse, World, busy, found
from tests.client.real_world import RealWorld, leave, take

if TYPE_CHECKING:
    from tests.client import ReceivedRequest

TTL = 3


def register(world: RealWorld, ttl: float = TTL) -> Any:
    return take(world, world.new_client((A,)).present("k", "v", ttl))


def assert_stays(world: RealWorld, seconds: float) -> None:
    """Check that the key exists, and that nothing removes it for a while."""
    end = world.clock.seconds() + seconds
    while world.clock.seconds() < end:
        assert world.get("k") is not None
        world.pass_time(0.25)


@pytest.mark.medium
@pytest.mark.parametrize("overlap", [0, 0.9, 1.2, 4])
@pytest.mark.parametrize("new_ttl", [1, TTL, 4, 12])
def test_only_the_successor_removes_the_key(overlap: float, new_ttl: float) -> None:
    world = RealWorld()
    old = register(world)
    world.pass_time(0.5)
    new = register(world, new_ttl)
    world.pass_time(overlap)
    leave(world, old)
    assert_stays(world, TTL + 0.5)
    leave(world, new)
    assert world.get("k") is None


def test_predecessor_that_has_registered_again_leaves_the_key() -> None:
    world = RealWorld()
    old, _ = register(world), register(world, 3 * TTL)
    world.pass_time(1.5)
    world.result_of(world.other.delete("k"))
    world.until(lambda: world.node.store.get("k") is not None, 1)
    leave(world, old)
    assert_stays(world, 2 * TTL)


def test_predecessor_takes_over_before_a_dead_successors_key_expires() -> None:
    world = RealWorld()
    register(world)
    world.pass_time(0.1)
    register(world)._stop_renewing()
    assert_stays(world, 2 * TTL)


def test_another_value_is_reported_once_and_outlasts_the_program(caplog) -> None:
    world = RealWorld()
    presence = register(world)
    world.result_of(world.other.set("k", "other"))
    restore_latest_backup(world)
    world.pass_time(TTL)
    assert "changed by another client" in caplog.text
    leave(world, presence)
    assert world.get("k").value == "other"
    assert caplog.text.count("changed by another client") == 1


@pytest.mark.parametrize("later_ttl", [None, TTL])
def test_program_takes_back_a_key_that_was_written_by_hand(later_ttl) -> None:
    world = RealWorld()
    presence = register(world)
    world.result_of(world.other.set("k", "v"))
    world.pass_time(TTL / 2)
    if later_ttl:
        world.result_of(world.other.transact([], [Expire("k", later_ttl)]))
    assert_stays(world, TTL + 0.5)
    assert world.get("k").ttl is not None
    leave(world, presence)
    assert world.get("k") is None


def test_key_is_removed_after_it_was_registered_again(caplog) -> None:
    world = RealWorld()
    presence = register(world)
    world.result_of(world.other.delete("k"))
    world.pass_time(1.5)
    assert "had expired, or was deleted" in caplog.text
    assert world.get("k") is not None
    leave(world, presence)
    assert world.get("k") is None


@pytest.mark.medium
@pytest.mark.parametrize("has_predecessor", [False, True])
def test_renewals_leave_the_index_alone_even_across_an_outage(has_predecessor) -> None:
    world = RealWorld()
    if has_predecessor:
        register(world)
        world.pass_time(0.4)
    presence = register(world)
    index = world.get("k").index
    assert_stays(world, 2 * TTL)
    world.close_gate()
    world.pass_time(0.1 if has_predecessor else TTL / 3)
    world.open_gate()
    assert_stays(world, 2 * TTL)
    assert world.get("k").index == index
    leave(world, presence)
    assert world.get("k") is None


async def renew_like_an_earlier_release(world: RealWorld) -> None:
    """Renew by writing, and take the key back if its index stays the same."""
    client = world.new_client((A,))
    index, delay = await client.set("k", "v", ttl=TTL), TTL / 3
    while True:
        await sleep(world.clock, delay)
        is_unchanged = HasValue("k", "v"), ChangedAt("k", index)
        await client.transact(is_unchanged, [Set("k", "v", TTL)])
        current = await client.get("k")
        delay = TTL / 3 if current.ttl > TTL - 0.01 else current.ttl / 2
        index = current.index


@pytest.mark.medium
@pytest.mark.parametrize("overlap", [0, 1.2, 3, 7])
def test_successor_takes_over_from_an_earlier_release(overlap: float) -> None:
    world = RealWorld()
    old = Deferred.fromCoroutine(renew_like_an_earlier_release(world))
    world.pass_time(0.5)
    new = register(world)
    assert_stays(world, overlap)
    old.addErrback(lambda _: None).cancel()
    assert_stays(world, TTL)
    index = world.get("k").index
    assert_stays(world, TTL)
    assert world.get("k").index == index
    leave(world, new)
    assert world.get("k") is None


@pytest.mark.medium
def test_predecessor_leaves_the_key_of_a_successor_that_has_paused() -> None:
    world = RealWorld()
    old = register(world)
    world.pass_time(0.5)
    new = register(world)
    assert_stays(world, 2 * TTL)
    new._stop_renewing()
    assert_stays(world, 2 * TTL)
    leave(world, old)
    assert world.get("k") is not None


def restore_latest_backup(world: RealWorld) -> None:
    backup = BytesIO()
    world.result_of(world.other.backup(backup.write))
    world.result_of(world.other.restore(BytesIO(backup.getvalue()).read), 10)


@pytest.mark.medium
@pytest.mark.parametrize("has_successor", [False, True])
@pytest.mark.parametrize("seconds", [0, 1.5 * TTL])
def test_restore_is_not_taken_for_a_successor(
    seconds: float, has_successor: bool
) -> None:
    world = RealWorld()
    presence = register(world)
    restore_latest_backup(world)
    if has_successor:
        register(world)
    index = world.get("k").index
    assert_stays(world, seconds)
    assert world.get("k").index == index
    leave(world, presence)
    assert (world.get("k") is not None) == has_successor


def renewed_at(index: int) -> FakeResponse:
    return FakeResponse(200, RENEWED.content | {"index": index})


def written_at(index: int) -> list[FakeResponse]:
    """Return a failed renewal, and a read from a node too old to report TTLs."""
    results = [{"value": "v", "index": index}]
    failed = FakeResponse(200, {"index": index, "ran": "else", "results": results})
    return [failed, found("k", "v", index)]


def deletions(world: World) -> list[ReceivedRequest]:
    return [asked for asked in world.asked if b'"delete"' in asked.body]


EXPIRED = FakeResponse(200, {"index": 3, "ran": "else", "results": [{"value": None}]})


@pytest.mark.parametrize("ttl", [1, 30])
def test_refused_renewal_is_retried_soon(
    ttl: float, caplog: pytest.LogCaptureFixture
) -> None:
    world = World(A)
    world[A].script.append(renewed_at(2))
    world[A].otherwise = FakeResponse(403, {"error": "refused"})
    take(world, world.client.present("k", "v", ttl))
    world.until(lambda: "could not renew" in caplog.text)
    before, retries, pause = len(world.asked), 4, min(0.5, ttl / 3)
    world.pass_time((retries + 0.5) * pause, step=0.01)
    assert len(world.asked) == before + retries
    assert caplog.text.count("could not renew") == 1


def test_exit_waits_for_the_index_of_a_write_in_flight() -> None:
    world = World(A)
    world[A].script.extend([renewed_at(2), EXPIRED, LOST, renewed_at(77), RENEWED])
    presence = take(world, world.client.present("k", "v", TTL))
    world.until(lambda: len(world.asked) == 3)
    start = world.clock.seconds()
    leave(world, presence)
    [deletion] = deletions(world)
    assert b"77" in deletion.body
    assert world.clock.seconds() - start < TTL / 6


@pytest.mark.parametrize("is_in_flight", [False, True])
def test_key_that_is_set_after_an_outage_is_removed_at_once(is_in_flight) -> None:
    world = World(A, timeout=1)
    presence = world.client.present("k", "v", TTL, required=False)
    world[A].otherwise = RENEWED
    leave(world, take(world, presence))
    world[A].otherwise = busy()
    take(world, presence)
    world[A].asked.clear()
    world[A].script.extend([LOST, renewed_at(77), RENEWED])
    world.until(lambda: len(world.asked) == (1 if is_in_flight else 2))
    world.result_of(presence.__aexit__(None), 0.3)
    [deletion] = deletions(world)
    assert b"77" in deletion.body


@pytest.mark.parametrize("earlier", [[], [EXPIRED]])
def test_exit_takes_at_most_the_ttl_if_a_renewal_hangs(earlier) -> None:
    world = World(A)
    world[A].script.extend([renewed_at(2), *earlier])
    presence = take(world, world.client.present("k", "v", TTL))
    world.until(lambda: len(world.asked) == 2 + len(earlier))
    world.result_of(presence.__aexit__(None), TTL + 0.1)
    asked = len(world.asked)
    world.pass_time(20)
    assert len(world.asked) == asked


@pytest.mark.parametrize("has_successor", [False, True])
def test_write_after_an_unknown_outcome_is_adopted_unless_another_renews_it(
    has_successor: bool, caplog: pytest.LogCaptureFixture
) -> None:
    world = World(A, timeout=1)
    world[A].script.extend([renewed_at(2), EXPIRED])
    world[A].otherwise = LOST
    presence = take(world, world.client.present("k", "v", TTL))
    world.until(lambda: "could not renew" in caplog.text)
    world[A].script.extend(written_at(55))
    world.until(lambda: not world[A].script)
    adopted = [*written_at(55), renewed_at(66)]
    world[A].script.extend(written_at(66) if has_successor else adopted)
    world[A].otherwise = RENEWED
    asked = len(world.asked)
    world.pass_time(TTL / 3 + 0.1)
    assert len(world.asked) == asked, "a successor gets time for its renewal"
    world.until(lambda: not world[A].script)
    assert (b"55" in world.asked[-1].body) != has_successor
    leave(world, presence)
    assert len(deletions(world)) == (0 if has_successor else 1)


def test_write_after_a_refused_one_belongs_to_another_program() -> None:
    world, status = World(A), FakeResponse(200, {})
    refusal = FakeResponse(403, {"error": "not allowed"})
    world[A].script.extend([renewed_at(2), EXPIRED, refusal, *written_at(55), status])
    world[A].script.extend([EXPIRED, renewed_at(66)])
    presence = take(world, world.client.present("k", "v", TTL))
    world.until(lambda: not world[A].script)
    leave(world, presence)
    assert deletions(world) == []


def test_write_after_a_lost_renewal_belongs_to_another_program(caplog) -> None:
    """A renewal only restarts the TTL, so it cannot have changed the index."""
    world = World(A, timeout=1)
    world[A].script.append(renewed_at(2))
    world[A].otherwise = LOST
    presence = take(world, world.client.present("k", "v", TTL))
    world.until(lambda: "could not renew" in caplog.text)
    status = FakeResponse(200, {})
    world[A].script.extend([*written_at(55), status, EXPIRED, renewed_at(66)])
    world.until(lambda: not world[A].script)
    leave(world, presence)
    assert deletions(world) == []


def test_key_that_was_never_set_is_not_removed() -> None:
    world = World(A, timeout=1)
    world[A].otherwise = busy()
    leave(world, take(world, world.client.present("k", "v", TTL, required=False)))
    assert deletions(world) == []


@pytest.mark.parametrize(("history_start", "removals"), [(55, 2), (54, 1)])
def test_exit_removes_a_key_whose_index_only_a_recovery_has_changed(
    history_start: int, removals: int
) -> None:
    world, status = World(A), FakeResponse(200, {"history_start": history_start})
    changed, _ = written_at(55)
    world[A].script.extend([renewed_at(2), changed, status, RENEWED])
    leave(world, take(world, world.client.present("k", "v", TTL)))
    assert len(deletions(world)) == removals


def test_registration_that_is_refused_for_another_reason_is_not_repeated() -> None:
    world = World(A)
    world[A].script.append(FakeResponse(403, {"error": "no", "code": "not_allowed"}))
    world[A].otherwise = RENEWED
    with pytest.raises(Refused):
        take(world, world.client.present("k", "v", TTL))
    assert len(world.asked) == 1


def test_key_is_registered_at_a_full_quota_while_locks_have_room() -> None:
    world = RealWorld()
    world.result_of(world.client.set("data", "x" * 100_000))
    world.node.gateway.quota.limit = lambda: 100_000
    register(world)
    assert_stays(world, 2 * TTL)
    for key in "k", "other":
        with pytest.raises(Refused, match="quota"):
            take(world, world.other.present(key, "too large for a lock" * 200, TTL))
