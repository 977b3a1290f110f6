"""A mirror can wait for the fencing token of a lock, or leave locks out."""

import pytest

from hraftd.client import Set
from tests.client.real_world import RealWorld


def test_mirror_can_wait_for_the_token_of_a_lock_outside_its_prefix() -> None:
    world = RealWorld()

    async def main() -> str:
        async with world.client.mirror("a/") as mirror:
            await world.other.set("a/1", "new")
            async with world.client.lock("job", 60) as lock:
                await mirror.wait_for(lock.token)
                return mirror["a/1"]

    assert world.result_of(main()) == "new"


def test_successive_waits_for_a_token_do_not_become_slower() -> None:
    world = RealWorld()
    seconds = world.client._session.seconds

    async def main() -> list[float]:
        waits = []
        async with world.client.mirror("a/") as mirror:
            for _ in range(4):
                async with world.client.lock("job", 60) as lock:
                    began = seconds()
                    await mirror.wait_for(lock.token)
                    waits.append(seconds() - began)
        return waits

    first, *later = world.result_of(main())
    assert max(later) < 2 * first


@pytest.mark.parametrize("skips_locks", [False, True])
def test_mirror_leaves_out_the_keys_of_locks_only_if_it_is_told_to(skips_locks) -> None:
    world = RealWorld()
    mirror = world.client.mirror()
    if skips_locks:
        mirror.skip_locks()
    world.result_of(world.client.set_all({"data": "1", "job": "not yet a lock"}))
    world.result_of(mirror.start())
    outcome = world.result_of(world.client._transact_lock([], [Set("job", "lock", 60)]))
    world.result_of(mirror.wait_for(outcome.index))
    assert mirror == {"data": "1"} | ({} if skips_locks else {"job": "lock"})
