"""
InstallSnapshot RPC, receiver implementation (figure 13), and what its sender learns.

Each test runs a single server and plays the part of its peers. Complete transfers are
in ``tests/scenarios``.
"""

from itertools import islice

import pytest
from attrs import evolve

from hraftd.raft.catch_up import CatchUp
from hraftd.raft.configuration import Configuration
from hraftd.raft.consensus import ConsensusModule
from hraftd.raft.errors import ProtocolViolation
from hraftd.raft.log import Log
from hraftd.raft.messages import (
    AppendEntries,
    AppendEntriesResponse,
    Call,
    Entry,
    HardState,
    InstallSnapshot,
    InstallSnapshotResponse,
    Piece,
    RequestVoteResponse,
    Snapshot,
)
from hraftd.raft.progress import Progress, Sending
from hraftd.raft.ready import FetchChunk, Timing
from hraftd.raft.roles import Candidate, Follower
from tests.raft.answers import accept
from tests.raft.one_server import campaign, lead, member, save, server, stand, terms
from tests.raft.snapshots import snapshot_of

ABC = Configuration(tuple(map(member, "abc")))
ABCD = Configuration(tuple(map(member, "abcd")))
CONTENT = (b"first", b"second", b"third")


def at(
    last_index: int,
    last_term: int,
    content: tuple[bytes, ...] = CONTENT,
    configuration: Configuration = ABC,
) -> Snapshot:
    return snapshot_of(content, last_index, last_term, configuration)


def requests(
    snapshot: Snapshot, content: tuple[bytes, ...] = CONTENT, *, term: int = 3
) -> list[InstallSnapshot]:
    """Return the requests that b, as leader of ``term``, sends for a snapshot."""
    made: list[InstallSnapshot] = []
    offset = 0
    for data in content:
        done = offset + len(data) == snapshot.size
        piece = Piece(offset, data)
        made.append(InstallSnapshot(term, "b", snapshot, piece, done))
        offset += len(data)
    return made


def send(core: ConsensusModule, *some: InstallSnapshot) -> list[int]:
    """Deliver the requests; return the offset that each response asks for."""
    needed: list[int] = []
    for request in some:
        answer = core.handle(request)
        assert isinstance(answer, InstallSnapshotResponse)
        assert answer.term == core.current_term
        needed.append(answer.next_offset)
    return needed


def append(
    core: ConsensusModule, prev: tuple[int, int], *new: Entry, commit: int = 0
) -> None:
    """Send entries from b, the leader of term 3, and assert that they are accepted."""
    answer = core.handle(AppendEntries(3, "b", *prev, new, commit))
    assert answer == AppendEntriesResponse(3, True)


def make(index: int, term: int) -> Entry:
    return Entry(index, term, b"%d of %d" % (index, term))


# The steps of the figure.


def test_snapshot_from_an_older_term_is_rejected_as_in_figure_13_step_1() -> None:
    """The server replies "immediately", and does nothing else."""
    core = server(term=4)
    assert send(core, *requests(at(5, 2))) == [0, 0, 0]
    assert core.leader_id is None
    assert not save(core).must_save
    assert core.log.snapshot is None


def test_chunks_are_saved_on_arrival_as_in_figure_13_steps_2_to_4() -> None:
    """Each chunk is saved before the response, which gives the next offset."""
    core = server()
    first, second, third = requests(at(5, 2))
    assert send(core, first) == [5]
    ready = save(core)
    assert ready.hard_state == HardState(3)
    assert (ready.pieces, ready.snapshot) == ((first.piece,), None)
    assert send(core, second) == [11]
    assert save(core).pieces == (second.piece,)
    assert terms(core) == [1], "nothing changes before the last"
    assert core.commit_index == 0
    assert send(core, third) == [16]
    ready = save(core)
    assert (ready.pieces, ready.snapshot) == ((third.piece,), first.snapshot)
    assert ready.entries == ()


