"""
The binary encoding of the store's commands, in the log and between servers.

A command is one letter followed by its fields. Text is UTF-8, prefixed with its length;
numbers are unsigned and big-endian, with 32 bits unless stated otherwise::

    S  count  (key length, value length, key, value) * count
    P  length of all keys  length of all values  keys  values
    E  milliseconds  count  (key length, value length, key, value) * count
    D  key length  key
    T  count  (condition) *  count  (operation) *  count  (operation) *
    O  token length  token  command
    C  milliseconds  command
    X  milliseconds
    R  name length  name  number  chunk length  chunk
    B  the batch in MessagePack
    U  wire version
    Q  the request in MessagePack
    W  the same fields as T
    F  prefix length  prefix
    M  name length  name  epoch  payload length  payload

Milliseconds and epochs have 64 bits.

===  ============================================================================
S    a :class:`~hraftd.kv.commands.Set` of keys without a TTL
P    the same, and the form of most entries: keys and values each have a line in
     one text. That is much faster to encode and decode for many keys.
     It is used only if no key or value contains a line end, and never inside
     another command. The last line has no line end
E    a :class:`~hraftd.kv.commands.Set` of keys that expire
D    :class:`~hraftd.kv.commands.Delete`
T    :class:`~hraftd.kv.commands.Transaction`
O    :class:`~hraftd.kv.commands.Idempotent`
C    :class:`~hraftd.kv.commands.Timestamped`: the time, followed by a command
X    :class:`~hraftd.kv.commands.Timestamped` without a command
R    :class:`~hraftd.kv.commands.BackupPiece`
B    :class:`~hraftd.kv.commands.Batch`, since wire version 4. Every node decodes
     every write, and msgspec does that much faster than the functions here
U    :class:`~hraftd.kv.commands.RequireVersion`, since wire version 4
Q    :class:`~hraftd.etcd.commands.EtcdCommand`, since wire version 4
W    a transaction with one of the operations K and L, since wire version 4. A letter
     of its own lets the version gate decide without decoding the operations
F    :class:`~hraftd.kv.commands.DeletePrefix`, since wire version 4
M    :class:`~hraftd.kv.commands.JournalEntry`, since wire version 4
===  ============================================================================

In a timestamped command, the time is at a fixed offset so that the leader can fill it
in (:mod:`hraftd.gateway.expiry`). The wrapped command has the same bytes in every
retry.

Within a transaction, a ``Set`` or ``Delete`` operation is encoded like the command of
the same name. The other operations, and the :mod:`~hraftd.kv.conditions`, have letters
of their own; an index has 64 bits::

    G  key length  key                          get the key
    K  key length  key  value length  value     set it, and keep its TTL
    L  key length  key  milliseconds            change its TTL; 0 removes the TTL
    E  key length  key                          the key exists
    A  key length  key                          it does not
    V  key length  key  value length  value     it has this value
    I  key length  key  count  (index) * count  it was last changed at one of these
    N  key length  key  count  (index) * count  it was not, or does not exist

The meaning of a letter never changes, so logs written by any released version remain
readable. A version that is too old for a command rejects it instead of misinterpreting
it.
"""

from __future__ import annotations

import struct
from struct import Struct
from typing import TYPE_CHECKING, Any, TypeAlias, TypeGuard, TypeVar, assert_never

import msgspec

from hraftd.encoding.entries import CodecError
from hraftd.etcd.commands import EtcdCommand
from hraftd.kv.commands import (
    BATCH_VERSION,
    ETCD_VERSION,
    FIRST_VERSION,
    JOURNAL_VERSION,
    MAX_TOKEN_LENGTH,
    NEWEST_VERSION,
    PREFIX_VERSION,
    TTL_VERSION,
    BackupPiece,
    Batch,
    Delete,
    DeletePrefix,
    Expire,
    Get,
    Idempotent,
    JournalEntry,
    RequireVersion,
    Set,
    SetKeepingTTL,
    Timestamped,
    Transaction,
    is_token,
)
from hraftd.kv.conditions import Absent, ChangedAt, Exists, HasValue, NotChangedAt
from hraftd.kv.ttl import MAX_MILLISECONDS

