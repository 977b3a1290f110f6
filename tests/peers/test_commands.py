"""Encoding and decoding of the Commands between servers."""

import pytest
from attrs import evolve
from twisted.protocols import amp

from hraftd.common.encoding.entries import CodecError, pack_entries
from hraftd.peers.arguments import MAX_COUNT, MAX_PACKED
from hraftd.peers.boxes import MAX_BOX, PAIR_COST
from hraftd.peers.commands import (
    MAX_CONFIGURATION,
    RPCS,
    AppendEntries,
    InstallSnapshot,
)
from hraftd.peers.hello import Versions
from hraftd.raft import messages
from hraftd.raft.configuration import Configuration, Server
from hraftd.raft.messages import Comparison, Entry, NoOp
from tests.peers import append, request_box, response_box

ENTRIES = (
    Entry(8, 3, b"x" * (1 << 20)),
    Entry(9, 3, NoOp()),
    Entry(10, 4, Configuration((Server("n1", "a:1", "a:2"),))),
)


MEMBERS = Configuration((Server("n1", "a:1"), Server("n2", "b:1", "b:2")))
DIGEST = bytes(range(224, 256))


def install(
    data: bytes = b"piece",
    *,
    offset: int = 0,
    size: int = 5,
    done: bool = True,
    members: Configuration = MEMBERS,
) -> messages.InstallSnapshot:
    """Make a request that carries a chunk."""
    snapshot = messages.Snapshot(9, 3, members, size, DIGEST)
    return messages.InstallSnapshot(
        4, "n1", snapshot, messages.Piece(offset, data), done
    )


@pytest.mark.parametrize(
    "request_",
    [
        messages.RequestVote(3, "n1", 7, 2, pre_vote=True),
        messages.RequestVote(3, "n1", 7, 2, leadership_transfer=True),
        messages.RequestVote(MAX_COUNT, "n1", 0, 0),
        messages.AppendEntries(3, "n1", 7, 2, ENTRIES, 5),
        messages.AppendEntries(1, "n1", 0, 0, (), 0),
        messages.AppendEntries(1, "n1", MAX_COUNT - 1, 1, (), MAX_COUNT),
        messages.AppendEntries(1, "n1", 0, 0, (), 0, messages.Comparison(1, 7)),
        messages.AppendEntries(
            1, "n1", 0, 0, (), 0, messages.Comparison(2, 7, 0, True)
        ),
        messages.AppendEntries(
            1, "n1", 0, 0, (), 0, messages.Comparison(2, 7, None, True, ("n1", "é"))
        ),
        install(),
        install(b"x" * (8 << 20), offset=1, size=MAX_COUNT, done=False),
        install(b"", members=Configuration()),
        messages.TimeoutNow(3, "n1"),
    ],
)
def test_every_rpc_request_round_trips(request_: messages.Request) -> None:
    assert RPCS[type(request_)].question.read(request_box(request_)) == request_


@pytest.mark.parametrize(
    ("request_", "response"),
    [
        (messages.RequestVote(3, "n1", 7, 2), messages.RequestVoteResponse(4, True)),
        (messages.RequestVote(3, "n1", 7, 2), messages.RequestVoteResponse(4, False)),
        (
            messages.AppendEntries(3, "n1", 7, 2, (), 5),
            messages.AppendEntriesResponse(4, False, 2, 6),
        ),
        (
            messages.AppendEntries(3, "n1", 7, 2, (), 5),
            messages.AppendEntriesResponse(3, True),
        ),
        (install(), messages.InstallSnapshotResponse(4, MAX_COUNT)),
        (messages.TimeoutNow(3, "n1"), messages.TimeoutNowResponse(4)),
    ],
)
def test_every_rpc_response_round_trips(
    request_: messages.Request, response: messages.Response
) -> None:
    box = response_box(request_, response)
    assert RPCS[type(request_)].answer.read(box) == response


def test_largest_snapshot_chunk_fits_in_one_amp_box() -> None:
    """The largest chunk and the largest configuration fit in one box together."""
    box = request_box(install(bytes(MAX_PACKED)))
    used = sum(len(key) + len(value) + PAIR_COST for key, value in box.items())
    parts = MAX_CONFIGURATION // amp.MAX_VALUE_LENGTH + 1
    used += MAX_CONFIGURATION + parts * (255 + PAIR_COST)
    assert used + 3 * (255 + PAIR_COST) < MAX_BOX


@pytest.mark.parametrize(
    "change",
    [
        {b"last_included_index": b"0"},
        {b"last_included_term": b"0"},
        {b"size": b"0"},
        {b"configuration": b""},
        {b"configuration": b'{"servers":[1]}'},
        {b"configuration": b'{"servers": []}'},
    ],
)
def test_inconsistent_snapshot_metadata_is_refused(change: dict[bytes, bytes]) -> None:
    """A snapshot needs a non-zero size, index and term, and a valid configuration."""
    with pytest.raises(ValueError, match=r"configuration|invalid snapshot"):
        InstallSnapshot.question.read(request_box(install()) | change)


def test_entries_beyond_the_largest_storable_index_are_refused() -> None:
    request = messages.AppendEntries(3, "n1", MAX_COUNT, 3, ENTRIES, 0)
    with pytest.raises(CodecError):
        AppendEntries.question.read(request_box(request))


@pytest.mark.parametrize(
    ("ours", "theirs", "common"),
    [
        (Versions(1, 1), Versions(1, 1), 1),
        (Versions(2, 1), Versions(1, 1), 1),
        (Versions(5, 4), Versions(4, 3), 4),
        (Versions(5, 4), Versions(10, 4), 5),
        (Versions(5, 4), Versions(10, 6), None),
        (Versions(5, 4), Versions(3, 1), None),
        (Versions(5, 4), Versions(0, 0), None),
    ],
)
def test_both_sides_agree_on_the_newest_common_version(
    ours: Versions, theirs: Versions, common: int | None
) -> None:
    assert ours.common(theirs) == common
    assert theirs.common(ours) == common


def test_entries_sent_to_two_followers_are_encoded_once() -> None:
    """Equal entries from another request are not confused with them."""
    first, second = ENTRIES, ENTRIES[:1]
    entries = dict(AppendEntries.arguments)[b"entries"]
    written = entries.toString(first)
    assert entries.toString(first) is written
    assert entries.toString(second) == pack_entries(second)
    assert entries.toString(first) == written


@pytest.mark.parametrize("halted", [(), ("n1", "n2")])
def test_halted_members_travel_in_an_optional_argument(halted) -> None:
    request = evolve(append(), comparison=Comparison(1, 7, None, True, halted))
    box, read = request_box(request), RPCS[type(request)].question.read
    assert (b"halted" in box) == bool(halted)
    assert read(dict(box)) == request
    del box[b"comparison"]
    assert read(box).comparison is None