def test_chunks_that_arrive_during_a_save_are_saved_together() -> None:
    core = server()
    append(core, (1, 1), make(2, 3))
    busy = core.ready()
    assert send(core, *requests(at(5, 2))) == [5, 11, 16]
    ready = core.ready()
    assert not ready.must_save
    core.advance(busy)
    ready = save(core)
    assert [piece.data for piece in ready.pieces] == list(CONTENT)
    assert ready.snapshot == at(5, 2)


def test_complete_snapshot_replaces_the_log_as_in_figure_13_steps_5_to_8() -> None:
    """The log is replaced in memory immediately, and on disk with the next save."""
    core = server(log=(1, 1), term=3)
    append(core, (2, 1), commit=2)
    snapshot = at(5, 2, configuration=ABCD)
    send(core, *requests(snapshot))
    assert core.log.snapshot is snapshot
    assert (core.commit_index, core.log.last_index, core.log.last_term) == (5, 5, 2)
    assert core.configuration == ABCD
    assert core.stable_index == 2
    ready = save(core)
    assert ready.servers == ABCD.servers
    assert core.stable_index == 5
    append(core, (5, 2), make(6, 3), commit=6)
    save(core)
    assert core.ready().committed == (), "the snapshot is not restored yet"
    core.restored(snapshot)
    assert core.ready().committed == (make(6, 3),)


def test_entries_after_the_snapshot_are_kept_as_in_figure_13_step_6() -> None:
    """They are kept only if the log contains the snapshot's last entry."""
    core = server(log=(1, 1, 2, 2, 3), term=3)
    append(core, (5, 3), commit=1)
    send(core, *requests(at(4, 2)))
    assert terms(core) == [3]
    ready = save(core)
    assert ready.entries == core.log.between(5, 5), "the whole log is rewritten"
    assert core.stable_index == 5
    append(core, (4, 2), make(5, 3))
    assert not save(core).must_save


@pytest.mark.parametrize("last", [(3, 1), (4, 3), (6, 2)])
def test_conflicting_log_is_discarded_as_in_figure_13_step_7(
    last: tuple[int, int],
) -> None:
    """The whole log is discarded, including later entries on disk."""
    core = server(log=(1, 1, 2, 2, 2), term=3)
    send(core, *requests(at(*last)))
    assert (core.log.last_index, core.log.last_term) == last
    assert terms(core) == []
    assert core.stable_index == 0
    assert save(core).entries == ()
    assert core.stable_index == last[0]


# The sender's identity.


def test_sender_of_a_chunk_is_recognised_as_the_leader() -> None:
    """A chunk restarts the election timer, and can bring a later term."""
    core = server(term=2)
    stand(core)
    assert isinstance(core.role, Candidate)
    for request in requests(at(5, 2), term=3):
        core.tick()
        send(core, request)
        assert core.role == Follower("b")
        assert core.ticks_since_leader == 0
    for _ in range(core.timing.election_timeout):
        core.tick()
    assert core.role == Follower("b")


def test_chunk_from_a_second_leader_in_the_same_term_is_a_protocol_violation() -> None:
    """It is an error even when the receiver is the leader."""
    core = server(term=3)
    append(core, (1, 1))
    [request, *_] = requests(at(5, 2))
    with pytest.raises(ProtocolViolation, match=r"c claims .* term 3, but .* is b"):
        core.handle(evolve(request, leader_id="c"))
    core = server(term=2)
    lead(core)
    with pytest.raises(ProtocolViolation, match=r"b claims .* term 3, but .* is a"):
        core.handle(request)
    assert not save(core).pieces


# Unexpected chunks.


def test_chunk_that_is_out_of_order_is_refused() -> None:
    """The response says which chunk is needed."""
    core = server()
    first, second, third = requests(at(5, 2))
    assert send(core, second, third) == [0, 0]
    assert save(core).pieces == ()
    assert send(core, first, third, first) == [5, 5, 5]
    assert save(core).pieces == (first.piece,)
    assert send(core, second, second, third) == [11, 11, 16]
    assert [piece.data for piece in save(core).pieces] == [b"second", b"third"]


