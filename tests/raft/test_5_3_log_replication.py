"""Raft 5.3: log replication."""

import pytest

from hraftd.raft.consensus import ConsensusModule
from hraftd.raft.errors import ProtocolViolation
from hraftd.raft.leader import Leader
from hraftd.raft.log import ENTRY_OVERHEAD, Log
from hraftd.raft.messages import (
    AppendEntries,
    AppendEntriesResponse,
    Call,
    Entry,
    HardState,
)
from hraftd.raft.outbox import MAX_COMMITTED, MAX_COMMITTED_BYTES
from hraftd.raft.ready import Timing
from tests.raft.answers import leading
from tests.raft.one_server import entries, lead, save, server, terms
from tests.raft.snapshots import snapshot_of


def make(index: int, term: int) -> Entry:
    """Return an entry in the format of :func:`tests.raft.one_server.entries`."""
    return Entry(index, term, b"%d of %d" % (index, term))


def ask(core: ConsensusModule, prev: tuple[int, int], *new: Entry, commit: int = 0):
    """Send entries after ``prev`` from ``l``, the leader of the server's term."""
    return core.handle(AppendEntries(core.current_term, "l", *prev, new, commit))


def accept(core: ConsensusModule, call: Call) -> tuple[Call, ...]:
    """Accept a leader's call as a follower; return the leader's next calls."""
    core.response_received(call, AppendEntriesResponse(core.current_term, True))
    return save(core).early_calls


# The receiver.


@pytest.mark.parametrize(
    ("prev", "answer"),
    [
        ((0, 0), (True, 0, 0)),
        ((1, 1), (True, 0, 0)),
        ((5, 4), (True, 0, 0)),
        ((6, 4), (False, 0, 6)),
        ((9, 9), (False, 0, 6)),
        ((5, 5), (False, 4, 3)),
        ((4, 3), (False, 4, 3)),
        ((2, 2), (False, 1, 1)),
    ],
)
def test_consistency_check_rejects_a_missing_previous_entry(
    prev: tuple[int, int], answer: tuple[bool, int, int]
) -> None:
    """The rejection says where the logs conflict (5.3)."""
    core = server(log=(1, 1, 4, 4, 4))
    assert ask(core, prev) == AppendEntriesResponse(4, *answer)
    assert terms(core) == [1, 1, 4, 4, 4]


@pytest.mark.parametrize(
    ("prev", "new", "result"),
    [
        # The follower has none of these entries: append them.
        ((3, 2), (4, 4), [1, 1, 2, 4, 4]),
        # The first entry conflicts: delete it and all that follow.
        ((1, 1), (4,), [1, 4]),
        # The second entry conflicts; the first is kept.
        ((1, 1), (1, 4), [1, 1, 4]),
        # The follower already has all of the entries: delete nothing.
        ((0, 0), (1, 1), [1, 1, 2]),
        ((1, 1), (1, 2), [1, 1, 2]),
        # The follower has the first entry, and the second is new.
        ((1, 1), (1, 2, 4), [1, 1, 2, 4]),
    ],
)
def test_follower_appends_new_entries_and_replaces_conflicting_ones(
    prev: tuple[int, int], new: tuple[int, ...], result: list[int]
) -> None:
    """A conflicting entry is deleted, along with "all that follow it" (figure 2)."""
    core = server(log=(1, 1, 2), term=4)
    sent = entries((0,) * prev[0] + new, "abc")[prev[0] :]
    assert ask(core, prev, *sent).success
    assert terms(core) == result


def test_delayed_request_with_fewer_entries_does_not_truncate_the_log() -> None:
    """Entries are deleted only if they conflict (akka-raft 66)."""
    core = server(term=2)
    long = [make(index, 2) for index in (2, 3, 4)]
    assert ask(core, (1, 1), *long).success
    assert ask(core, (1, 1), long[0]).success
    assert ask(core, (1, 1)).success
    assert terms(core) == [1, 2, 2, 2]


def test_heartbeat_commits_only_entries_known_to_match_the_leaders_log() -> None:
    """The limit is the "index of last new entry" (figure 2; copycat 265)."""
    core = server(log=(1, 1, 2, 2))
    ask(core, (2, 1), commit=4)
    assert core.commit_index == 2
    assert [entry.index for entry in core.ready().committed] == [1, 2]


