"""
Runs each operation at one size and at ten times that size, and compares the work.

An operation is a function of a size and a :class:`~tests.cost.meter.Meter`. It prepares
that many things, does its job within ``with meter``, and checks the result. To expose a
cost that is the product of two numbers, it derives both from the size.
"""

import pytest

from tests.cost import client, entries, keys, lasting, ranges, users, watches
from tests.cost.meter import Meter

pytestmark = pytest.mark.medium

#: By how much the job itself grows with a tenfold size.
CONSTANT, LINEAR = 1, 10

#: Allows for logarithms, and for work that is done only now and then.
SLACK = 1.5

#: The most lines in one turn of the reactor. That is about a tenth of the time that
#: would cost a leader its leadership.
TURN_LINES = 300_000

#: Each operation, its smaller size, and how its job grows.
OPERATIONS = [
    (entries.restart_after_shared_puts, 100, CONSTANT),
    (watches.resume_etcd_watches, 15, LINEAR),
    (watches.resume_native_watches, 15, LINEAR),
    (watches.resume_from_before_the_history, 10, LINEAR),
    (watches.notify_beside_resuming_watches, 20, CONSTANT),
    (client.hand_over_a_lock_ahead_of_waiters, 100, CONSTANT),
    (client.hand_over_a_slot_ahead_of_waiters, 100, CONSTANT),
    (client.find_a_lock_free_behind_waiters, 40, CONSTANT),
    (users.log_in_and_write_beside_users, 10, CONSTANT),
    (users.parse_users_with_a_long_role, 20, LINEAR),
    (users.list_beside_denied_prefixes, 100, CONSTANT),
    (users.list_between_denied_prefixes, 50, LINEAR),
    (lasting.read_a_history_beside_changes, 100, CONSTANT),
    (lasting.erase_a_key_beside_changes, 100, CONSTANT),
    (lasting.keep_and_drop_a_prefix_beside_changes, 100, CONSTANT),
    (keys.put_and_get_beside_keys, 500, CONSTANT),
    (keys.hash_all_keys, 500, LINEAR),
    (keys.renew_and_revoke_beside_leases, 15, CONSTANT),
    (ranges.small_etcd_ranges_among_keys, 500, CONSTANT),
    (ranges.small_listings_among_keys, 500, CONSTANT),
    (ranges.count_among_keys, 30, CONSTANT),
    (ranges.keys_at_an_old_revision_beside_changes, 300, CONSTANT),
    (ranges.list_at_an_old_revision_beside_changes, 20, LINEAR),
    (ranges.page_at_a_recent_revision_after_an_older_list, 300, CONSTANT),
    (ranges.join_a_queue_as_go_does, 1000, LINEAR),
    (ranges.take_a_lock_before_a_queue, 1000, LINEAR),
]


def measure(operation, size):
    meter = Meter()
    operation(size, meter)
    return meter


@pytest.mark.parametrize(
    ("operation", "size", "growth"),
    [pytest.param(*row, id=row[0].__name__) for row in OPERATIONS],
)
def test_cost_grows_no_faster_than_the_job(operation, size, growth):
    # The first run also imports modules and fills caches.
    measure(operation, size)
    small, large = measure(operation, size), measure(operation, 10 * size)
    assert 0 < large.total <= SLACK * growth * small.total
    assert large.longest_turn <= TURN_LINES