if TYPE_CHECKING:
    from collections.abc import Callable, Generator, Iterator, Sequence

    from hraftd.kv.commands import Command, Operation
    from hraftd.kv.conditions import Condition

_T = TypeVar("_T")

_COUNT = Struct(">I")
_TWO = Struct(">II")
_MILLISECONDS = Struct(">Q")
_EPOCH_AND_LENGTH = Struct(">QI")

_SET = b"S"
_SET_IN_LINES = b"P"
_SET_EXPIRING = b"E"
_DELETE = b"D"
_TRANSACTION = b"T"
_IDEMPOTENT = b"O"
_STAMP = b"C"
_EXPIRE = b"X"
_BACKUP_PIECE = b"R"
_BATCH = b"B"
_REQUIRE_VERSION = b"U"
_ETCD = b"Q"
_TTL_TRANSACTION = b"W"
_DELETE_PREFIX = b"F"
_JOURNAL_ENTRY = b"M"
_GET = b"G"
_SET_KEEPING_TTL = b"K"
_CHANGE_TTL = b"L"

_TRANSACTIONS = _TRANSACTION, _TTL_TRANSACTION
_TTL_OPERATIONS = frozenset({SetKeepingTTL, Expire})

#: The wire version of each command that the first release does not know.
_VERSIONS = {
    _BATCH: BATCH_VERSION,
    _ETCD: ETCD_VERSION,
    _TTL_TRANSACTION: TTL_VERSION,
    _DELETE_PREFIX: PREFIX_VERSION,
    _JOURNAL_ENTRY: JOURNAL_VERSION,
}

_ENCODER = msgspec.msgpack.Encoder()
_ETCD_DECODER = msgspec.msgpack.Decoder(EtcdCommand)
_BATCH_DECODER = msgspec.msgpack.Decoder(Batch)

_CONDITIONS: dict[bytes, Callable[..., Condition]] = {
    b"E": Exists,
    b"A": Absent,
    b"V": HasValue,
    b"I": ChangedAt,
    b"N": NotChangedAt,
}
_LETTERS = {condition: letter for letter, condition in _CONDITIONS.items()}
_WITH_INDEXES = ChangedAt, NotChangedAt

#: The number of pairs from which the line-based form P pays off.
_MIN_PAIRS_FOR_LINES = 16

#: How many pairs, conditions or operations of a long command are decoded in one step,
#: and how many bytes of pairs or lines. This keeps each step short.
_READ_AHEAD = 1000
_READ_AHEAD_BYTES = 1 << 16

#: How many pairs or operations :func:`encode_in_steps` writes at a time.
_ENCODED_PER_STEP = 2000

#: Bytes of a :class:`Timestamped` before the command in it.
STAMP_BYTES = len(_STAMP) + _MILLISECONDS.size

#: Keys, and the value of each in UTF-8.
_Columns: TypeAlias = "tuple[Sequence[str], Sequence[bytes]]"


class IncrementalSet(msgspec.Struct, frozen=True):
    """A :class:`Set` that is decoded incrementally."""

    #: Batches of keys, with their values in UTF-8. Raises :exc:`ValueError` on reaching
    #: a malformed part of the command.
    columns: Iterator[_Columns]
    ttl: int | None = None


def run_to_completion(steps: Generator[None, None, _T]) -> _T:
    """Run a generator to completion, and return its result."""
    while True:
        try:
            next(steps)
        except StopIteration as end:
            result: _T = end.value
            return result


# Inspecting an encoded command without decoding all of it.


def read_envelope(command: bytes) -> tuple[int | None, str | None, int]:
    """
    Return a command's timestamp, its idempotency key, and the offset of its write.

    The timestamp and the idempotency key are each ``None`` if the command has none.
    """
    now: int | None = None
    token: str | None = None
    position = 0
    if command[:1] == _STAMP:
        now, position = _read_milliseconds(command, 1)
    if command[position : position + 1] == _IDEMPOTENT:
        token, position = _read_text(command, position + 1)
        _check_token(token)
    return now, token, position


