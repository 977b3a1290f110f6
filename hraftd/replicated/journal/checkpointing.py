"""
Takes a member's checkpoints, and loads them.

Commands wait while the object is encoded, because there is no cheap way to freeze the
state of an arbitrary object. Encoding only reads the object, so queries run alongside
it. Both encoding and loading are generators that yield after each small step.

A checkpoint is a list of *blocks*, each split into chunks: a header
(:mod:`hraftd.replicated.journal.batches`), the segments of remote calls, and then the
parts of the object (:mod:`hraftd.replicated.checkpoints.codec`).
"""

from __future__ import annotations

from itertools import chain, islice
from platform import python_version
from typing import TYPE_CHECKING, Any

from attrs import define, field, frozen
from msgspec.msgpack import Decoder, encode
from twisted.logger import Logger

from hraftd.replicated.checkpoints.codec import Part, from_chunks, to_chunks
from hraftd.replicated.checkpoints.inlining import take_apart
from hraftd.replicated.encoding.audits import Audit, VaryingDefaults
from hraftd.replicated.encoding.datetimes import is_zoned
from hraftd.replicated.journal.batches import (
    CheckpointHeader,
    Ledger,
    decode_header,
    encode_header,
)
from hraftd.replicated.journal.remote_calls import RemoteCalls
from hraftd.replicated.upgrades.edits import (
    Incompatible,
    Report,
    changes,
    dropped_fields,
)
from hraftd.replicated.upgrades.schemas import lost_fields

if TYPE_CHECKING:
    from collections.abc import Callable, Generator, Iterator

    from hraftd.node.kv.store import KeyValueStore
    from hraftd.replicated.classes import Application
    from hraftd.replicated.journal.versions import Versions


_PART = Decoder(Part)

_log = Logger()


@frozen
class Contents[State]:
    """The state that results from applying the journal, and that a checkpoint holds."""

    state: State
    ledger: Ledger
    remote_calls: RemoteCalls
    #: See :attr:`Report.source`. It stays the same when a snapshot copies a checkpoint.
    source: str
    #: The report in the checkpoint from which these contents were loaded.
    loaded: Report | None = None


@frozen
class Checkpoint:
    """An encoded checkpoint that has not been stored yet."""

    header: CheckpointHeader
    report: Report
    chunks: list[bytes]


