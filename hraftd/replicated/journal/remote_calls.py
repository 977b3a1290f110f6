"""
The idempotency keys of remote calls, with their outcomes.

A remote caller that gets no response repeats its call, perhaps at another member. Each
replica therefore records the key and the outcome of every remote call, and answers a
repetition from that record (dissertation 6.3). Checkpoints include the records.

Whether a call runs depends on whether its key is known, so all members must forget a
key at the same moment. Keys are therefore limited by their number alone. The size of an
outcome may differ between versions of a class, so a member that holds too many bytes
discards the oldest outcomes, but keeps their keys.

A key that is missing from the table may be new or forgotten. To tell which, a member
knows how long ago, at least, it recorded the keys that it has forgotten. These ages
need no common clock: each is a sum of intervals that members have measured themselves.
A member also knows an upper bound on the log index of those keys. Neither ever affects
how the journal is applied.
"""

from __future__ import annotations

from collections import deque
from hashlib import blake2b
from math import ceil, inf
from typing import TYPE_CHECKING

from attrs import Factory, define
from msgspec.msgpack import Decoder, encode

from hraftd.replicated.checkpoints.codec import to_chunks
from hraftd.replicated.journal.outcomes import RESULT

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence

    from hraftd.common.tuning import Tuning


#: Larger outcomes are discarded first, so that a few cannot displace all the others.
_LARGE_BYTES = 64 << 10

#: The size of the hash of a call's idempotency key.
_KEY_BYTES = 16
#: The size of the hash of the call itself.
_DIGEST_BYTES = 8
TAG_BYTES = _KEY_BYTES + _DIGEST_BYTES

_SEGMENT = Decoder(dict[bytes, bytes])


class KeyReused(Exception):
    """An idempotency key was already used for another call."""


def tag_of(key: str, call: bytes) -> bytes:
    """Return a call's *tag*: a digest of its idempotency key, and one of the call."""
    return (
        blake2b(key.encode(), digest_size=_KEY_BYTES).digest()
        + blake2b(call, digest_size=_DIGEST_BYTES).digest()
    )


def without_outcomes(segment: bytes) -> bytes:
    """Discard the outcomes in an encoded segment, except for results of ``None``."""
    records = _SEGMENT.decode(segment)
    for key, record in records.items():
        if record[_DIGEST_BYTES:] != RESULT + b"null":
            records[key] = record[:_DIGEST_BYTES]
    return encode(records)


@define(eq=False)
class _Segment:
    #: By the digest of each key: the digest of its call, followed by the outcome.
    records: dict[bytes, bytes] = Factory(dict)
    outcome_bytes: int = 0
    #: A time by which all of these calls had run.
    ran_by: float = inf
    #: The same as a log index; infinite until :meth:`RemoteCalls.set_index`.
    index: float = inf
    #: The encoded records, unless they have changed since the last checkpoint.
    chunks: list[bytes] | None = None


