"""Decodes a whole command, and rejects bytes that are not a valid command."""

from __future__ import annotations

import struct
from typing import TYPE_CHECKING, Any, get_args, get_type_hints

from hraftd.common.encoding.entries import CodecError
from hraftd.common.steps import run_to_completion
from hraftd.common.tuning import DEFAULT_TUNING, Tuning
from hraftd.node.kv.codec.authors import without_authors
from hraftd.node.kv.codec.fields import (
    EPOCH_AND_LENGTH,
    TWO,
    check_idempotency_key,
    read_milliseconds,
    read_text,
)
from hraftd.node.kv.codec.headers import (
    EXPIRE,
    REQUIRE_VERSION,
    SET,
    SET_EXPIRING,
    SET_IN_LINES,
    TRANSACTION,
    TTL_TRANSACTION,
    VERSIONED,
    read_envelope,
    read_requirement,
)
from hraftd.node.kv.codec.messagepack import read_messagepack, read_versioned
from hraftd.node.kv.codec.sets import read_long_set, read_set, read_set_in_lines
from hraftd.node.kv.codec.transactions import read_operation, read_transaction
from hraftd.node.kv.commands import (
    BackupChunk,
    Batch,
    Delete,
    DeletePrefix,
    Idempotent,
    JournalEntry,
    Timestamped,
    Transaction,
)
from hraftd.node.kv.declarations import letter_of
from hraftd.node.kv.etcd.commands import EtcdCommand

if TYPE_CHECKING:
    from collections.abc import Callable, Generator

    from hraftd.node.kv.codec.sets import IncrementalSet
    from hraftd.node.kv.commands import Command

#: The classes that each envelope may contain.
_IN_IDEMPOTENT = frozenset(get_args(get_type_hints(Idempotent)["command"]))
_IN_TIMESTAMPED = frozenset(get_args(get_type_hints(Timestamped)["command"]))


def decode_command(data: bytes) -> Command:
    """
    Decode a command that :func:`.encode_command` has encoded.

    :raises CodecError: if the bytes are malformed, or the command is unknown.
    """
    data = without_authors(data)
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


def decode_long(
    data: bytes, position: int, before_value: bytes, tuning: Tuning
) -> Generator[None, None, IncrementalSet | Transaction | None]:
    """
    Decode a large write incrementally, yielding between short steps.

    :param position: where the write begins (:func:`.read_envelope`).
    :param before_value: bytes to prepend to each value of a :class:`Set`.
    :return: ``None`` if it is neither a :class:`Set` nor a :class:`Transaction`.
    """
    letter = data[position : position + 1]
    if letter in (SET, SET_EXPIRING) or data[:1] == SET_IN_LINES:
        return read_long_set(data, position, before_value, tuning)
    if letter == VERSIONED:
        # msgspec is fast enough to decode it in one step.
        command, _ = read_versioned(data, position)
        yield
        return command if isinstance(command, Transaction) else None
    if letter not in (TRANSACTION, TTL_TRANSACTION):
        return None
    transaction, end = yield from read_transaction(data, position, tuning.decoded_parts)
    if end != len(data):
        raise CodecError(
            "the command is malformed: its length does not match the operations it "
            "contains"
        )
    return transaction


def _read_command(data: bytes) -> tuple[Command, int]:
    letter = data[:1]
    if not letter:
        raise CodecError("the command is empty")
    if letter == SET_IN_LINES:
        return read_set_in_lines(data)
    if letter == EXPIRE:
        now, end = read_milliseconds(data, 1)
        return Timestamped(now), end
    time, idempotency_key, position = read_envelope(data)
    letter = data[position : position + 1]
    read = _READERS.get(letter)
    if read is None:
        if not letter:
            raise CodecError("the command is truncated")
        raise CodecError(f"unknown command type {letter!r}")
    command, end = read(data, position)
    if idempotency_key is not None:
        if type(command) not in _IN_IDEMPOTENT:
            raise CodecError(f"command type {letter!r} cannot have an idempotency key")
        command = Idempotent(idempotency_key, command)
    if time is not None:
        if type(command) not in _IN_TIMESTAMPED:
            raise CodecError(f"command type {letter!r} cannot have a timestamp")
        command = Timestamped(time, command)
    return command, end


def _read_whole_transaction(data: bytes, position: int) -> tuple[Transaction, int]:
    steps = read_transaction(data, position, DEFAULT_TUNING.decoded_parts)
    return run_to_completion(steps)


def _read_prefix(data: bytes, position: int) -> tuple[DeletePrefix, int]:
    prefix, end = read_text(data, position + 1)
    return DeletePrefix(prefix), end


def _read_journal_entry(data: bytes, position: int) -> tuple[JournalEntry, int]:
    application, position = read_text(data, position + 1)
    epoch, length = EPOCH_AND_LENGTH.unpack_from(data, position)
    start = position + EPOCH_AND_LENGTH.size
    end = start + length
    return JournalEntry(application, epoch, data[start:end]), end


def _read_backup_chunk(data: bytes, position: int) -> tuple[BackupChunk, int]:
    name, position = read_text(data, position + 1)
    check_idempotency_key(name)
    number, length = TWO.unpack_from(data, position)
    start = position + TWO.size
    end = start + length
    return BackupChunk(name, number, data[start:end]), end


#: Each function reads a command, starting at its letter.
_READERS: dict[bytes, Callable[[bytes, int], tuple[Any, int]]] = {
    SET: read_set,
    SET_EXPIRING: read_set,
    letter_of(Delete): read_operation,
    TRANSACTION: _read_whole_transaction,
    TTL_TRANSACTION: _read_whole_transaction,
    letter_of(DeletePrefix): _read_prefix,
    letter_of(Batch): read_messagepack,
    letter_of(EtcdCommand): read_messagepack,
    letter_of(JournalEntry): _read_journal_entry,
    REQUIRE_VERSION: read_requirement,
    letter_of(BackupChunk): _read_backup_chunk,
    VERSIONED: read_versioned,
}
