"""Which chunks continue a snapshot, and which snapshots are no longer needed."""

from typing import TYPE_CHECKING

import pytest

from hraftd.raft.messages import Piece
from hraftd.raft.snapshot_digest import SnapshotDigest
from hraftd.storage.generations import Generations
from tests.tools.disks import LEADERS, OWN, pieces_of, snapshot_of

if TYPE_CHECKING:
    from collections.abc import Callable

LATEST = pieces_of(b"latest")


@pytest.fixture
def generations() -> Generations:
    """Return generations with one snapshot, up to entry 2, as generation 1."""
    generations = Generations()
    for piece in OWN:
        assert generations.take(piece).generation == 1
    generations.compact(snapshot_of(OWN, 2), 1)
    return generations


def test_out_of_order_chunks_are_refused_and_change_nothing(
    generations: Generations,
) -> None:
    """The rule is the same for snapshots being taken and being received."""
    generations.take(OWN[0])
    generations.receive(OWN[:1], None)
    size = len(OWN[0].data)
    for wrong in (OWN[2], Piece(size - 1, b"x"), Piece(size, b""), Piece(-1, b"x")):
        with pytest.raises(
            ValueError, match=f"invalid snapshot chunk at offset {wrong.offset}"
        ):
            generations.take(wrong)
        with pytest.raises(
            ValueError, match=f"invalid snapshot chunk at offset {wrong.offset}"
        ):
            generations.receive((wrong,), None)
    for piece in OWN[1:]:
        generations.take(piece)
        assert generations.receive((piece,), None) == [(3, piece)]
    generations.compact(snapshot_of(OWN, 5), 1)
    # A received snapshot may never be older than the current one.
    with pytest.raises(ValueError, match="cannot replace the snapshot at index 5"):
        generations.receive((), snapshot_of(OWN, 4))
    generations.receive((), snapshot_of(OWN, 5))
    assert generations.snapshot_index == 5


@pytest.mark.parametrize("hashed_first", [OWN[0].data, b"x" * len(OWN[0].data)])
def test_digest_of_a_chunk_is_trusted_only_if_it_extends_the_stored_chunks(
    generations: Generations, hashed_first: bytes
) -> None:
    digest = SnapshotDigest(hashed_first)
    generations.receive(OWN[:1], None)
    for piece in OWN[1:]:
        digest = digest.copy()
        digest.update(piece.data)
        generations.receive((Piece(piece.offset, piece.data, digest),), None)
    generations.receive((), snapshot_of(OWN, 5))
    assert generations.snapshot_index == 5


def give_up(generations: Generations) -> None:
    """Take a snapshot whose chunks turn out not to match it."""
    generations.take(LATEST[0])
    with pytest.raises(ValueError, match="do not add up to the snapshot"):
        generations.compact(snapshot_of(OWN, 5), 1)


@pytest.mark.parametrize(
    ("change", "garbage"),
    [
        (lambda g: (g.take(LEADERS[0]), g.take(LATEST[0])), [2]),
        # When one transfer replaces another, only the last one's chunks are written.
        (lambda g: g.receive((*OWN, *LEADERS, *LATEST), None), []),
        (lambda g: (g.receive(LEADERS, None), g.receive(LATEST, None)), [2]),
        (lambda g: (g.take(OWN[0]), g.receive(OWN, snapshot_of(OWN, 9))), [2, 1]),
        (lambda g: (g.take(LATEST[0]), g.compact(snapshot_of(LATEST, 5), 1)), [1]),
        (give_up, [2]),
    ],
    ids=["taken anew", "replaced", "received anew", "installed", "superseded", "wrong"],
)
def test_only_abandoned_or_superseded_snapshots_are_marked_for_deletion(
    generations: Generations,
    change: Callable[[Generations], object],
    garbage: list[int],
) -> None:
    change(generations)
    assert generations.garbage == garbage


def test_chunks_of_a_superseded_snapshot_transfer_are_dropped_from_a_save(
    generations: Generations,
) -> None:
    """A chunk at offset 0 drops the chunks received in another transfer (smg 837)."""
    written = generations.receive((*LEADERS[:2], *OWN, *LEADERS), None)
    assert [piece for _, piece in written] == [*LEADERS]
    assert len({generation for generation, _ in written}) == 1
    generations.receive((), snapshot_of(LEADERS, 9))
