"""The order of a fair queue, judged from outside."""

from collections import Counter
from random import Random

from hraftd.common.overload.fair_queue import FairQueue
from tests.tools.seeds import SEED


def drain(queue):
    return [queue.pop()[0] for _ in range(len(queue))]


def test_flows_get_equal_shares_of_the_cost():
    queue, costs, served = (
        FairQueue(10),
        {"small": 1, "medium": 7, "large": 90},
        Counter(),
    )
    for number in range(3000):
        for name, cost in costs.items():
            queue.add((name, number), name, cost)
    for _ in range(2000):
        (name, _), cost = queue.pop()
        served[name] += cost
        assert max(served.values()) - min(served[it] for it in costs) <= 10 + 90


def test_each_caller_that_leaves_lets_one_newest_item_go_first():
    queue = FairQueue()
    for number in range(8):
        queue.add(number, "flow")
    queue.abandon(0)
    queue.abandon(1)
    queue.remove(2)
    assert drain(queue) == [7, 6, 3, 4, 5]


def test_callers_that_have_left_do_not_reorder_much_later_work():
    queue = FairQueue()
    for number in range(8):
        queue.add(number, "flow")
    for number in range(7):
        queue.abandon(number)
    for number in range(8, 11):
        queue.add(number, "flow")
    assert drain(queue) == [10, 7, 8, 9]


def test_oldest_item_is_served_however_many_callers_leave():
    queue = FairQueue()
    for number in range(300):
        queue.add(number, "flow")
    for number in range(1, 100):
        queue.abandon(number)
    assert drain(queue)[:32] == [*range(299, 284, -1), 0, *range(284, 269, -1), 100]


def test_every_item_leaves_once_and_ordered_flows_keep_their_order():
    rng, queue, waiting, served = Random(SEED), FairQueue(4), [], []
    for number in range(2000):
        flow = rng.randrange(4)
        queue.add((flow, number), flow, rng.choice([1, 30]), is_ordered=flow < 2)
        waiting.append((flow, number))
        if rng.random() < 0.3:
            queue.abandon(waiting.pop(rng.randrange(len(waiting))))
        elif rng.random() < 0.9:
            served.append(queue.pop()[0])
            waiting.remove(served[-1])
        assert queue.count(flow) == sum(it[0] == flow for it in waiting)
    assert sorted(drain(queue)) == sorted(waiting)
    for flow in range(4):
        order = [it for it in served if it[0] == flow]
        assert (order == sorted(order)) == (flow < 2)


def test_flow_owes_nothing_for_the_time_when_it_was_alone():
    queue = FairQueue()
    for _ in range(50):
        queue.add(object(), "early")
    queue.add("last", "early")
    for _ in range(50):
        queue.pop()
    for number in range(50):
        queue.add(number, "late")
    assert "last" in drain(queue)[:2]