def test_snapshot_transfer_starts_over_after_a_restart() -> None:
    """Chunks received before a restart are useless (LogCabin 174)."""
    first, second, third = requests(at(5, 2))
    core = server()
    assert send(core, first, second) == [5, 11]
    save(core)
    core = server(term=3)
    assert send(core, third) == [0]
    assert send(core, first, second, third) == [5, 11, 16]
    assert save(core).snapshot == at(5, 2)


def test_chunks_of_two_snapshots_are_not_mixed() -> None:
    """Only the first chunk of another snapshot starts a new transfer (smg 837)."""
    other_content = (b"FIRST", b"SECOND", b"THIRD")
    one, other = at(5, 2), at(5, 2, other_content)
    core = server()
    first, second, third = requests(one)
    other_first, other_second, other_third = requests(other, other_content)
    assert send(core, first, other_second, second) == [5, 0, 11]
    assert send(core, other_first, third) == [5, 0]
    assert send(core, other_second, other_third) == [11, 16]
    ready = save(core)
    assert ready.snapshot is other
    at_the_last_zero = max(i for i, p in enumerate(ready.pieces) if p.offset == 0)
    written = ready.pieces[at_the_last_zero:]
    assert tuple(piece.data for piece in written) == other_content


@pytest.mark.parametrize("wrong_one", [0, 1, 2])
def test_snapshot_with_the_wrong_digest_is_discarded(wrong_one: int) -> None:
    core = server()
    good = requests(at(5, 2))
    bad = good[:]
    wrong = Piece(good[wrong_one].piece.offset, good[wrong_one].piece.data[::-1])
    bad[wrong_one] = evolve(good[wrong_one], piece=wrong)
    assert send(core, *bad[:2]) == [5, 11]
    with pytest.raises(
        ProtocolViolation, match="index 5 from b does not match its digest"
    ):
        core.handle(bad[2])
    assert core.log.snapshot is None
    assert save(core).snapshot is None
    assert send(core, good[2]) == [0], "all of it is needed again"
    assert send(core, *good) == [5, 11, 16]
    ready = save(core)
    assert ready.snapshot == at(5, 2)
    assert [piece.data for piece in ready.pieces] == list(CONTENT)


@pytest.mark.parametrize(
    ("number", "data", "done"),
    [
        # Empty; too long; the last chunk without ``done``; ``done`` too early.
        (0, b"", False),
        (1, b"x" * 12, False),
        (1, b"x" * 12, True),
        (1, b"x" * 11, False),
        (1, b"second", True),
    ],
)
def test_malformed_chunk_is_refused_and_aborts_the_transfer(
    number: int, data: bytes, done: bool
) -> None:
    core = server()
    good = requests(at(5, 2))
    send(core, *good[:number])
    wrong = evolve(
        good[number], piece=Piece(good[number].piece.offset, data), done=done
    )
    with pytest.raises(ProtocolViolation, match="of a 16-byte snapshot"):
        core.handle(wrong)
    assert send(core, good[1]) == [0]
    assert send(core, *good) == [5, 11, 16]


@pytest.mark.parametrize("last", [(1, 1), (3, 2)])
def test_unneeded_snapshot_is_ignored(last: tuple[int, int]) -> None:
    """The response still reports it as installed (hashicorp ec99ca3)."""
    core = server(log=(1, 1, 2, 2), term=3)
    append(core, (4, 2), commit=3)
    for request in requests(at(*last)):
        assert send(core, request) == [16]
    ready = save(core)
    assert (ready.pieces, ready.snapshot) == ((), None)
    assert (core.log.snapshot, core.log.last_index) == (None, 4)