def may_have_parts(command: bytes, count: int) -> bool:
    """
    Whether a command may contain at least ``count`` keys, operations or conditions.

    The check is cheap. It is exact for a :class:`Set`; for a transaction it considers
    only the length in bytes.
    """
    if len(command) < 1 + _TWO.size + 2 * (count - 1):
        return False
    if command[:1] == _SET_IN_LINES:
        start = 1 + _TWO.size
        (length,) = _COUNT.unpack_from(command, 1)
        return command.count(b"\n", start, start + length) >= count - 1
    _, _, position = read_envelope(command)
    kind = command[position : position + 1]
    if kind not in (_SET, _SET_EXPIRING):
        return kind in _TRANSACTIONS
    position += 1 if kind == _SET else 1 + _MILLISECONDS.size
    return bool(_COUNT.unpack_from(command, position)[0] >= count)


def is_delete_only(command: bytes) -> bool:
    """
    Whether an encoded command only deletes keys, reads them, or advances the clock.

    This is always false for a batch. A node with a full disk therefore rejects the
    batch as a whole; its writes are then checked one by one.
    """
    _, _, position = read_envelope(command)
    kind = command[position : position + 1]
    if kind == _ETCD:
        return _read_etcd(command, position + 1).only_deletes
    if kind != _TRANSACTION:
        return kind in (_DELETE, _DELETE_PREFIX, _EXPIRE)
    transaction, _ = run_to_completion(_read_transaction(command, position + 1))
    operations = (*transaction.then, *transaction.otherwise)
    return not any(isinstance(each, Set) for each in operations)


def may_involve_leases(command: bytes) -> bool:
    """
    Whether an encoded command may affect etcd leases.

    This is true of etcd requests, key expiry commands and backup chunks.
    """
    position = STAMP_BYTES if command[:1] == _STAMP else 0
    return command[position : position + 1] in (_ETCD, _EXPIRE, _BACKUP_PIECE)


def deleted_prefix(command: bytes) -> str | None:
    """Return the prefix that an encoded command deletes; ``None`` for other kinds."""
    if _kind_of(command) != _DELETE_PREFIX:
        return None
    decoded: Command | None = decode_command(command)
    while isinstance(decoded, Timestamped | Idempotent):
        decoded = decoded.command
    assert isinstance(decoded, DeletePrefix)
    return decoded.prefix


def version_of(command: bytes) -> int:
    """Return the oldest wire version whose servers can apply an encoded command."""
    kind = _kind_of(command)
    if kind == _REQUIRE_VERSION:
        return _read_requirement(command)[0].version
    return _VERSIONS.get(kind, FIRST_VERSION)


def _kind_of(command: bytes) -> bytes:
    """Return the type letter of the innermost command; never raises."""
    kind, position = command[:1], 0
    if kind == _STAMP:
        kind, position = command[STAMP_BYTES : STAMP_BYTES + 1], STAMP_BYTES
    if kind != _IDEMPOTENT:
        return kind
    token = position + 1 + _COUNT.size
    position = token + int.from_bytes(command[position + 1 : token], "big")
    return command[position : position + 1]


def _is_stamped(command: bytes) -> bool:
    return command[:1] in (_STAMP, _EXPIRE)


def needs_stamp(command: bytes) -> bool:
    """Whether the leader has to timestamp an encoded command."""
    return _is_stamped(command) or command[:1] == _BACKUP_PIECE


def stamped(command: bytes, now: int) -> bytes:
    """Set the timestamp of an encoded command, if it needs one."""
    if not needs_stamp(command):
        return command
    time = _MILLISECONDS.pack(now)
    if _is_stamped(command):
        return command[:1] + time + command[STAMP_BYTES:]
    # hraftd 0.1.0 forwards a chunk of a backup without an envelope. Its deadlines would
    # then be based on the last timestamp in the log, which may be very old.
    return _STAMP + time + command


