"""Snapshots with dummy content."""

from typing import TYPE_CHECKING

from attrs import evolve

from tests.tools import disks

if TYPE_CHECKING:
    from collections.abc import Sequence

    from hraftd.raft.configuration import Configuration
    from hraftd.raft.consensus import ConsensusModule
    from hraftd.raft.messages import Piece, Snapshot


def snapshot_of(
    content: Sequence[bytes],
    last_index: int,
    last_term: int,
    configuration: Configuration,
) -> Snapshot:
    snapshot = disks.snapshot_of(disks.pieces_of(*content), last_index, last_term)
    return evolve(snapshot, configuration=configuration)


def snapshot_at(
    core: ConsensusModule, last_index: int, configuration: Configuration | None = None
) -> tuple[Snapshot, tuple[Piece, ...]]:
    """Return a snapshot of that server up to an entry, and its two chunks."""
    content = b"up to %d" % last_index, b"of term %d" % core.log.term_at(last_index)
    members = configuration or core.configuration
    snapshot = snapshot_of(content, last_index, core.log.term_at(last_index), members)
    return snapshot, disks.pieces_of(*content)