def test_partial_snapshot_is_dropped_when_entries_arrive_instead() -> None:
    """The leader may send entries instead of the rest of a snapshot."""
    core = server(log=(1,))
    first, second, _ = requests(at(3, 2))
    assert send(core, first) == [5]
    append(core, (1, 1), make(2, 2), make(3, 2), commit=3)
    assert send(core, second) == [16]
    save(core)
    later = requests(at(4, 3))
    assert send(core, later[1]) == [0]


def test_older_snapshot_does_not_replace_a_newer_one() -> None:
    """It would leave a gap between itself and the log (camunda 3573)."""
    core = server()
    send(core, *requests(at(9, 3)))
    assert send(core, *requests(at(5, 2))) == [16, 16, 16]
    assert core.log.snapshot == at(9, 3)
    assert save(core).snapshot == at(9, 3)
    core.compact(at(5, 2), 6)
    assert core.log.snapshot == at(9, 3)


# Snapshots that arrive during a save or a restore.


def test_snapshot_that_arrives_while_another_is_being_saved_is_saved_next() -> None:
    core = server()
    send(core, *requests(at(5, 2)))
    first = core.ready()
    send(core, *requests(at(9, 3)))
    assert core.log.snapshot_index == 9
    assert not core.ready().must_save
    core.advance(first)
    assert core.stable_index == 5
    second = core.ready()
    assert second.snapshot == at(9, 3)
    assert first.snapshot is not None
    core.restored(first.snapshot)
    core.advance(second)
    assert core.stable_index == 9
    append(core, (9, 3), make(10, 3), commit=10)
    save(core)
    assert core.ready().committed == (), "the state has only the first one"
    core.restored(second.snapshot)
    assert core.ready().committed == (make(10, 3),)


def test_next_snapshot_is_refused_until_the_save_of_the_previous_one_begins() -> None:
    """Its first chunk would make the storage discard the previous snapshot's chunks."""
    core = server()
    append(core, (1, 1), make(2, 3))
    busy = core.ready()
    send(core, *requests(at(5, 2)))
    # Each response asks for offset 0 again.
    assert send(core, *requests(at(9, 3))) == [0] * len(CONTENT)
    core.advance(busy)
    assert core.stable_index == 0
    ready = core.ready()
    assert ready.snapshot == at(5, 2)
    assert [piece.data for piece in ready.pieces] == [*CONTENT]
    assert send(core, *requests(at(9, 3)))[-1] == at(9, 3).size


def test_entries_that_follow_an_installed_snapshot_are_saved_along_with_it() -> None:
    """The earlier save ends after the install, and its entries are still in the log."""
    core = server(log=(1, 1), term=3)
    append(core, (2, 1), make(3, 3), make(4, 3), make(5, 3))
    busy = core.ready()
    send(core, *requests(at(4, 3)))
    assert terms(core) == [3]
    core.advance(busy)
    assert core.stable_index == 5
    ready = core.ready()
    assert (ready.snapshot, ready.entries) == (at(4, 3), (make(5, 3),))
    core.advance(ready)
    assert core.stable_index == 5
    assert not core.ready().must_save


def test_log_can_be_truncated_while_the_snapshot_is_being_saved() -> None:
    """Only the snapshot becomes stable, and the new entries are then written."""
    core = server(log=(1, 1, 2, 2, 2), term=2)
    send(core, *requests(at(3, 2)))
    first = core.ready()
    assert [entry.index for entry in first.entries] == [4, 5]
    append(core, (3, 2), make(4, 3))
    core.advance(first)
    assert core.stable_index == 3
    assert save(core).entries == (make(4, 3),)


