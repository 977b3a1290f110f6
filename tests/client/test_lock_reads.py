"""A mirror can wait for the fencing token of a lock."""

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