# Encoding.


def encode_command(command: Command) -> bytes:
    """
    Return the encoding of a command.

    :raises CodecError: if a key or value contains a lone surrogate or is 4 GiB or
        larger, or if an idempotency key or a time is invalid. The writes in a batch are
        not checked, because :func:`hraftd.kv.batches.batched` has already checked them.
    """
    try:
        if _can_encode_as_lines(command):
            return b"".join(_encode_as_lines(command))
        return _encode(command)
    except UnicodeEncodeError as error:
        raise CodecError("a key or value is not valid Unicode") from error
    except struct.error as error:
        raise CodecError("a key, a value or a number is too large") from error


def encode_in_steps(command: Command) -> Generator[None, None, bytes]:
    """
    Encode like :func:`encode_command`, yielding between short steps.

    Other clients' writes can then proceed while a large command is encoded. Freeing the
    command can be slow, so that gets a separate step.
    """
    parts: list[bytes] = []
    try:
        for part in (
            _encode_as_lines(command)
            if _can_encode_as_lines(command)
            else _encode_parts(command)
        ):
            parts.append(part)
            yield
    except (UnicodeEncodeError, struct.error):
        # Encode it again, to raise the proper error.
        return encode_command(command)
    del command
    yield
    return b"".join(parts)


def _can_encode_as_lines(command: Command) -> TypeGuard[Set]:
    return (
        isinstance(command, Set)
        and command.ttl is None
        and len(command.pairs) >= _MIN_PAIRS_FOR_LINES
    )


def _encode_as_lines(command: Set) -> Iterator[bytes]:
    """
    Encode a ``Set`` in the newline-separated ``P`` format, if possible.

    If a key or value contains a newline, the ``S`` format is used instead.
    """
    # Each part is preceded by a newline.
    columns: tuple[list[bytes], list[bytes]] = ([], [])
    for some in _slices(command.pairs):
        for column, texts in zip(columns, zip(*some, strict=True), strict=True):
            lines = "\n".join(texts)
            if lines.count("\n") >= len(some):
                yield from _encode_parts(command)
                return
            column += (b"\n", lines.encode())
        # No output yet; this only ends a step.
        yield b""
    keys, values = (column[1:] for column in columns)
    lengths = _TWO.pack(sum(map(len, keys)), sum(map(len, values)))
    yield b"".join((_SET_IN_LINES, lengths, *keys, *values))


def _encode(command: Command | Operation) -> bytes:
    """Encode a command with a length prefix before each key and value."""
    match command:
        # The patterns do not capture fields, because that is slow.
        case Set():
            return _set_header(command) + _encode_pairs(command.pairs)
        case Get():
            return _GET + _encode_text(command.key)
        case Delete():
            return _DELETE + _encode_text(command.key)
        case Transaction():
            parts = [_transaction_header(command)]
            for operations in (command.then, command.otherwise):
                parts += (_COUNT.pack(len(operations)), *map(_encode, operations))
            return b"".join(parts)
        case Idempotent():
            return _idempotent_header(command.token) + _encode(command.command)
        case Timestamped():
            time = _encode_milliseconds(command.now)
            if command.command is None:
                return _EXPIRE + time
            return _STAMP + time + _encode(command.command)
        case EtcdCommand():
            return _ETCD + _ENCODER.encode(command)
        case SetKeepingTTL(key, value):
            return _SET_KEEPING_TTL + _encode_text(key) + _encode_text(value)
        case Expire(key, ttl):
            time = _encode_milliseconds(ttl or 0, least=0 if ttl is None else 1)
            return _CHANGE_TTL + _encode_text(key) + time
        case DeletePrefix(prefix):
            return _DELETE_PREFIX + _encode_text(prefix)
        case Batch():
            return _BATCH + _ENCODER.encode(command)
        case JournalEntry(application, epoch, payload):
            numbers = _EPOCH_AND_LENGTH.pack(epoch, len(payload))
            return _JOURNAL_ENTRY + _encode_text(application) + numbers + payload
        case RequireVersion():
            return _REQUIRE_VERSION + _COUNT.pack(command.version)
        case BackupPiece(name, number, piece):
            _check_token(name)
            lengths = _TWO.pack(number, len(piece))
            return _BACKUP_PIECE + _encode_text(name) + lengths + piece
        case _:
            assert_never(command)


