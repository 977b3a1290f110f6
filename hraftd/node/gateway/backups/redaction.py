"""
Removes from a snapshot what a backup must not reveal.

That is the key of the users' tokens, which gives access to the running cluster, and
every trace of data that has been deleted or overwritten:

- values in the results of idempotent writes, unless a key still has that value. The
  rest of each result stays, so a retry has the same outcome;
- the results of a replicated class's remote calls;
- the lasting history;
- all items of kind R, which a restore ignores: an unfinished upload, and the names of
  deleted etcd keys.

The result is a valid snapshot for every release that can read the original.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from attrs import define, field
from msgspec.structs import replace

from hraftd.node.kv import snapshot
from hraftd.node.kv.idempotency import transaction_in, with_result
from hraftd.node.kv.records import INDEX_BYTES, Versioned
from hraftd.node.kv.results import withheld
from hraftd.node.kv.snapshot_header import read_header

if TYPE_CHECKING:
    from collections.abc import Callable

    from hraftd.node.gateway.application import HostedApplication


@define(eq=False)
class Redaction:
    """Redacts one snapshot. First survey its chunks, then redact them in order."""

    _hosted: HostedApplication | None
    #: Takes each chunk of a replicated class's checkpoint, and returns its replacement.
    _redact_checkpoint: Callable[[bytes], bytes] = field(default=bytes, init=False)
    #: The hashes of the values in results, less those that a key was found to have.
    #: A snapshot has its keys before its results.
    _gone: set[int] = field(factory=set, init=False)

    def survey(self, chunk: bytes, *, is_first: bool) -> None:
        """Record the values that a chunk has in results."""
        start = read_header(chunk)[1] if is_first else 0
        if chunk[start : start + 1] != snapshot.IDEMPOTENCY_KEYS:
            return
        for _, record in snapshot.read_items(chunk, start + 1):
            if (result := transaction_in(record)) is not None:
                values = (it for it in result.results if isinstance(it, Versioned))
                self._gone.update(hash(it.value.encode()) for it in values)

    def redact(self, chunk: bytes, *, is_first: bool) -> bytes:
        """Return the chunk for the backup, which is empty if it is left out."""
        if is_first and self._hosted is not None:
            self._redact_checkpoint = self._hosted.checkpoint_redaction()
        start = read_header(chunk)[1] if is_first else 0
        kind = chunk[start : start + 1]
        items = snapshot.read_items(chunk, start + 1)
        if kind == snapshot.ACCOUNTS:
            return snapshot.without_token_key(chunk)
        if kind == snapshot.KEYS and self._gone:
            self._gone -= {hash(record[INDEX_BYTES:]) for _, record in items}
            return chunk
        if kind == snapshot.USERS:
            users = replace(snapshot.read_users(items), token_secret="")
            kept = [(b"1", users.encode())]
        elif kind == snapshot.IDEMPOTENCY_KEYS and self._gone:
            kept = [(name, self._redact_result(record)) for name, record in items]
        elif kind == snapshot.JOURNAL:
            kept = [
                (name, self._redact_checkpoint(data) if name == b"checkpoint" else data)
                for name, data in items
            ]
        elif kind in (snapshot.LASTING, snapshot.BACKUP):
            if not is_first:
                return b""
            kind = snapshot.KEYS
            kept = []
        else:
            return chunk
        return chunk[:start] + snapshot.encode_items(kind, kept)

    def _redact_result(self, record: bytes) -> bytes:
        if (result := transaction_in(record)) is None:
            return record
        results = tuple(
            withheld(it)
            if isinstance(it, Versioned) and hash(it.value.encode()) in self._gone
            else it
            for it in result.results
        )
        return with_result(record, replace(result, results=results))
