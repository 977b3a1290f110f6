"""
Ages the TTLs in a backup, and tells the client which keys a restore leaves out.

:mod:`hraftd.node.kv.restoring` has the rules. The store measures each TTL from the
clock in the backup's first chunk, so the node that receives a backup advances that
clock by the backup's age. Applying the entries then needs no time of day.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from msgspec.structs import replace

from hraftd.common.encoding.entries import CodecError
from hraftd.node.kv.snapshot_header import encode_header, read_header
from hraftd.node.kv.ttl import MAX_MILLISECONDS

if TYPE_CHECKING:
    from hraftd.common.backup_format import BackupHeader
    from hraftd.node.kv.restoring import LeftOut

_HOW_TO_RESUME = (
    "to restore such keys with the time that they had left then, add --resume-ttls (in "
    "Python, resume_ttls=True; over HTTP, ?resume_ttls)"
)


def aged(first_chunk: bytes, backup: BackupHeader, time_of_day: float) -> bytes:
    """Advance a first chunk's clock to now, or past all TTLs if the age is unknown."""
    try:
        header, end = read_header(first_chunk)
    except CodecError:
        # The store rejects this chunk, and says why.
        return first_chunk
    clock = MAX_MILLISECONDS
    if backup.time:
        age = max(int(time_of_day * 1000) - backup.time, 0)
        clock = min(max(backup.clock, header.clock) + age, clock)
    return encode_header(replace(header, clock=clock)) + first_chunk[end:]


def describe(counts: LeftOut, backup: BackupHeader) -> list[str]:
    """Return a warning for each reason why keys are left out."""
    expiry = (
        f"whose TTL has ended since the backup was taken; {_HOW_TO_RESUME}"
        if backup.time
        else "with a TTL, because this older backup does not say when it was taken; "
        f"{_HOW_TO_RESUME}. That also revives its locks, which are not marked as such"
    )
    reasons = (
        (counts.expired, expiry),
        (counts.released, "of locks and presences that this cluster does not have"),
        (counts.leased, "of etcd's API with a lease that this cluster does not have"),
        (counts.occupied, "whose name a running program now uses for an ephemeral key"),
    )
    return [
        f"left out {count:,} {'key' if count == 1 else 'keys'} {reason}"
        for count, reason in reasons
        if count
    ]