def _encode_parts(command: Command) -> Iterator[bytes]:
    """Encode like :func:`_encode`, but yield the bytes incrementally."""
    match command:
        case Set():
            yield _set_header(command)
            yield from map(_encode_pairs, _slices(command.pairs))
        case Transaction():
            yield _transaction_header(command)
            for operations in (command.then, command.otherwise):
                yield _COUNT.pack(len(operations))
                for some in _slices(operations):
                    yield b"".join(map(_encode, some))
        case Idempotent():
            yield _idempotent_header(command.token)
            yield from _encode_parts(command.command)
        case Timestamped() if command.command is not None:
            yield _STAMP + _encode_milliseconds(command.now)
            yield from _encode_parts(command.command)
        case _:
            yield _encode(command)


def _set_header(command: Set) -> bytes:
    count = _COUNT.pack(len(command.pairs))
    if command.ttl is None:
        return _SET + count
    return _SET_EXPIRING + _encode_milliseconds(command.ttl, least=1) + count


def _transaction_header(command: Transaction) -> bytes:
    conditions = b"".join(map(_encode_condition, command.conditions))
    return _transaction_tag(command) + _COUNT.pack(len(command.conditions)) + conditions


def _transaction_tag(command: Transaction) -> bytes:
    kinds = map(type, command.then + command.otherwise)
    return _TRANSACTION if _TTL_OPERATIONS.isdisjoint(kinds) else _TTL_TRANSACTION


def _idempotent_header(token: str) -> bytes:
    _check_token(token)
    return _IDEMPOTENT + _encode_text(token)


def _slices(items: Sequence[_T]) -> Iterator[Sequence[_T]]:
    for start in range(0, len(items), _ENCODED_PER_STEP):
        yield items[start : start + _ENCODED_PER_STEP]


def _encode_pairs(pairs: Sequence[tuple[str, str]]) -> bytes:
    parts: list[bytes] = []
    pack = _TWO.pack
    for name, text in pairs:
        key, value = name.encode(), text.encode()
        parts += (pack(len(key), len(value)), key, value)
    return b"".join(parts)


def _encode_condition(condition: Condition) -> bytes:
    written = _LETTERS[type(condition)] + _encode_text(condition.key)
    if isinstance(condition, HasValue):
        written += _encode_text(condition.value)
    elif isinstance(condition, _WITH_INDEXES):
        indexes = condition.indexes
        written += struct.pack(f">I{len(indexes)}Q", len(indexes), *indexes)
    return written


def _encode_text(text: str) -> bytes:
    encoded = text.encode()
    return _COUNT.pack(len(encoded)) + encoded


def _encode_milliseconds(number: int, least: int = 0) -> bytes:
    _check_milliseconds(number, least)
    return _MILLISECONDS.pack(number)


def _check_milliseconds(number: int, least: int) -> None:
    if not least <= number <= MAX_MILLISECONDS:
        raise CodecError(f"a TTL or timestamp of {number} milliseconds is out of range")


def _check_token(token: str) -> None:
    if not is_token(token):
        raise CodecError(
            f"an idempotency key must be 1 to {MAX_TOKEN_LENGTH} visible ASCII "
            "characters"
        )


# Decoding. Each function takes the position at which to read, and also returns the
# position after what it read. That may be past the end, because an out-of-range slice
# is silently short. So the caller must compare the final position with the length of
# the command.


