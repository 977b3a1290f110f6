"""Leaves the outcomes of remote calls, which may be deleted data, out of a backup."""

from __future__ import annotations

from attrs import define, field

from hraftd.replicated.checkpoints.codec import from_chunks, to_chunks
from hraftd.replicated.journal.batches import decode_header
from hraftd.replicated.journal.remote_calls import without_outcomes


@define(eq=False)
class CheckpointRedaction:
    """Rewrites the chunks of one checkpoint, in order, and keeps their number."""

    #: How many segments of remote calls are still to come; ``None`` before the header.
    _segments: int | None = field(default=None, init=False)
    #: The chunks of the current block.
    _chunks: list[bytes] = field(factory=list, init=False)

    def redact(self, chunk: bytes) -> bytes:
        """Return the replacement of the next chunk."""
        if self._segments == 0:
            return chunk
        self._chunks.append(chunk)
        if not any(from_chunks([chunk])):
            # A segment moves into its last chunk, and the others keep only their mark.
            return chunk if self._segments is None else chunk[:1]
        [block] = from_chunks(self._chunks)
        self._chunks.clear()
        if self._segments is None:
            self._segments = decode_header(block).segments
            return chunk
        self._segments -= 1
        segment = without_outcomes(block)
        [chunk] = to_chunks(segment, len(segment))
        return chunk