@define(eq=False)
class Checkpointer[State]:
    """Encodes, stores and loads the checkpoints of one member."""

    _application: Application[State]
    _store: KeyValueStore
    _versions: Versions
    _seconds: Callable[[], float]

    #: Whether this member should take a checkpoint after the current batch, without the
    #: others. It stays set until that checkpoint has been taken or has failed.
    is_requested: bool = field(default=False, init=False)
    #: Whether commands are waiting. While it is set, the contents do not change.
    is_encoding: bool = field(default=False, init=False)
    #: How many checkpoints have begun, including those that failed. It never falls.
    begun: int = field(default=0, init=False)
    #: The size of the calls applied since a checkpoint was last begun or loaded. If it
    #: is zero, another checkpoint would hold the same object.
    bytes_since: int = field(default=0, init=False)
    #: Why the latest checkpoint was not stored; ``None`` if it was. The journal then
    #: keeps its entries, since they are the only way to rebuild the object.
    error: str | None = field(default=None, init=False)
    #: The chunks that this member last stored or loaded. A snapshot from the leader may
    #: have replaced them in the journal since.
    _chunks: list[bytes] = field(factory=list, init=False)
    #: The ``used`` of the ledger in those chunks.
    _used: frozenset[str] = field(default=frozenset(), init=False)
    #: The object's checksums when it was last encoded or loaded; ``None`` if it is new.
    _checksums: dict[str, int] | None = field(default=None, init=False)

    @property
    def is_busy(self) -> bool:
        """Whether a checkpoint has been requested, or is being encoded."""
        return self.is_requested or self.is_encoding

    def request(self) -> None:
        self.is_requested = True

    def end_request(self) -> None:
        self.is_requested = False

    def record_calls(self, size: int) -> None:
        """Record that calls of some size, in bytes, have been applied."""
        self.bytes_since += size

    def may_need(self, line: str) -> bool:
        """Return whether loading the stored checkpoint may require a layout line."""
        stored = self._store.journal.checkpoint
        is_known = stored is self._chunks or not (stored or self._chunks)
        return not is_known or line in self._used

    # Taking a checkpoint.

    def encode(
        self, contents: Contents[State], position: int
    ) -> Generator[None, None, Checkpoint | None]:
        """Encode a checkpoint; return ``None`` if it would not load exactly."""
        self.is_encoding = True
        self.begun += 1
        is_idle = not (self.bytes_since or self.error)
        self.bytes_since = 0
        try:
            checkpoint = yield from self._encode(contents, position)
            if is_idle:
                yield from self._expect_no_change(checkpoint.report.checksums)
            self._checksums = checkpoint.report.checksums
            return checkpoint
        except TypeError as error:
            self.error = str(error)
            return None
        finally:
            self.is_encoding = False

    def inspect(
        self, contents: Contents[State], position: int
    ) -> Generator[None, None, Report | None]:
        """
        Return a report on an object that cannot be stored in a checkpoint.

        The result is ``None`` if the object's inventory cannot be taken either.
        """
        application = self._application
        self.is_encoding = True
        try:
            checksums = yield from application.checkpoints.inventory(contents.state)
        except TypeError:
            return None
        finally:
            self.is_encoding = False
        version = application.stored_version
        return Report(
            position, checksums, [], version, contents.source, python_version()
        )

    def check_unchanged(self, contents: Contents[State]) -> Iterator[None]:
        """Log an error if the object has changed since a checkpoint, without a call."""
        if not (self.bytes_since or self.error):
            report = yield from self.inspect(contents, 0)
            yield from self._expect_no_change(report.checksums if report else {})

    def _expect_no_change(self, checksums: dict[str, int]) -> Iterator[None]:
        expected = self._checksums
        if expected is None:
            codec = self._application.checkpoints
            expected = yield from codec.inventory(codec.new())
        if differing := checksums.items() ^ expected.items():
            _log.error(
                "{name}.{path} was changed outside a command, probably by a function "
                "that was passed to read, peek or wait; such a change is not "
                "replicated and may be lost, so make it in a @command instead",
                name=self._application.name,
                path=min(differing)[0],
            )

    def _encode(
        self, contents: Contents[State], position: int
    ) -> Generator[None, None, Checkpoint]:
        codec = self._application.checkpoints
        audit = Audit()
        segments = []
        for segment in contents.remote_calls.encode():
            segments.append(segment)
            yield
        chunks, zoned = yield from self._encode_object(contents.state)
        checksums = yield from codec.inventory(contents.state, audit.inspect)
        version = self._application.stored_version
        report = Report(
            position,
            checksums,
            [*audit.in_use],
            version,
            contents.source,
            python_version(),
        )
        self._versions.forget_retired(contents.ledger)
        header = CheckpointHeader(
            ledger=contents.ledger,
            fields_in_use=codec.fields_in_use(audit),
            segments=len(segments),
            fields=codec.stored_fields(audit),
            ages=contents.remote_calls.ages(),
            report=report,
        )
        first = encode_header(header, is_zoned=zoned)
        chunk_bytes = self._store.tuning.checkpoint_chunk_bytes
        chunks[:0] = [*to_chunks(first, chunk_bytes), *chain(*segments)]
        return Checkpoint(header, report, chunks)

    def _encode_object(
        self, state: State
    ) -> Generator[None, None, tuple[list[bytes], bool]]:
        """Return the object's chunks, and whether any part is zoned."""
        tuning = self._store.tuning
        chunks: list[bytes] = []
        zoned = False
        for part in self._application.checkpoints.split(state, tuning.part_items):
            _, data = part
            zoned |= is_zoned(data)
            yield
            for chunk in to_chunks(encode(part), tuning.checkpoint_chunk_bytes):
                chunks.append(chunk)
                yield
        return chunks, zoned

    def store(self, checkpoint: Checkpoint, epoch: int) -> None:
        """
        Store a checkpoint in the journal, in place of the entries that it covers.

        If another member could not load it, set :attr:`error` instead.
        """
        journal = self._store.journal
        header = checkpoint.header
        self.error = self._versions.checkpoint_obstacle(header)
        if self.error is None:
            journal.compact(epoch, checkpoint.report.position, checkpoint.chunks)
        if journal.checkpoint is checkpoint.chunks:
            self._chunks = checkpoint.chunks
            self._used = frozenset(header.ledger.used)

    # Loading a checkpoint.

    def empty(self) -> Contents[State]:
        """Return the contents of a cluster that has not applied any call."""
        state = self._application.checkpoints.new()
        remote_calls = RemoteCalls(self._seconds, self._store.tuning)
        return Contents(state, Ledger(), remote_calls, self._versions.member)

    def load(self, chunks: list[bytes]) -> Generator[None, None, Contents[State]]:
        """
        Decode a checkpoint, which is empty if none has been taken yet.

        :raises Incompatible: unless this version of the class sees what the writer saw.
        """
        if chunks:
            contents = yield from self._decode(chunks)
        else:
            contents = self.empty()
            self._checksums = None
        self.bytes_since = 0
        self.error = None
        self._chunks = chunks
        self._used = frozenset(contents.ledger.used)
        return contents

    def _decode(self, chunks: list[bytes]) -> Generator[None, None, Contents[State]]:
        codec = self._application.checkpoints
        blocks = from_chunks(chunks)
        header = decode_header(next(blocks))
        self._application.check_supports(header.ledger.used)
        remote_calls = RemoteCalls(self._seconds, self._store.tuning)
        for block in islice(blocks, header.segments):
            remote_calls.load(block)
            yield
        remote_calls.finish_loading(header.ages)
        state: Any = None
        varying = VaryingDefaults()
        try:
            for part in _parts_in(blocks, header):
                state = codec.merge(state, part)
                yield
            checksums = yield from codec.inventory(state, varying.inspect)
        except TypeError as error:
            raise Incompatible(f"the stored {error}") from None
        self._checksums = checksums
        loaded = Report(0, checksums, version=self._application.stored_version)
        self._check(header, loaded)
        if header.report and (added := varying.paths - header.report.checksums.keys()):
            raise Incompatible(
                f"the default of the new field {min(added)} is not constant, so each "
                "member would give the stored data other values; use a constant "
                "default, and set the field in a command"
            )
        source = (header.report and header.report.source) or self._versions.member
        return Contents(state, header.ledger, remote_calls, source, header.report)

    def _check(self, header: CheckpointHeader, loaded: Report) -> None:
        if header.report is None:
            # Releases up to 0.5.0 list their fields, but store no inventory.
            schema = self._application.manifest.state
            lost = dropped_fields(header.fields_in_use, loaded)
            lost = lost or [*lost_fields(header.fields, schema)]
            altered = []
            advice = ""
        else:
            paths = changes(header.report, loaded)
            lost = [path for path in paths if path not in loaded.checksums]
            altered = [path for path in paths if path in loaded.checksums]
            advice = loaded.version.advice(paths, header.report.version)
        version = f"this version of {self._application.name}"
        found = [
            f"the stored data has a field {path}, which is missing from {version}"
            for path in lost
        ]
        if altered:
            found.append(f"{version} would change the stored {', '.join(altered)}")
        if found:
            remedy = (
                "run the previous version" if altered else "run a version that has it"
            )
            raise Incompatible("; ".join([*found, remedy]) + advice)


def _parts_in(blocks: Iterator[bytes], header: CheckpointHeader) -> Iterator[Part]:
    for number, block in enumerate(blocks):
        yield from take_apart(_PART.decode(block), header.recipes.get(number, []))