def decode_command(data: bytes) -> Command:
    """
    Decode a command that :func:`encode_command` has encoded.

    :raises CodecError: if the bytes are malformed, or the command is unknown.
    """
    try:
        command, end = _read_command(data)
    except struct.error as error:
        raise CodecError("the command is truncated") from error
    except UnicodeDecodeError as error:
        raise CodecError("a key or value in the command is not valid UTF-8") from error
    if end > len(data):
        raise CodecError("the command is truncated")
    if end < len(data):
        raise CodecError(f"{len(data) - end} unexpected bytes after the command")
    return command


def _read_command(data: bytes) -> tuple[Command, int]:
    if not data:
        raise CodecError("the command is empty")
    if data[:1] == _SET_IN_LINES:
        columns, end = _read_lines(data, 1)
        return _set_of(columns), end
    if data[:1] == _EXPIRE:
        now, end = _read_milliseconds(data, 1)
        return Timestamped(now), end
    if data[:1] == _REQUIRE_VERSION:
        return _read_requirement(data)
    if data[:1] == _JOURNAL_ENTRY:
        return _read_journal_entry(data, 1)
    time, token, position = read_envelope(data)
    kind = data[position : position + 1]
    command: Any
    if kind == _BACKUP_PIECE and token is None:
        command, end = _read_backup_piece(data, position + 1)
    elif kind == _BATCH and token is None:
        command, end = _read_batch(data, position + 1), len(data)
    elif kind == _ETCD and token is None:
        command, end = _read_etcd(data, position + 1), len(data)
    elif kind in _TRANSACTIONS:
        command, end = run_to_completion(_read_transaction(data, position + 1))
    elif kind == _DELETE_PREFIX:
        prefix, end = _read_text(data, position + 1)
        command = DeletePrefix(prefix)
    elif kind in (_GET, _SET_KEEPING_TTL, _CHANGE_TTL):
        raise CodecError(f"unknown command type {kind!r}")
    else:
        command, end = _read_operation(data, position)
    if token is not None:
        command = Idempotent(token, command)
    return command if time is None else Timestamped(time, command), end


def decode_long(
    data: bytes, position: int, before_value: bytes
) -> Generator[None, None, IncrementalSet | Transaction | None]:
    """
    Decode a large write incrementally, yielding between short steps.

    :param position: where the write begins (:func:`read_envelope`).
    :param before_value: bytes to prepend to each value of a :class:`Set`.
    :return: ``None`` if it is neither a :class:`Set` nor a :class:`Transaction`.
    """
    kind = data[position : position + 1]
    position += 1
    if kind in _TRANSACTIONS:
        transaction, end = yield from _read_transaction(data, position)
        if end != len(data):
            raise CodecError(
                "the command is malformed: its length does not match the operations "
                "it contains"
            )
        return transaction
    if kind == _SET_IN_LINES and position == 1:
        return IncrementalSet(_iterate_lines(data, before_value))
    ttl: int | None = None
    if kind == _SET_EXPIRING:
        ttl, position = _read_milliseconds(data, position, least=1)
    elif kind != _SET:
        return None
    return IncrementalSet(_iterate_pairs(data, position, before_value), ttl)


def _iterate_pairs(
    data: bytes, position: int, before_value: bytes
) -> Iterator[_Columns]:
    (left,) = _COUNT.unpack_from(data, position)
    position += _COUNT.size
    while left:
        # Read fewer pairs if they are long.
        fit = _READ_AHEAD_BYTES * left // max(len(data) - position, 1)
        some = min(left, _READ_AHEAD, fit + 1)
        columns, position = _read_pairs(data, position, before_value, some)
        yield columns
        left -= some
    if position != len(data):
        raise CodecError(
            "the command is malformed: its length does not match the keys and values "
            "it contains"
        )


