"""
Encodes and decodes the commands that are stored as MessagePack: B, Q and V.

Each is a command's letter, followed by the command as msgspec encodes it. If the
command needs a wire version above 4, the letter V and that version come first.
"""

from __future__ import annotations

from functools import cache
from typing import TYPE_CHECKING

import msgspec

from hraftd.common.encoding.entries import CodecError
from hraftd.node.kv.codec.fields import read_milliseconds
from hraftd.node.kv.codec.headers import (
    KINDS,
    STAMP,
    STAMP_BYTES,
    VERSIONED,
    kind_of,
    read_envelope,
)
from hraftd.node.kv.commands import NEWEST_VERSION, Batch, Write
from hraftd.node.kv.declarations import letter_of, required_version
from hraftd.node.kv.etcd.batches import EtcdBatch
from hraftd.node.kv.etcd.commands import EtcdCommand

if TYPE_CHECKING:
    from hraftd.node.kv.commands import Command

#: The last wire version whose commands are identified by their letter alone.
LAST_UNPREFIXED_VERSION = 4

_ENCODER = msgspec.msgpack.Encoder()
_decode_write = msgspec.msgpack.Decoder(Write).decode
_ETCD = letter_of(EtcdCommand)
_decode_etcd = msgspec.msgpack.Decoder(EtcdCommand).decode

#: What error messages call a command.
_NAMES: dict[type, str] = {Batch: "batch", EtcdCommand: "etcd command"}


class _KeyedWrite(msgspec.Struct, array_like=True):
    """The beginning of a :class:`~hraftd.node.kv.commands.BatchedWrite`."""

    write: msgspec.Raw
    idempotency_key: str | None = None


class _KeyedBatch(msgspec.Struct, array_like=True):
    writes: list[_KeyedWrite]


_KEYED_BATCH = msgspec.msgpack.Decoder(_KeyedBatch)


def idempotency_keys_in(command: bytes) -> list[str]:
    """Return the idempotency keys in an encoded command; its writes are skipped."""
    _, key, position = read_envelope(command)
    if key is not None:
        return [key]
    if kind_of(command) is not Batch:
        return []
    position += 3 if command[position : position + 1] == VERSIONED else 1
    writes = _KEYED_BATCH.decode(memoryview(command)[position:]).writes
    return [each.idempotency_key for each in writes if each.idempotency_key]


def decode_etcd(data: bytes) -> tuple[int, EtcdCommand] | None:
    """
    Quickly decode an etcd command with its timestamp, for a shortcut.

    :return: ``None`` for any other command, and for a malformed one.
    """
    if data[:1] != STAMP or data[STAMP_BYTES : STAMP_BYTES + 1] != _ETCD:
        return None
    try:
        now, _ = read_milliseconds(data, 1)
        return now, _decode_etcd(data[STAMP_BYTES + 1 :])
    except CodecError, msgspec.DecodeError, RecursionError:
        return None


def encode_messagepack(command: Command) -> bytes:
    """Encode a command as its letter and its fields, without validating them."""
    return letter_of(type(command)) + _ENCODER.encode(command)


def check_write(write: Write) -> None:
    """Raise ``CodecError`` unless every node can decode a write in a batch."""
    try:
        _decode_write(_ENCODER.encode(write))
    except (msgspec.DecodeError, OverflowError, TypeError, UnicodeEncodeError) as error:
        raise CodecError(f"the write is invalid: {error}") from error


def encode_versioned(command: Command, version: int) -> bytes:
    """
    Encode a command in the form V.

    :raises CodecError: if a field is invalid.
    """
    encoded = VERSIONED + bytes((version,)) + encode_messagepack(command)
    # msgspec validates only when it decodes, and a committed command that cannot be
    # decoded would stop every node. etcd's requests have just been decoded by msgspec.
    if not (isinstance(command, EtcdBatch) and command.commands):
        read_versioned(encoded, 0)
    return encoded


def read_versioned(data: bytes, position: int) -> tuple[Command, int]:
    """Read a command of the form V, which extends to the end of ``data``."""
    if len(data) < position + 3:
        raise CodecError("the command is truncated")
    version = data[position + 1]
    if not LAST_UNPREFIXED_VERSION < version <= NEWEST_VERSION:
        raise CodecError(f"unsupported wire version {version}")
    return read_messagepack(data, position + 2, version)


def read_messagepack(
    data: bytes, position: int, version: int = LAST_UNPREFIXED_VERSION
) -> tuple[Command, int]:
    """
    Read a command that starts with its letter, and extends to the end of ``data``.

    :param version: the wire version with which the command passed the version gate.
    """
    letter = data[position : position + 1]
    kind = KINDS.get(letter)
    if kind is None:
        raise CodecError(f"unknown command type {letter!r}")
    try:
        command = _decoder_of(kind).decode(data[position + 1 :])
        needed = required_version(command)
    except (msgspec.DecodeError, RecursionError) as error:
        name = _NAMES.get(kind, "command")
        raise CodecError(f"the {name} is malformed: {error}") from error
    if needed != version:
        raise CodecError(
            f"the command is marked as wire version {version}, but needs {needed}"
        )
    return command, len(data)


@cache
def _decoder_of(kind: type[Command]) -> msgspec.msgpack.Decoder[Command]:
    return msgspec.msgpack.Decoder(kind)