@pytest.mark.parametrize(
    ("prev", "new", "commit", "committed"),
    [
        ((4, 2), 0, 9, 4),
        ((4, 2), 0, 3, 3),
        ((3, 2), 0, 9, 3),
        ((4, 2), 2, 9, 6),
        ((4, 2), 2, 5, 5),
        ((1, 1), 0, 0, 0),
    ],
)
def test_a_follower_commits_what_the_leader_committed(
    prev: tuple[int, int], new: int, commit: int, committed: int
) -> None:
    """It commits only entries that are known to match the leader's log (5.3)."""
    core = server(log=(1, 1, 2, 2))
    ask(core, prev, *(make(5 + n, 2) for n in range(new)), commit=commit)
    assert core.commit_index == committed
    save(core)
    assert [entry.index for entry in save(core).committed][-1:] in ([committed], [])


def test_rejected_request_does_not_advance_the_commit_index() -> None:
    """The leader's commit index does not apply to a log that does not match (5.3)."""
    core = server(log=(1, 1, 2, 2))
    assert not ask(core, (4, 3), commit=4).success
    assert core.commit_index == 0


def test_commit_index_never_decreases() -> None:
    """Late messages lower neither commit nor match index (PySyncObj 166, 167)."""
    core = server(log=(1, 1, 2, 2))
    ask(core, (4, 2), commit=4)
    ask(core, (2, 1), commit=1)
    assert core.commit_index == 4
    core.handle(AppendEntries(7, "m", 4, 2, (), 2))
    assert core.commit_index == 4

    leader = server(voters="abcde")
    to_b, *_ = lead(leader)
    [sent] = [call for call in accept(leader, to_b) if call.to == "b"]
    accept(leader, sent)
    assert leader.match_index("b") == 2
    leader.response_received(to_b, AppendEntriesResponse(2, True))
    assert leader.match_index("b") == 2
    assert isinstance(leader.role, Leader)
    assert leader.role.progress["b"].next_index == 3


def test_compacted_previous_entry_is_not_a_conflict() -> None:
    """A request that starts before the snapshot deletes nothing (openraft 510)."""
    configuration = server().configuration
    snapshot = snapshot_of([b"state"], 5, 2, configuration)
    for sent, kept in [(4, [3, 3]), (6, [3, 3]), (7, [3, 3]), (8, [3, 3, 3])]:
        core = ConsensusModule(
            "a",
            HardState(3),
            Log([make(6, 3), make(7, 3)], snapshot),
            server()._rng,
        )
        new = [make(3, 2), make(4, 2), make(5, 2), make(6, 3), make(7, 3), make(8, 3)]
        answer = ask(core, (2, 1), *new[: sent - 2], commit=9)
        assert answer == AppendEntriesResponse(3, True)
        assert terms(core) == kept
        assert core.commit_index == max(5, sent)


def test_request_that_contradicts_a_committed_entry_is_refused() -> None:
    """A request that would delete a committed entry changes nothing (5.4)."""
    core = server(log=(1, 1, 2))
    ask(core, (3, 2), commit=3)
    with pytest.raises(ProtocolViolation, match="differs at entry 3"):
        core.handle(AppendEntries(5, "m", 2, 1, (make(3, 5),), 3))
    with pytest.raises(ProtocolViolation, match="differs at entry 2"):
        core.handle(AppendEntries(5, "m", 2, 5, (), 3))
    with pytest.raises(ProtocolViolation, match="differs at entry 0"):
        core.handle(AppendEntries(5, "m", 0, 5, (), 3))
    assert terms(core) == [1, 1, 2]
    assert save(core).entries == ()


@pytest.mark.parametrize(
    ("prev", "new"),
    [
        # Terms that decrease, or are later than the current term.
        ((1, 1), [(2, 3), (3, 2)]),
        ((4, 2), [(5, 1)]),
        ((1, 1), [(2, 3), (3, 8)]),
        # Entries that do not directly follow each other or the previous entry.
        ((1, 1), [(2, 3), (4, 3)]),
        ((1, 1), [(3, 3)]),
    ],
)
def test_entries_with_invalid_terms_or_indexes_are_refused(
    prev: tuple[int, int], new: list[tuple[int, int]]
) -> None:
    """Terms never decrease or exceed the current term, and indexes have no gaps."""
    core = server(log=(1, 1, 2, 2), term=3)
    with pytest.raises(ProtocolViolation):
        ask(core, prev, *(make(index, term) for index, term in new))
    assert terms(core) == [1, 1, 2, 2]
    assert core.stable_index == 4