def _iterate_lines(data: bytes, before_value: bytes) -> Iterator[_Columns]:
    keys_length, values_length = _TWO.unpack_from(data, 1)
    start = 1 + _TWO.size
    middle = start + keys_length
    end = middle + values_length
    if end != len(data):
        raise CodecError(
            "the command is malformed: its length does not match the keys and values "
            "it contains"
        )
    more_keys, more_values = _lines(data, start, middle), _lines(data, middle, end)
    keys: list[str] = []
    values: list[bytes] = []
    while True:
        if not keys and (text := next(more_keys, None)) is not None:
            keys = text.decode().split("\n")
        if not values and (text := next(more_values, None)) is not None:
            if not text.isascii():
                # Only to check that it is UTF-8.
                text.decode()
            values = [before_value + value for value in text.split(b"\n")]
        count = min(len(keys), len(values))
        if not count:
            break
        yield keys[:count], values[:count]
        keys, values = keys[count:], values[count:]
    if keys or values:
        raise CodecError("the command has different numbers of keys and values")


def _lines(data: bytes, start: int, end: int) -> Iterator[bytes]:
    """Yield ``data[start:end]`` in blocks of whole lines."""
    while (cut := data.find(b"\n", start + _READ_AHEAD_BYTES, end)) >= 0:
        yield data[start:cut]
        start = cut + 1
    yield data[start:end]


def decode_pairs(data: bytes, before_value: bytes) -> _Columns | None:
    """
    Return the keys and UTF-8 values of a :class:`Set` without a TTL.

    Nearly all commands are of this kind, and the store keeps values in UTF-8, so this
    is faster than :func:`decode_command`.

    :param before_value: bytes to prepend to each value.
    :return: ``None`` for all other commands, and for malformed ones.
    """
    kind = data[:1]
    if kind == _SET_IN_LINES:
        read = _read_lines
    elif kind == _SET:
        read = _read_pairs
    else:
        return None
    try:
        columns, end = read(data, 1, before_value)
    except (struct.error, UnicodeDecodeError, CodecError):
        return None
    return columns if end == len(data) else None


def _read_requirement(data: bytes) -> tuple[RequireVersion, int]:
    (version,) = _COUNT.unpack_from(data, len(_REQUIRE_VERSION))
    if not BATCH_VERSION <= version <= NEWEST_VERSION:
        raise CodecError(f"unsupported wire version {version}")
    return RequireVersion(version), len(_REQUIRE_VERSION) + _COUNT.size


def _read_journal_entry(data: bytes, position: int) -> tuple[JournalEntry, int]:
    application, position = _read_text(data, position)
    epoch, length = _EPOCH_AND_LENGTH.unpack_from(data, position)
    start = position + _EPOCH_AND_LENGTH.size
    end = start + length
    return JournalEntry(application, epoch, data[start:end]), end


def _read_batch(data: bytes, position: int) -> Batch:
    try:
        return _BATCH_DECODER.decode(data[position:])
    except msgspec.DecodeError as error:
        raise CodecError(f"the batch is malformed: {error}") from error


def _read_etcd(data: bytes, position: int) -> EtcdCommand:
    try:
        return _ETCD_DECODER.decode(data[position:])
    except (msgspec.DecodeError, RecursionError) as error:
        raise CodecError(f"the etcd command is malformed: {error}") from error


def _read_backup_piece(data: bytes, position: int) -> tuple[BackupPiece, int]:
    name, position = _read_text(data, position)
    _check_token(name)
    number, length = _TWO.unpack_from(data, position)
    start = position + _TWO.size
    end = start + length
    return BackupPiece(name, number, data[start:end]), end


def _read_transaction(
    data: bytes, position: int
) -> Generator[None, None, tuple[Transaction, int]]:
    """Decode a transaction's body, yielding between short steps."""
    letter = data[position - 1 : position]
    parts: list[tuple[Any, ...]] = []
    read: Callable[[bytes, int], tuple[object, int]]
    for read in (_read_condition, _read_operation, _read_operation):
        (count,) = _COUNT.unpack_from(data, position)
        position += _COUNT.size
        items: list[object] = []
        for number in range(1, count + 1):
            item, position = read(data, position)
            items.append(item)
            if number % _READ_AHEAD == 0:
                yield
        parts.append(tuple(items))
    transaction = Transaction(*parts)
    if letter != _transaction_tag(transaction):
        raise CodecError(
            "the transaction contains operations that are not valid for command type "
            f"{letter!r}"
        )
    return transaction, position


