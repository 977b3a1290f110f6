"""
The format of journal entries, and the ledger that filters out duplicates.

Each run of a member, from start to stop, is a *session*. A session numbers its batches
of calls, and sends the next batch only after the previous one has been applied or
abandoned. The :class:`Ledger` remembers each session's latest batch number and ignores
repeats, so resending a batch is always safe (dissertation 6.3).

Results are not sent between members. The member on which a call was made applies the
batch like every other member, so it obtains the result or the original exception
locally. Only the outcomes of remote calls are stored
(:mod:`hraftd.replicated.journal.remote_calls`).

A journal entry is a format byte, a byte that is 1 if every member should take a
checkpoint after this batch, and the :class:`Batch` in MessagePack. A checkpoint is a
format byte and a :class:`CheckpointHeader`, followed by the parts of the object
(:mod:`hraftd.replicated.checkpoints.codec`). The field order of these classes is part
of the format.

Format 2 adds remote calls: ``tags`` in a batch, and ``segments`` in a checkpoint. Data
without them is still written in format 1.

Format 3 adds the zoned encoding (:mod:`hraftd.replicated.encoding.datetimes`) of
arguments and of parts. It too is used only by data that needs it.
"""

from __future__ import annotations

import msgspec
from msgspec.msgpack import Decoder, encode

from hraftd.node.kv.codec import decode_command
from hraftd.node.kv.commands import JournalEntry
from hraftd.replicated.checkpoints.inlining import Recipe  # noqa: TC001
from hraftd.replicated.upgrades.edits import Report  # noqa: TC001
from hraftd.replicated.upgrades.manifests import manifest_in

#: The first byte of each journal entry, and of each checkpoint.
FORMAT = 1
REMOTE_FORMAT = 2
ZONED_FORMAT = 3

#: How many members' offers, and how many interfaces, the ledger remembers.
_MAX_OFFERS = 256


class Batch(msgspec.Struct, array_like=True, frozen=True):
    """A batch of calls from one member, with its checksums and command signatures."""

    member: str
    session: int
    number: int
    #: The sender's position in the journal when it made this batch.
    after: int
    #: The name of each command, and its encoded arguments.
    calls: list[tuple[str, dict[str, bytes]]]
    #: The layout that these calls need, as far as the ledger does not list it yet.
    needs: list[str] = []
    #: The layout of the sender's commands, in the first batch of a session.
    offers: list[str] | None = None
    report: Report | None = None
    #: For each call, its tag if it is remote, or else nothing. Empty if none is remote.
    tags: list[bytes] = []
    #: The journal's epoch when this batch was sent, which differs from the present one
    #: if it came with a backup. Releases up to 0.5.0 omit this.
    epoch: int | None = None


class Ledger(msgspec.Struct, array_like=True):
    """A replicated record of the applied batches, used to skip duplicates."""

    #: The number and position of each session's latest batch, oldest session first.
    sessions: dict[int, tuple[int, int]] = {}
    #: The latest position of any session that was dropped to make room.
    forgotten: int = 0
    #: By member, the layout of its commands, and its manifest.
    offers: dict[str, frozenset[str]] = {}
    #: The layout of all calls that were ever applied, except to retired commands.
    used: set[str] = set()
    #: The interface of each version that has been announced, oldest first.
    interfaces: list[int] = []

    def latest_number(self, session: int) -> int:
        return self.sessions.get(session, (0, 0))[0]

    def may_have_forgotten(self, batch: Batch) -> bool:
        """
        Return whether the ledger can no longer tell if a batch is a duplicate.

        This happens if the batch's session may have been dropped from the ledger to
        make room for newer sessions.
        """
        return batch.session not in self.sessions and batch.after < self.forgotten

    def admit(self, batch: Batch, position: int, max_sessions: int) -> bool:
        """Record a batch, and return whether it is new and should be applied."""
        is_repeated = batch.number <= self.latest_number(batch.session)
        if is_repeated or self.may_have_forgotten(batch):
            return False
        self.sessions.pop(batch.session, None)
        self.sessions[batch.session] = batch.number, position
        if len(self.sessions) > max_sessions:
            _, self.forgotten = self.sessions.pop(next(iter(self.sessions)))
        if batch.offers is not None:
            self._record_offers(batch.member, frozenset(batch.offers))
        self.used.update(batch.needs)
        return True

    def _record_offers(self, member: str, offers: frozenset[str]) -> None:
        self.offers.pop(member, None)
        self.offers[member] = offers
        if len(self.offers) > _MAX_OFFERS:
            del self.offers[next(iter(self.offers))]
        manifest = manifest_in(offers)
        if manifest and manifest.interface not in self.interfaces:
            self.interfaces = [*self.interfaces, manifest.interface][-_MAX_OFFERS:]


class CheckpointHeader(msgspec.Struct, array_like=True, frozen=True):
    ledger: Ledger
    #: The fields that differ from their defaults, which a reader must not drop.
    fields_in_use: list[str]
    #: How many segments of remote calls come between this header and the object.
    segments: int = 0
    #: The fields at every depth; see
    #: :data:`hraftd.replicated.upgrades.schemas.StoredField`. Release 0.4.0 does not
    #: write this.
    fields: list[tuple[str, str, str, bool]] = []
    #: See :meth:`hraftd.replicated.journal.remote_calls.RemoteCalls.ages`. Releases up
    #: to 0.5.0 do not write this.
    ages: list[float] = []
    #: What the writer saw in the object. Those releases do not write this either.
    report: Report | None = None
    #: Maps the number of each block of the object to the recipes for splitting it.
    #: Only releases up to 1.4.0 write this.
    recipes: dict[int, list[Recipe]] = {}


_BATCH = Decoder(Batch)
_HEADER = Decoder(CheckpointHeader)


def encode_batch(batch: Batch, *, checkpoint: bool, is_zoned: bool = False) -> bytes:
    return bytes((_format(bool(batch.tags), is_zoned), checkpoint)) + encode(batch)


def asks_for_checkpoint(entry: bytes) -> bool:
    return entry[1:2] == b"\1"


def decode_batch(entry: bytes) -> Batch:
    """Decode a journal entry; raise :exc:`ValueError` if its format is unknown."""
    return _decode(_BATCH, entry, 2)


def encode_header(header: CheckpointHeader, *, is_zoned: bool = False) -> bytes:
    return bytes((_format(bool(header.segments), is_zoned),)) + encode(header)


def _format(is_remote: bool, is_zoned: bool) -> int:
    if is_zoned:
        return ZONED_FORMAT
    return REMOTE_FORMAT if is_remote else FORMAT


def decode_header(block: bytes) -> CheckpointHeader:
    """Decode a checkpoint header; raise :exc:`ValueError` if its format is unknown."""
    return _decode(_HEADER, block, 1)


def _decode[T](decoder: Decoder[T], data: bytes, start: int) -> T:
    if data[0] not in (FORMAT, REMOTE_FORMAT, ZONED_FORMAT):
        raise ValueError(
            f"the replicated object's data has format {data[0]}, but this version of "
            f"hraftd supports formats up to {ZONED_FORMAT}; upgrade hraftd"
        )
    return decoder.decode(memoryview(data)[start:])


def commands_in(command: bytes) -> set[str]:
    """Return the names of the commands that an encoded journal entry calls."""
    try:
        entry = decode_command(command)
        assert isinstance(entry, JournalEntry)
        return {name for name, _ in decode_batch(entry.payload).calls}
    except ValueError:
        # A newer member may have sent it.
        return set()
