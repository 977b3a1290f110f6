"""Backups, and the time at which they are restored."""

from datetime import UTC, datetime

from hraftd.common.tuning import DEFAULT_TUNING, Tuning
from hraftd.node.kv.codec import encode_command
from hraftd.node.kv.commands import BackupChunk, Idempotent, Set, Timestamped
from hraftd.node.kv.store import KeyValueStore

HOUR = 3_600_000


def backup(chunk_bytes: int = 30) -> list[bytes]:
    """
    Return the chunks of a backup with three keys, one idempotency key and
    one TTL.
    """
    store = KeyValueStore(Tuning(chunk_bytes=chunk_bytes))
    store.apply(70, encode_command(Idempotent("token", Set((("a", "1"), ("b", "2"))))))
    store.apply(71, encode_command(Timestamped(HOUR, Set((("brief", "3"),), ttl=500))))
    return list(store.snapshot())


class Restored:
    def __init__(self, tuning: Tuning = DEFAULT_TUNING) -> None:
        self.store = KeyValueStore(tuning)
        self.index = 0
        self.apply(Idempotent("old", Set((("a", "old"), ("z", "old")))))
        self.apply(Timestamped(10_000))

    def apply(self, command: object) -> object:
        self.index += 1
        return self.store.apply(self.index, encode_command(command))

    def put(self, name: str, *pieces: bytes, first: int = 0) -> list[object]:
        """Apply chunks of a restore, and return the result of each."""
        return [
            self.apply(BackupChunk(name, number, piece))
            for number, piece in enumerate(pieces, start=first)
        ]


NOW = datetime(2027, 1, 1, tzinfo=UTC).timestamp()