def _read_operation(data: bytes, position: int) -> tuple[Operation, int]:
    kind = data[position : position + 1]
    position += 1
    ttl: int | None = None
    if kind == _SET_EXPIRING:
        ttl, position = _read_milliseconds(data, position, least=1)
    if kind in (_SET, _SET_EXPIRING):
        columns, position = _read_pairs(data, position)
        return _set_of(columns, ttl), position
    if kind in (_DELETE, _GET):
        key, position = _read_text(data, position)
        return Delete(key) if kind == _DELETE else Get(key), position
    if kind == _SET_KEEPING_TTL:
        key, position = _read_text(data, position)
        value, position = _read_text(data, position)
        return SetKeepingTTL(key, value), position
    if kind == _CHANGE_TTL:
        key, position = _read_text(data, position)
        ttl, position = _read_milliseconds(data, position)
        return Expire(key, ttl or None), position
    if not kind:
        raise CodecError("the command is truncated")
    raise CodecError(f"unknown command type {kind!r}")


def _read_condition(data: bytes, position: int) -> tuple[Condition, int]:
    letter = data[position : position + 1]
    key, position = _read_text(data, position + 1)
    condition = _CONDITIONS.get(letter)
    if condition is None:
        raise CodecError(f"unknown condition type {letter!r}")
    if condition is HasValue:
        value, position = _read_text(data, position)
        return HasValue(key, value), position
    if condition in (Exists, Absent):
        return condition(key), position
    (count,) = _COUNT.unpack_from(data, position)
    position += _COUNT.size
    end = position + count * 8
    if end > len(data):
        # Checked first: a malformed count must not make Python allocate gigabytes.
        raise CodecError("a condition's list of indexes is truncated")
    return condition(key, struct.unpack_from(f">{count}Q", data, position)), end


def _read_text(data: bytes, position: int) -> tuple[str, int]:
    (length,) = _COUNT.unpack_from(data, position)
    start = position + _COUNT.size
    end = start + length
    return data[start:end].decode(), end


def _read_milliseconds(data: bytes, position: int, least: int = 0) -> tuple[int, int]:
    (number,) = _MILLISECONDS.unpack_from(data, position)
    _check_milliseconds(number, least)
    return number, position + _MILLISECONDS.size


def _set_of(columns: _Columns, ttl: int | None = None) -> Set:
    keys, values = columns
    return Set(tuple(zip(keys, map(bytes.decode, values), strict=True)), ttl)


def _read_pairs(
    data: bytes, position: int, before_value: bytes = b"", count: int | None = None
) -> tuple[_Columns, int]:
    if count is None:
        (count,) = _COUNT.unpack_from(data, position)
        position += _COUNT.size
    keys: list[str] = []
    values: list[bytes] = []
    for _ in range(count):
        key_length, value_length = _TWO.unpack_from(data, position)
        start = position + _TWO.size
        middle = start + key_length
        position = middle + value_length
        keys.append(data[start:middle].decode())
        value = data[middle:position]
        if not value.isascii():
            # Only to check that it is UTF-8.
            value.decode()
        values.append(before_value + value)
    return (keys, values), position


def _read_lines(
    data: bytes, position: int, before_value: bytes = b""
) -> tuple[_Columns, int]:
    keys_length, values_length = _TWO.unpack_from(data, position)
    start = position + _TWO.size
    middle = start + keys_length
    end = middle + values_length
    keys = data[start:middle].decode().split("\n")
    value_lines = data[middle:end]
    if not value_lines.isascii():
        value_lines.decode()
    values = value_lines.split(b"\n")
    if len(keys) != len(values):
        raise CodecError(f"the command has {len(keys)} keys but {len(values)} values")
    return (keys, [before_value + value for value in values]), end
