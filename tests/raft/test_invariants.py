"""
The checks for the properties of figure 3 detect violations.

Each test corrupts one server of a group by hand. Checks over whole histories are tested
in :mod:`tests.raft.test_observer` and :mod:`tests.raft.test_observer_snapshots`.
"""

from hraftd.raft.invariants import check_group
from hraftd.raft.leader import Leader
from hraftd.raft.messages import Entry
from tests.raft.observing import trio, violated
from tests.raft.snapshots import snapshot_of


def test_healthy_cluster_passes_all_invariant_checks() -> None:
    """The logs differ, there is one leader, and some entries are committed."""
    a, b, c = trio((1, 1, 3), (1, 1, 2, 2), (1,))
    a._take_role(Leader(a))
    a.commit_index = b.commit_index = 2
    check_group([a, b, c])


def test_election_safety_violation_is_detected() -> None:
    """There is "at most one leader" in a term (figure 3)."""
    a, b, c = trio((1,), (1,), (1,))
    a._take_role(Leader(a))
    b._take_role(Leader(b))
    with violated("Election Safety: a and b both lead term 4"):
        check_group([a, b, c])
    b.current_term = 5
    b._take_role(Leader(b))
    check_group([a, b, c])


def test_log_matching_violation_is_detected() -> None:
    """Two logs that share an entry are the same up to it (figure 3)."""
    with violated("Log Matching: a and c share the term of entry 3 of term 3"):
        check_group(trio((1, 1, 3), (1, 2, 2), (1, 2, 3)))


def test_log_matching_compares_payloads() -> None:
    """Two entries with the same index and term must be identical."""
    a, b, c = trio((1, 1), (1, 1), (1,))
    b.log.truncate(2)
    b.log.append([Entry(2, 1, b"something else")])
    with violated("Log Matching: a and b .* entry 2 of term 1"):
        check_group([a, b, c])


def test_log_matching_skips_compacted_entries() -> None:
    """Only the entries that both logs still hold are compared."""
    a, b, c = trio((1, 1, 1), (1, 1, 1), (1, 1))
    b.log.compact(snapshot_of([b""], 2, 1, b.configuration), first_index=3)
    c.log.forget(2, 0, 0)
    check_group([a, b, c])


def test_leader_completeness_violation_is_detected() -> None:
    """Committed entries are "present in the logs of the leaders" to come (figure 3)."""
    a, b, c = trio((1, 3), (1, 2), (1, 2))
    b.commit_index = 2
    a.current_term = 5
    a._take_role(Leader(a))
    with violated("Leader Completeness: a leads term 5 without entry 2, which b knows"):
        check_group([a, b, c])
    a.log.compact(snapshot_of([b""], 2, 3, a.configuration), first_index=3)
    check_group([a, c])


def test_state_machine_safety_violation_is_detected() -> None:
    """No two servers apply different entries at the same index (figure 3)."""
    a, b, c = trio((1, 3), (1, 2), (1, 2))
    a.commit_index = b.commit_index = 2
    with violated("State Machine Safety: a has committed entry 2 of term 3"):
        check_group([a, b, c])
