"""How a backup's TTLs are aged, and what a client is told about missing keys."""

import pytest

from hraftd.common.backup_format import BackupHeader
from hraftd.node.gateway.backups.left_out import aged, describe
from hraftd.node.kv.restoring import LeftOut
from hraftd.node.kv.snapshot_header import Header, encode_header
from hraftd.node.kv.ttl import MAX_MILLISECONDS

#: When the backup was taken, in seconds since the Unix epoch.
TAKEN = 1_800_000_000


def backup(clock=0, time=TAKEN * 1000):
    return BackupHeader("cluster", 1, 1, 1, b"", time=time, clock=clock)


def first_chunk(clock):
    return encode_header(Header(keys=1, clock=clock)) + b"items"


@pytest.mark.parametrize(
    ("header", "age", "expected"),
    [
        (backup(clock=500), 2, 2500),
        # The snapshot's clock stood still while the cluster was idle.
        (backup(clock=9000), 2, 11_000),
        (backup(clock=100), 2, 2500),
        # This node's time of day is slow, but no TTL may grow.
        (backup(clock=500), -2, 500),
        (backup(clock=MAX_MILLISECONDS), 2, MAX_MILLISECONDS),
        (backup(time=0), 2, MAX_MILLISECONDS),
    ],
)
def test_clock_advances_from_the_latest_known_time_by_the_age(header, age, expected):
    assert aged(first_chunk(500), header, TAKEN + age) == first_chunk(expected)


def test_malformed_chunk_is_left_for_the_store_to_reject():
    assert aged(b"\xff", backup(), TAKEN) == b"\xff"


@pytest.mark.parametrize(
    ("counts", "warning"),
    [
        (LeftOut(expired=1), "1 key whose TTL has ended"),
        (LeftOut(released=2), "2 keys of locks and presences"),
        (LeftOut(leased=3), "3 keys of etcd's API"),
        (LeftOut(occupied=4000), "4,000 keys whose name a running program"),
    ],
)
def test_each_reason_has_a_warning_of_its_own(counts, warning):
    [found] = describe(counts, backup())
    assert found.startswith(f"left out {warning}")