# The leader.


@pytest.mark.parametrize(
    ("conflict_term", "conflict_index", "prev"),
    [
        # The follower's log ends at 3.
        (0, 4, 3),
        # The leader also has that term: continue after its last entry in the term.
        (2, 2, 4),
        # The leader does not know the term: skip all of it.
        (3, 5, 4),
        (3, 2, 1),
        # The next index never moves forward, or before the start of the log.
        (0, 99, 5),
        (4, 99, 5),
        (3, -7, 0),
    ],
)
def test_leader_uses_the_conflict_hint_to_back_up_after_a_rejection(
    conflict_term: int, conflict_index: int, prev: int
) -> None:
    """It skips a whole term, but never entries that are known to match (5.3)."""
    core = server(log=(1, 1, 2, 2, 4, 4), term=4)
    to_b, _ = lead(core)
    core.response_received(
        to_b, AppendEntriesResponse(5, False, conflict_term, conflict_index)
    )
    [call] = save(core).early_calls
    assert call.to == "b"
    assert call.request.prev_log_index == prev
    assert call.request.entries == ()


def test_stale_rejection_does_not_decrease_the_next_index() -> None:
    """A rejection is stale if the leader has since backed up or succeeded (etcd)."""
    core = server(log=(1, 1, 2, 2, 4, 4), term=4)
    to_b, _ = lead(core)
    for _ in range(core.timing.heartbeat_interval):
        core.tick()
    heartbeat, _ = save(core).early_calls
    core.response_received(to_b, AppendEntriesResponse(5, False, 0, 3))
    [second] = save(core).early_calls
    assert second.request.prev_log_index == 2
    core.response_received(heartbeat, AppendEntriesResponse(5, False, 0, 3))
    assert save(core).early_calls == ()
    assert isinstance(core.role, Leader)
    assert core.role.progress["b"].next_index == 3
    [third] = accept(core, second)
    accept(core, third)
    assert core.match_index("b") == 7
    core.response_received(heartbeat, AppendEntriesResponse(5, False, 0, 1))
    assert core.role.progress["b"].next_index == 8


def test_entries_are_batched_while_a_request_is_in_flight() -> None:
    core = server(voters="ab")
    [probe] = lead(core)
    [first] = accept(core, probe)
    for n in range(5):
        core.propose(b"%d" % n)
        assert save(core).early_calls == ()
    [second] = accept(core, first)
    assert [entry.index for entry in second.request.entries] == [3, 4, 5, 6, 7]


def test_followers_with_the_same_next_index_are_sent_the_same_batch_object() -> None:
    """A shared batch has to be encoded only once."""
    core = server(voters="abc")
    firsts = [call for probe in lead(core) for call in accept(core, probe)]
    assert [call.to for call in firsts] == ["b", "c"]
    core.propose(b"x")
    for call in firsts:
        core.response_received(call, AppendEntriesResponse(core.current_term, True))
    [to_b, to_c] = save(core).early_calls
    assert [entry.index for entry in to_b.request.entries] == [3]
    assert to_b.request.entries is to_c.request.entries


def test_append_entries_requests_are_filled_up_to_the_size_limit() -> None:
    """A follower that is far behind gets its entries in several requests (MIT 2B)."""
    timing = Timing(max_append_bytes=3 * (ENTRY_OVERHEAD + 10))
    core = server(log=(1,) * 10, voters="ab", timing=timing)
    [probe] = lead(core)
    core.response_received(probe, AppendEntriesResponse(2, False, 0, 1))
    [probe] = save(core).early_calls
    sizes = []
    calls = accept(core, probe)
    for _ in range(11):
        sizes.append(len(calls[0].request.entries))
        calls = accept(core, calls[0])
        if core.match_index("b") == 11:
            break
    assert len(sizes) >= 4
    assert sum(sizes) == 11
    assert core.match_index("b") == 11


def test_heartbeat_is_sent_while_a_request_is_in_flight() -> None:
    """A follower that is slow to respond must not think its leader is dead (5.2)."""
    core = server()
    calls = lead(core)
    assert len(calls) == 2
    beats = []
    for tick in range(1, 13):
        core.tick()
        beats += [(tick, call.to) for call in save(core).early_calls]
    interval = core.timing.heartbeat_interval
    assert beats == [(n * interval, to) for n in (1, 2, 3) for to in "bc"]


