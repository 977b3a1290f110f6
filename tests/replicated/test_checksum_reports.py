"""When a member considers its copy of the object confirmed, disputed or outvoted."""

from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from hraftd.common.markers import MarkerFile
from hraftd.replicated.checkpoints.checksum_reports import ChecksumReports
from hraftd.replicated.runtime.disputes import PATIENCE_SECONDS, Dispute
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


SAME = Report(1, {"total": OWN})
OTHER = Report(1, {"total": 1})


def copied(report):
    """Return the report of a member that has loaded its copy from another."""
    return replace(report, source="x")


def having(own, **reports):
    checksum_reports = ChecksumReports("a", "Counter")
    checksum_reports.record_own(own)
    for member, report in reports.items():
        checksum_reports.record(member, report)
    return checksum_reports


@pytest.mark.parametrize(
    ("reports", "is_confirmed"),
    [
        ({"b": SAME, "c": SAME}, True),
        ({"b": SAME, "c": copied(SAME)}, False),
        ({"b": SAME, "nonvoter": SAME}, False),
        ({"b": SAME, "c": copied(SAME), "nonvoter": copied(SAME)}, True),
    ],
)
def test_copy_is_confirmed_by_most_independent_voters_or_by_all_members(
    reports, is_confirmed
):
    checksum_reports = having(copied(SAME), **reports)
    others = "b", "c", "nonvoter"
    assert checksum_reports.confirms(None, others, "abc") == is_confirmed


@pytest.mark.parametrize(
    ("reports", "is_outvoted"),
    [
        ({"c": OTHER}, True),
        ({"c": copied(OTHER)}, False),
        ({"nonvoter": OTHER}, False),
    ],
)
def test_only_independent_voters_outvote_a_copy(reports, is_outvoted):
    error = having(SAME, b=OTHER, **reports).contradiction(["a", "b", "c"])
    assert (error is not None) == is_outvoted


def test_votes_on_different_checkpoints_do_not_add_up():
    checksum_reports = having(SAME, b=OTHER)
    compare(checksum_reports, 2, c=1)
    assert checksum_reports.contradiction("abc") is None
    assert checksum_reports.have_reported("c")
    assert not checksum_reports.have_reported("bc")
    assert not checksum_reports.have_reported("cd")
    checksum_reports.reset()
    checksum_reports.record("b", SAME)
    assert not checksum_reports.have_reported("b")


@pytest.mark.parametrize(
    ("python", "advice"), [("3.15", ". Fix the class"), ("3.14", ". Run Python 3.14")]
)
def test_outvoted_member_blames_python_only_if_its_version_differs(python, advice):
    theirs = replace(OTHER, python=python)
    checksum_reports = having(replace(SAME, python="3.15"), b=theirs, c=theirs)
    error = checksum_reports.contradiction("abc")
    assert advice in error
    assert ("version of Python" in error) == (python != "3.15")


@pytest.mark.parametrize("is_copied", [False, True])
def test_copied_object_cannot_help_to_outvote_a_member(is_copied):
    checksum_reports = having(copied(SAME) if is_copied else SAME, b=SAME, c=OTHER)
    assert checksum_reports.is_disputed("bc", "abc") == is_copied
    assert ("came from" in checksum_reports.problems("abc")[-1]) == is_copied
    assert checksum_reports.problems("ab") == []


def test_rivals_are_the_other_voters_that_differ():
    checksum_reports = having(SAME, a=OTHER, b=SAME, c=OTHER, d=OTHER)
    assert checksum_reports.differing_voters("abc") == ["c"]


def halting(checksum_reports, directory=None):
    """Return a function that says whether member a is halted at a time."""
    application = SimpleNamespace(name="Counter")
    replica = SimpleNamespace(epoch=1, ledger=None, application=application)
    versions = SimpleNamespace(
        others="bc", voters=lambda: "abc", has_same_version=lambda *_: True
    )
    marker = MarkerFile(directory, "halted-object")
    dispute = Dispute(replica, checksum_reports, versions, marker)

    def is_halted(now, cluster="first"):
        dispute.poll(cluster, now)
        return dispute.reason is not None

    return is_halted


def test_member_waits_for_the_deciding_voter_and_then_halts_even_across_a_restart(
    tmp_path,
):
    is_halted = halting(having(SAME, b=OTHER), tmp_path)
    times = 100, 100 + PATIENCE_SECONDS - 1, 100 + PATIENCE_SECONDS
    assert [is_halted(now) for now in times] == [False, False, True]
    is_halted = halting(having(SAME), tmp_path)
    assert is_halted(0)
    assert not is_halted(0, "recovered")


def test_member_that_most_voters_agree_with_never_halts():
    is_halted = halting(having(SAME, b=OTHER, c=SAME))
    assert not any(map(is_halted, (0, 2 * PATIENCE_SECONDS)))


@pytest.mark.parametrize("end", ["agreement", "confirmation", "recovery"])
def test_each_dispute_gets_the_whole_patience(end):
    checksum_reports = having(SAME, b=OTHER)
    is_halted, cluster = halting(checksum_reports), "first"
    assert not is_halted(0)
    if end == "confirmation":
        assert is_halted(PATIENCE_SECONDS)
    if end == "recovery":
        cluster = "recovered"
    else:
        compare(checksum_reports, 2, b=OWN, c=OWN)
        assert not is_halted(PATIENCE_SECONDS)
        compare(checksum_reports, 3, b=1)
    assert not is_halted(2 * PATIENCE_SECONDS, cluster)
    assert is_halted(3 * PATIENCE_SECONDS, cluster)
