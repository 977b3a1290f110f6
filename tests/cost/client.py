"""The Python client's locks and semaphores, with the node's share of the work."""

from tests.client import A
from tests.client.real_world import RealWorld, take


def hand_over_a_lock_ahead_of_waiters(size, meter):
    _hand_over(RealWorld(), lambda client: client.lock("job", 60), size, meter)


def hand_over_a_slot_ahead_of_waiters(size, meter):
    world = RealWorld()
    for _ in range(2):
        take(world, world.client.semaphore("job", 3, 60))
    _hand_over(world, lambda client: client.semaphore("job", 3, 60), size, meter)


def _hand_over(world, new_lock, size, meter):
    holder, waiters = take(world, new_lock(world.client)), []
    # Waiters of the same client take a different path from the others.
    for client in world.other, world.other, world.new_client((A,)), world.other:
        lock = new_lock(client)
        waiters.append((lock, lock.acquire()))
        world.pass_time(0.05, step=0.01)
    later = {f"job/waiting/{1000 + place:016x}-0": "" for place in range(size)}
    world.result_of(world.client.set_all(later))
    # The first waiter's watch reports those arrivals, since it covers the lock's name.
    world.pass_time(0.1, step=0.01)
    with meter:
        for lock, acquiring in waiters:
            holder.release()
            assert world.result_of(acquiring, 0.1)
            holder = lock


def find_a_lock_free_behind_waiters(size, meter):
    world = RealWorld()
    index = world.result_of(world.client.set("job/waiting~", ""))
    for _ in range(size):
        index = world.result_of(world.client.set(f"job/waiting/{index:016x}-0", ""))
    with meter:
        acquiring = world.other.lock("job", 60).acquire()
        world.pass_time(0.1, step=0.01)
    assert not acquiring.called
    world.result_of(world.client.delete_prefix("job/waiting/0", literal=True))
    assert world.result_of(acquiring, 0.1)