class RemoteCalls:
    """The most recent remote calls that a replica has applied."""

    def __init__(self, seconds: Callable[[], float], tuning: Tuning) -> None:
        """:param seconds: a monotonic clock."""
        self._seconds = seconds
        self._segment_keys = tuning.shared.segment_keys
        self._max_segments = tuning.shared.segments
        self._max_outcome_bytes = tuning.outcome_bytes
        self._chunk_bytes = tuning.checkpoint_chunk_bytes
        #: A time by which all forgotten calls had run.
        self._forgotten_ran_by = -inf
        self._forgotten_index: float = 0
        self._segments: deque[_Segment] = deque()
        self._by_key: dict[bytes, _Segment] = {}
        self._outcome_bytes = 0

    def __len__(self) -> int:
        return len(self._by_key)

    def find(self, tag: bytes) -> tuple[bytes, KeyReused | None] | None:
        """
        Look for an earlier call with this key; return ``None`` if there was none.

        :return: its encoded outcome, which is empty if it has been discarded, and an
            error if that call was a different one.
        """
        key = tag[:_KEY_BYTES]
        if (segment := self._by_key.get(key)) is None:
            return None
        record = segment.records[key]
        if record[:_DIGEST_BYTES] != tag[_KEY_BYTES:]:
            return b"", KeyReused()
        return record[_DIGEST_BYTES:], None

    def remembers_since(self, time: float) -> bool:
        """Return whether no call that has run since this time has been forgotten."""
        return self._forgotten_ran_by < time

    def remembered_seconds(self) -> float:
        """Return a lower bound on the age of every call that has been forgotten."""
        return self._seconds() - self._forgotten_ran_by

    def forgotten_index(self, more: int = 0) -> float:
        """Return an index after which nothing is forgotten by ``more`` new calls."""
        dropped = ceil((len(self) + more) / self._segment_keys) - self._max_segments
        if dropped <= 0:
            return self._forgotten_index
        # The last segment may get some of the new calls.
        is_known = dropped < len(self._segments)
        return self._segments[dropped - 1].index if is_known else inf

    def set_index(self, index: int) -> None:
        """Record that all calls so far have run at or before a log index."""
        for segment in reversed(self._segments):
            if segment.index < inf:
                break
            segment.index = index
        self._forgotten_index = min(self._forgotten_index, index)

    def record(self, tag: bytes, outcome: bytes) -> None:
        """Record a call whose key is new."""
        segments = self._segments
        if not segments or len(segments[-1].records) == self._segment_keys:
            segments.append(_Segment())
        if len(segments) > self._max_segments:
            oldest = segments.popleft()
            self._forgotten_ran_by = oldest.ran_by
            self._forgotten_index = oldest.index
            self._outcome_bytes -= oldest.outcome_bytes
            for key in oldest.records:
                del self._by_key[key]
        key = tag[:_KEY_BYTES]
        segment = segments[-1]
        self._by_key[key] = segment
        segment.ran_by = self._seconds()
        segment.index = inf
        segment.records[key] = tag[_KEY_BYTES:] + outcome
        self._resize(segment, len(outcome))
        if self._outcome_bytes > self._max_outcome_bytes:
            self._discard_oldest_outcomes(larger_than=_LARGE_BYTES)
        if self._outcome_bytes > self._max_outcome_bytes:
            self._discard_oldest_outcomes(larger_than=0)

    def _resize(self, segment: _Segment, added: int) -> None:
        segment.chunks = None
        segment.outcome_bytes += added
        self._outcome_bytes += added

    def _discard_oldest_outcomes(self, larger_than: int) -> None:
        for segment in self._segments:
            if segment.outcome_bytes <= larger_than:
                continue
            for key, record in segment.records.items():
                if len(record) - _DIGEST_BYTES <= larger_than:
                    continue
                segment.records[key] = record[:_DIGEST_BYTES]
                self._resize(segment, _DIGEST_BYTES - len(record))
                if self._outcome_bytes <= self._max_outcome_bytes:
                    return

    def encode(self) -> Iterator[list[bytes]]:
        """Yield the chunks of each segment. Nothing may be recorded meanwhile."""
        for segment in self._segments:
            if segment.chunks is None:
                segment.chunks = [
                    *to_chunks(encode(segment.records), self._chunk_bytes)
                ]
            yield segment.chunks

    def load(self, encoded: bytes) -> None:
        """Add the next segment of a checkpoint."""
        for key, record in _SEGMENT.decode(encoded).items():
            self.record(key + record[:_DIGEST_BYTES], record[_DIGEST_BYTES:])

    def ages(self) -> list[float]:
        """
        Return lower bounds on the ages of the recorded calls, in seconds.

        The first is for the forgotten calls, and the others are for each segment.
        """
        if not self._segments:
            return []
        now = self._seconds()
        times = self._forgotten_ran_by, *(each.ran_by for each in self._segments)
        return [now - time for time in times]

    def finish_loading(self, ages: Sequence[float]) -> None:
        """
        Set when the calls in the loaded segments ran, as if their checkpoint were new.

        :param ages: from :meth:`ages`; empty if release 0.5.0 took the checkpoint.
        """
        now = self._seconds()
        if ages:
            self._forgotten_ran_by = now - ages[0]
            for segment, age in zip(self._segments, ages[1:], strict=True):
                segment.ran_by = now - age
        elif len(self._segments) == self._max_segments:
            self._forgotten_ran_by = now
        if self._forgotten_ran_by > -inf:
            self._forgotten_index = inf