def test_server_can_become_leader_before_restoring_its_snapshot() -> None:
    """What counts is its log, not what it has applied; it applies the log later."""
    core = server(voters="abc")
    snapshot = at(5, 2)
    send(core, *requests(snapshot))
    save(core)
    for call in campaign(core):
        core.response_received(call, RequestVoteResponse(3, True))
    for call in save(core).calls:
        core.response_received(call, RequestVoteResponse(4, True))
        if core.led_term:
            break
    assert core.led_term == 4
    for call in save(core).early_calls:
        core.response_received(call, AppendEntriesResponse(4, True))
    for call in save(core).early_calls:
        core.response_received(call, AppendEntriesResponse(4, True))
    assert core.commit_index == 6
    assert core.ready().committed == ()
    core.restored(snapshot)
    assert [entry.index for entry in core.ready().committed] == [6]


# The log after a snapshot.


def test_append_entries_rpc_that_overlaps_the_installed_snapshot_is_accepted() -> None:
    """Entries older than the snapshot are not a conflict (openraft 510)."""
    core = server()
    send(core, *requests(at(5, 2)))
    save(core)
    append(core, (3, 2), make(4, 2), make(5, 2), make(6, 3), commit=6)
    append(core, (0, 0), commit=6)
    append(core, (2, 1), make(3, 1))
    assert terms(core) == [3]
    assert core.commit_index == 6
    assert [entry.index for entry in save(core).entries] == [6]


def test_append_entries_rpc_that_conflicts_with_the_snapshot_is_refused() -> None:
    """The snapshot's last entry is committed, like all entries before it (5.4)."""
    core = server()
    send(core, *requests(at(5, 2)))
    save(core)
    with pytest.raises(ProtocolViolation, match="differs at entry 5"):
        core.handle(AppendEntries(3, "b", 5, 3, (), 5))


def test_conflict_index_never_points_into_the_snapshot() -> None:
    """The conflict starts at the first entry that is able to conflict."""
    snapshot = at(5, 2)
    log = Log([make(6, 2), make(7, 2)], snapshot)
    core = ConsensusModule("a", HardState(3), log, server()._rng)
    answer = core.handle(AppendEntries(3, "b", 7, 3, (), 5))
    assert answer == AppendEntriesResponse(3, False, 2, 6)
    answer = core.handle(AppendEntries(3, "b", 9, 3, (), 5))
    assert answer == AppendEntriesResponse(3, False, 0, 8)


# What the sender learns.

#: Two servers are enough here.
SENT = at(4, 1, configuration=Configuration(tuple(map(member, "ab"))))


def sender() -> tuple[ConsensusModule, FetchChunk]:
    """Return a leader whose follower b needs the snapshot at 4, and its first fetch."""
    core = server(log=(1, 1, 1, 1, 1), voters="ab")
    [probe] = lead(core)
    core.commit_to(5)
    assert save(core).committed[-1].index == 5
    core.compact(SENT, first_index=5)
    core.response_received(probe, AppendEntriesResponse(2, False, 0, 2))
    [fetch] = save(core).fetches
    assert isinstance(fetch, FetchChunk)
    return core, fetch


def flowing() -> tuple[ConsensusModule, Call, Call]:
    """Return a leader whose first chunk was accepted, and its next two calls."""
    core, fetch = sender()
    core.fetched(fetch, CONTENT[0])
    accept(core, *save(core).early_calls)
    [fetch] = save(core).fetches
    core.fetched(fetch, CONTENT[1])
    ready = save(core)
    [second], [fetch] = ready.early_calls, ready.fetches
    core.fetched(fetch, CONTENT[2])
    [last] = save(core).early_calls
    return core, second, last


def test_chunks_are_sent_without_waiting_for_responses() -> None:
    core, second, last = flowing()
    assert (second.request.piece.offset, last.request.piece.offset) == (5, 11)
    accept(core, second)
    assert save(core).fetches == ()
    accept(core, last)
    assert core.match_index("b") == 4


