"""Backup files with a valid header, and any bytes in place of a snapshot."""

from hashlib import blake2b

from hraftd.common.backup_format import BackupHeader, frame


def header_of(*pieces: bytes) -> BackupHeader:
    content = b"".join(pieces)
    digest = blake2b(content, digest_size=32).digest()
    return BackupHeader("cluster", 42, 3, len(content), digest)


def backup_of(*pieces: bytes) -> bytes:
    return header_of(*pieces).encode() + b"".join(map(frame, pieces))
