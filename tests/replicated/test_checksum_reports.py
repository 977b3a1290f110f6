"""When a member considers the copies of the object to be in dispute."""

import pytest

from hraftd.replicated.checkpoints.checksum_reports import ChecksumReports
from hraftd.replicated.upgrades.edits import Report

OWN = 0


def compare(checksum_reports, position, **checksums):
    checksum_reports.record_own(Report(position, {"total": OWN}))
    for member, checksum in checksums.items():
        checksum_reports.record(member, Report(position, {"total": checksum}))


@pytest.mark.parametrize("order", ["bc", "cb"])
@pytest.mark.parametrize(
    ("b", "c", "is_disputed"), [(OWN, OWN, False), (OWN, 1, False), (1, 2, True)]
)
def test_dispute_does_not_depend_on_the_order_of_reports(order, b, c, is_disputed):
    checksum_reports, checksums = ChecksumReports("a", "Counter"), {"b": b, "c": c}
    compare(checksum_reports, 1, **{member: checksums[member] for member in order})
    assert checksum_reports.is_disputed("bc", "abc") == is_disputed


@pytest.mark.parametrize("differed_before", [False, True])
def test_absent_member_supports_only_against_a_difference_that_it_has_seen(
    differed_before,
):
    checksum_reports = ChecksumReports("a", "Counter")
    compare(checksum_reports, 1, b=OWN, c=1 if differed_before else OWN)
    compare(checksum_reports, 2, c=1)
    assert checksum_reports.is_disputed("bc", "abc") != differed_before


def test_dispute_ends_when_the_other_member_leaves_or_the_copy_is_replaced():
    checksum_reports = ChecksumReports("a", "Counter")
    compare(checksum_reports, 1, c=1)
    assert checksum_reports.is_disputed("bc", "abc")
    assert not checksum_reports.is_disputed("b", "ab")
    checksum_reports.reset()
    assert not checksum_reports.is_disputed("bc", "abc")