def test_leader_awaits_chunks_in_flight_before_resending_after_a_refusal() -> None:
    core, second, last = flowing()
    core.response_received(last, InstallSnapshotResponse(2, 0))
    assert save(core).fetches == ()
    assert not core.check_leader().progress["b"].is_fetching
    core.response_received(second, InstallSnapshotResponse(2, 0))
    assert [fetch.offset for fetch in save(core).fetches] == [0]
    assert core.check_leader().progress["b"].is_fetching


def test_leader_sends_chunks_from_the_requested_offset_and_then_entries() -> None:
    core, fetch = sender()
    assert (fetch.to, fetch.snapshot, fetch.offset) == ("b", SENT, 0)
    for needed in (11, 5, 0, 11):
        core.fetched(fetch, CONTENT[(0, 5, 11).index(fetch.offset)])
        [call] = save(core).early_calls
        assert isinstance(call.request, InstallSnapshot)
        assert call.request.done is (fetch.offset == 11)
        core.response_received(call, InstallSnapshotResponse(2, needed))
        [fetch] = save(core).fetches
        assert isinstance(fetch, FetchChunk)
        assert fetch.offset == needed
    core.fetched(fetch, CONTENT[2])
    [call] = save(core).early_calls
    core.response_received(call, InstallSnapshotResponse(2, 16))
    assert core.match_index("b") == 4
    ready = save(core)
    assert ready.fetches == ()
    [call] = ready.early_calls
    assert isinstance(call.request, AppendEntries)
    assert (call.request.prev_log_index, call.request.prev_log_term) == (4, 1)
    assert [entry.index for entry in call.request.entries] == [5, 6]


def test_snapshot_transfer_ends_early_if_the_follower_does_not_need_it() -> None:
    """A follower that needs no snapshot says so after the first chunk (etcd)."""
    core, fetch = sender()
    core.fetched(fetch, CONTENT[0])
    [call] = save(core).early_calls
    core.response_received(call, InstallSnapshotResponse(2, 16))
    assert core.match_index("b") == 4
    assert save(core).fetches == ()
    assert not core.is_sending_snapshot


@pytest.mark.parametrize(("needed", "match"), [(5, 0), (16, 4)])
def test_match_index_advances_for_an_outdated_snapshot_only_if_it_was_fully_received(
    needed: int, match: int
) -> None:
    core, fetch = sender()
    core.fetched(fetch, CONTENT[0])
    [call] = save(core).early_calls
    newer = at(5, 1, (b"other", b"content"), SENT.configuration)
    core.compact(newer, first_index=6)
    core.response_received(call, InstallSnapshotResponse(2, needed))
    assert core.match_index("b") == match
    [fetch] = save(core).fetches
    assert isinstance(fetch, FetchChunk)
    assert (fetch.snapshot, fetch.offset) == (newer, 0)


def test_response_for_an_older_snapshot_does_not_move_the_current_ones_offset() -> None:
    """Otherwise chunks of two snapshots could be mixed (smg 837)."""
    older, newer = SENT, at(5, 1, (b"other", b"content"))
    [request, *_] = requests(older)
    progress = Progress(next_index=2, last_contact=0, catch_up=CatchUp(1, 0))
    progress.received_chunk(request, InstallSnapshotResponse(3, 5))
    assert progress.sending is None
    progress.sending = Sending(newer)
    progress.received_chunk(request, InstallSnapshotResponse(3, 5))
    assert progress.sending == Sending(newer)
    progress.received_chunk(request, InstallSnapshotResponse(3, older.size))
    assert (progress.match_index, progress.next_index) == (4, 5)


def test_only_heartbeats_are_sent_after_a_snapshot_chunk_fails() -> None:
    """The transfer resumes when the follower responds."""
    core, fetch = sender()
    core.fetched(fetch, CONTENT[0])
    [call] = save(core).early_calls
    core.call_failed(call)
    assert save(core).fetches == ()
    for _ in range(core.timing.heartbeat_interval):
        core.tick()
    ready = save(core)
    assert ready.fetches == ()
    [heartbeat] = ready.early_calls
    core.response_received(heartbeat, AppendEntriesResponse(2, True))
    [again] = save(core).fetches
    assert isinstance(again, FetchChunk)
    assert again.offset == 0


