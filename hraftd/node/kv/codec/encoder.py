"""Encodes a whole command, in the oldest form that can represent it."""

from __future__ import annotations

import struct
from typing import TYPE_CHECKING, Any

from hraftd.common.encoding.entries import CodecError
from hraftd.common.tuning import DEFAULT_TUNING
from hraftd.node.kv.codec.fields import (
    COUNT,
    EPOCH_AND_LENGTH,
    TWO,
    check_idempotency_key,
    encode_milliseconds,
    encode_text,
)
from hraftd.node.kv.codec.headers import EXPIRE, IDEMPOTENT, REQUIRE_VERSION, STAMP
from hraftd.node.kv.codec.messagepack import (
    LAST_UNPREFIXED_VERSION,
    encode_messagepack,
    encode_versioned,
)
from hraftd.node.kv.codec.sets import (
    can_encode_as_lines,
    encode_as_lines,
    encode_set,
    encode_set_in_steps,
)
from hraftd.node.kv.codec.transactions import (
    encode_key,
    encode_transaction,
    encode_transaction_in_steps,
)
from hraftd.node.kv.commands import (
    BackupChunk,
    Batch,
    Delete,
    DeletePrefix,
    Idempotent,
    JournalEntry,
    RequireVersion,
    Set,
    Timestamped,
    Transaction,
)
from hraftd.node.kv.declarations import letter_of, required_version
from hraftd.node.kv.etcd.commands import EtcdCommand

if TYPE_CHECKING:
    from collections.abc import Callable, Generator, Iterator

    from hraftd.node.kv.commands import Command

#: What ``struct`` and msgspec raise for a number that is out of range.
_TOO_LARGE = struct.error, OverflowError


def encode_command(command: Command) -> bytes:
    """
    Return the encoding of a command.

    :raises CodecError: if a key or value contains a lone surrogate or is 4 GiB or
        larger, or if an idempotency key or a time is invalid. The writes in a batch are
        not checked, because :func:`hraftd.node.kv.batches.batched` has already checked
        them.
    """
    try:
        if type(command) is not Set:
            return _encode(command)
        if can_encode_as_lines(command):
            return b"".join(encode_as_lines(command, DEFAULT_TUNING.encoded_parts))
        return encode_set(command)
    except UnicodeEncodeError as error:
        raise CodecError("a key or value is not valid Unicode") from error
    except _TOO_LARGE as error:
        raise CodecError("a key, a value or a number is too large") from error


def encode_in_steps(
    command: Command, step: int = DEFAULT_TUNING.encoded_parts
) -> Generator[None, None, bytes]:
    """
    Encode like :func:`encode_command`, yielding between short steps.

    Other clients' writes can then proceed while a large command is encoded. Freeing the
    command can be slow, so that gets a separate step.

    :param step: how many pairs or operations are encoded at a time.
    """
    parts: list[bytes] = []
    try:
        for part in (
            encode_as_lines(command, step)
            if type(command) is Set and can_encode_as_lines(command)
            else _encode_parts(command, step)
        ):
            parts.append(part)
            yield
    except (UnicodeEncodeError, *_TOO_LARGE):
        # Encode it again, to raise the proper error.
        return encode_command(command)
    del command
    yield
    return b"".join(parts)


def _encode(command: Command) -> bytes:
    # This compares types, because a ``match`` is slow.
    if type(command) is Idempotent:
        return _idempotent_header(command.idempotency_key) + _encode(command.command)
    if type(command) is Set:
        return encode_set(command)
    if type(command) is Timestamped:
        time = encode_milliseconds(command.now)
        if command.command is None:
            return EXPIRE + time
        return STAMP + time + _encode(command.command)
    version = required_version(command)
    if version > LAST_UNPREFIXED_VERSION:
        return encode_versioned(command, version)
    if type(command) is Transaction:
        return encode_transaction(command, version)
    return _ENCODERS[type(command)](command)


def _encode_parts(command: Command, step: int) -> Iterator[bytes]:
    """Encode like :func:`_encode`, but yield the bytes incrementally."""
    match command:
        case Set():
            yield from encode_set_in_steps(command, step)
        case Transaction() if (
            version := required_version(command)
        ) <= LAST_UNPREFIXED_VERSION:
            yield from encode_transaction_in_steps(command, version, step)
        case Idempotent():
            yield _idempotent_header(command.idempotency_key)
            yield from _encode_parts(command.command, step)
        case Timestamped() if command.command is not None:
            yield STAMP + encode_milliseconds(command.now)
            yield from _encode_parts(command.command, step)
        case _:
            yield _encode(command)


def _idempotent_header(idempotency_key: str) -> bytes:
    check_idempotency_key(idempotency_key)
    return IDEMPOTENT + encode_text(idempotency_key)


def _encode_prefix(command: DeletePrefix) -> bytes:
    return letter_of(DeletePrefix) + encode_text(command.prefix)


def _encode_journal_entry(command: JournalEntry) -> bytes:
    name = encode_text(command.application)
    numbers = EPOCH_AND_LENGTH.pack(command.epoch, len(command.payload))
    return letter_of(JournalEntry) + name + numbers + command.payload


def _encode_requirement(command: RequireVersion) -> bytes:
    return REQUIRE_VERSION + COUNT.pack(command.version)


def _encode_backup_chunk(command: BackupChunk) -> bytes:
    check_idempotency_key(command.name)
    lengths = TWO.pack(command.number, len(command.chunk))
    return letter_of(BackupChunk) + encode_text(command.name) + lengths + command.chunk


#: The other commands of wire versions 1 to 4.
_ENCODERS: dict[type, Callable[[Any], bytes]] = {
    Delete: encode_key,
    DeletePrefix: _encode_prefix,
    Batch: encode_messagepack,
    EtcdCommand: encode_messagepack,
    JournalEntry: _encode_journal_entry,
    RequireVersion: _encode_requirement,
    BackupChunk: _encode_backup_chunk,
}