def test_failed_rpc_to_a_former_member_changes_nothing() -> None:
    core = server()
    lead(core)
    stray = Call("x", AppendEntries(2, "a", 1, 1, (), 0))
    core.call_failed(stray)
    core.response_received(stray, AppendEntriesResponse(2, True))
    assert isinstance(core.role, Leader)
    assert sorted(core.role.progress) == ["b", "c"]


def test_entries_are_not_sent_while_the_preceding_entry_cannot_be_read() -> None:
    """If the disk cannot be read, the leader sends only heartbeats (openraft 1795)."""
    core = server(log=(1, 1, 1, 1, 1), voters="ab")
    snapshot = snapshot_of([b"state"], 4, 1, core.configuration)
    [probe] = lead(core)
    core.compact(snapshot, first_index=5)
    core.response_received(probe, AppendEntriesResponse(2, False, 0, 2))
    for _ in range(3):
        ready = save(core)
        [fetch] = ready.fetches
        assert ready.early_calls == ()
        core.fetch_failed(fetch)
        for _ in range(core.timing.heartbeat_interval):
            core.tick()
        [heartbeat] = save(core).early_calls
        assert heartbeat.request == AppendEntries(2, "a", 0, 0, (), 0)
        core.response_received(heartbeat, AppendEntriesResponse(2, True))


def test_sending_a_new_commit_index_can_be_deferred_until_the_next_entries() -> None:
    """The driver chooses up to which index commits are announced immediately."""
    core = leading()

    def committed_at_others(index: int) -> Call:
        core.propose(b"x")
        to_b, to_c = save(core, tell=2).early_calls
        for call in (to_b, to_c):
            core.response_received(call, AppendEntriesResponse(2, True))
        assert core.commit_index == index
        return to_b

    committed_at_others(3)
    assert save(core, tell=2).early_calls == ()
    assert committed_at_others(4).request.leader_commit == 3
    assert len(save(core, tell=4).early_calls) == 2


def test_followers_are_told_immediately_when_a_configuration_commits() -> None:
    """Servers that were added or removed are waiting for the announcement."""
    core = leading()
    entry = core.remove_server("c")
    for call in save(core, tell=0).early_calls:
        core.response_received(call, AppendEntriesResponse(2, True))
    news = save(core, tell=0).early_calls
    assert [(call.to, call.request.leader_commit) for call in news] == [
        ("b", entry.index),
        ("c", entry.index),
    ]


def test_heartbeat_does_not_commit_an_entry_that_is_still_in_flight() -> None:
    """Such a heartbeat commits nothing on the follower."""
    core = server()
    to_b, to_c = lead(core)
    [entry_to_b] = accept(core, to_b)
    [entry_to_c] = accept(core, to_c)
    accept(core, entry_to_c)
    assert core.commit_index == 2
    for _ in range(core.timing.heartbeat_interval):
        core.tick()
    beat = [call for call in save(core).early_calls if call.to == "b"]
    assert [
        (call.request.prev_log_index, call.request.leader_commit) for call in beat
    ] == [(1, 2)]
    news = [call for call in accept(core, entry_to_b) if call.to == "b"]
    assert [
        (call.request.prev_log_index, call.request.leader_commit) for call in news
    ] == [(2, 2)]


def test_many_committed_entries_are_handed_to_the_driver_in_batches() -> None:
    """Committing a long log all at once must not block other work."""
    core = server(log=(1,) * (2 * MAX_COMMITTED + 10))
    ask(core, (2 * MAX_COMMITTED + 10, 1), commit=2 * MAX_COMMITTED + 10)
    sizes = [len(core.ready().committed) for _ in range(4)]
    assert sizes == [MAX_COMMITTED, MAX_COMMITTED, 10, 0]


def test_large_committed_entries_are_handed_to_the_driver_in_batches() -> None:
    """Each batch holds at least one entry."""
    sizes = (0.3, 0.3, 0.3, 0.3, 0.9, 3, 0.1)
    large = [
        Entry(index, 1, bytes(int(size * MAX_COMMITTED_BYTES)))
        for index, size in enumerate(sizes, 2)
    ]
    core = server()
    ask(core, (1, 1), *large, commit=8)
    save(core)
    portions = [[entry.index for entry in core.ready().committed] for _ in range(6)]
    assert portions == [[2, 3, 4], [5], [6], [7], [8], []]