def test_transfer_resumes_without_a_heartbeat_when_the_follower_reconnects() -> None:
    core, fetch = sender()
    core.fetched(fetch, CONTENT[0])
    core.call_failed(*save(core).early_calls)
    core.connected("stranger")
    assert save(core).fetches == ()
    core.connected("b")
    assert [fetch.offset for fetch in save(core).fetches] == [0]


# The window is what the link carries per election timeout, from 4 to 3 * 4 chunks.
@pytest.mark.parametrize(
    ("chunks_per_election_timeout", "chunks_in_flight"),
    [(1, 4), (4, 4), (8, 8), (99, 12)],
)
def test_window_grows_with_the_speed_of_the_link_up_to_three_times(
    chunks_per_election_timeout: int, chunks_in_flight: int
) -> None:
    chunk = bytes(100)
    timing = Timing(max_in_flight_bytes=4 * len(chunk))
    snapshot = at(4, 1, (chunk,) * 200)
    to_send = iter(requests(snapshot, (chunk,) * 200))
    progress = Progress(next_index=2, last_contact=0, catch_up=CatchUp(1, 0))
    progress.sending = Sending(snapshot, started=7)
    for request in islice(to_send, chunks_per_election_timeout):
        end = request.piece.offset + len(chunk)
        progress.received_chunk(request, InstallSnapshotResponse(3, end))
    while not progress.is_full(timing, now=7 + timing.election_timeout):
        request = next(to_send)
        progress.pipeline_chunk(Call("a", request), request)
    assert len(progress.delayed) == chunks_in_flight


def test_responses_to_chunks_from_an_earlier_term_are_ignored() -> None:
    core, fetch = sender()
    core.fetched(fetch, CONTENT[0])
    [call] = save(core).early_calls
    assert isinstance(call.request, InstallSnapshot)
    older = Call("b", evolve(call.request, term=1))
    core.response_received(older, InstallSnapshotResponse(2, 16))
    assert core.match_index("b") == 0
    core.response_received(call, InstallSnapshotResponse(5, 0))
    assert core.role == Follower(None)
    assert core.current_term == 5
    core.response_received(call, InstallSnapshotResponse(5, 16))
    core.fetched(fetch, CONTENT[0])
    core.fetch_failed(fetch)
    assert not core.is_sending_snapshot
    assert save(core).early_calls == ()


@pytest.mark.parametrize("compacted_to", range(1, 7))
@pytest.mark.parametrize(
    "foreign",
    [
        AppendEntries(3, "b", 3, 1, (Entry(4, 3, b""),), 4),
        AppendEntries(3, "b", 4, 3, (), 4),
        requests(at(4, 3))[0],
    ],
)
def test_leader_with_another_history_is_not_followed(
    compacted_to: int, foreign: AppendEntries | InstallSnapshot
) -> None:
    """Its commit index would make stale reads here seem linearizable."""
    old = [Entry(index, 1 if index <= 3 else 2, b"") for index in range(1, 7)]
    snapshot = at(compacted_to, old[compacted_to - 1].term)
    log = Log(old[compacted_to:], snapshot)
    core = ConsensusModule("a", HardState(2), log, server()._rng)
    core.commit_to(len(old))
    with pytest.raises(ProtocolViolation, match="differs at entry 4"):
        core.handle(foreign)
    assert core.leader_id is None


def test_committed_entries_are_not_work_while_the_snapshot_is_saved() -> None:
    core = server(term=3)
    core.max_unsynced_bytes = 1000
    send(core, *requests(at(5, 2)))
    assert core.ready().must_save
    append(core, (5, 2), make(6, 3), commit=6)
    assert core.ready().committed == ()
    assert not core.has_ready()
