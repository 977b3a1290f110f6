"""
Raft 7: what a leader reads from its own disk for a follower that is far behind.

Each test runs a single leader and plays the part of its peers and its disk. Complete
transfers are in ``tests/scenarios``.
"""

from typing import TYPE_CHECKING

import pytest

from hraftd.raft.messages import (
    AppendEntriesResponse,
    Entry,
    InstallSnapshotResponse,
    NoOp,
    Snapshot,
)
from hraftd.raft.ready import FetchChunk, FetchEntries, Timing
from tests.raft.answers import beat, leading, only, respond_until_idle
from tests.raft.one_server import save

if TYPE_CHECKING:
    from hraftd.raft.consensus import ConsensusModule
    from hraftd.raft.ready import Fetch

#: Entries 2 and 3 of :func:`behind`, which the leader has only on its disk.
ON_DISK = (Entry(2, 2, NoOp()), Entry(3, 2, b"x"))


def snapshot(core: ConsensusModule, last_index: int) -> Snapshot:
    return Snapshot(last_index, 2, core.configuration, 8, bytes(32))


def behind(*, compacted: bool) -> tuple[ConsensusModule, Fetch]:
    """
    Return a leader whose follower ``c`` lacks entries 2 to 5, and its fetch for
    ``c``.
    """
    timing = Timing(memory_entries=0, max_append_bytes=100)
    core = leading(silent="c", timing=timing)
    for _ in range(3):
        core.propose(b"x")
        respond_until_idle(core, silent="c")
    assert core.log.memory_index == 5
    if compacted:
        core.compact(snapshot(core, 4), 5)
    core.response_received(only("c", beat(core)), AppendEntriesResponse(2, True))
    [fetch] = save(core).fetches
    assert save(core).fetches == (), "one at a time"
    return core, fetch


def test_snapshot_transfer_starts_over_if_a_chunk_cannot_be_read() -> None:
    """The disk may have a newer snapshot. The leader retries after a response."""
    core, first = behind(compacted=True)
    core.fetched(first, b"1234")
    piece = only("c", save(core).early_calls)
    core.response_received(piece, InstallSnapshotResponse(2, 4))
    [second] = save(core).fetches
    assert [fetch.offset for fetch in (first, second)] == [0, 4]
    core.fetch_failed(second)
    assert not core.is_sending_snapshot
    assert save(core).fetches == ()
    heartbeat = only("c", beat(core))
    assert save(core).fetches == ()
    core.response_received(heartbeat, AppendEntriesResponse(2, True))
    [again] = save(core).fetches
    assert isinstance(again, FetchChunk)
    assert again.offset == 0


def test_entries_evicted_from_memory_are_read_from_disk_and_sent() -> None:
    """The read covers only evicted entries, and about as many as fit in a message."""
    core, fetch = behind(compacted=False)
    assert isinstance(fetch, FetchEntries)
    assert (fetch.first, fetch.last, fetch.max_bytes) == (2, 5, 100)
    core.fetched(fetch, ON_DISK)
    assert only("c", save(core).early_calls).request.entries == ON_DISK
    core.fetched(fetch, ON_DISK)
    core.fetch_failed(fetch)
    assert save(core).early_calls == (), "once is enough"


@pytest.mark.parametrize("compacted", [False, True])
def test_data_compacted_while_being_read_from_disk_is_not_sent(compacted: bool) -> None:
    """The newer snapshot that covers it is read instead (openraft 1795)."""
    core, fetch = behind(compacted=compacted)
    newer = snapshot(core, 5)
    core.compact(newer, 6)
    core.fetched(fetch, b"1234" if compacted else ON_DISK)
    ready = save(core)
    assert ready.early_calls == ()
    [instead] = ready.fetches
    assert isinstance(instead, FetchChunk)
    assert (instead.snapshot, instead.offset) == (newer, 0)
