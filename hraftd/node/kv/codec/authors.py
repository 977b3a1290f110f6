"""
The envelope that says who sent each write of a command, and when.

It is the outermost envelope, so the command inside keeps its bytes and its digest. It
begins like any command of wire version 8, so that the version gate applies to it::

    V  8  A  length  the authors in MessagePack  command

:mod:`hraftd.node.gateway.writes.authorship` decides which commands get one.
"""

from __future__ import annotations

import msgspec

from hraftd.common.encoding.entries import CodecError
from hraftd.node.kv.codec.fields import COUNT
from hraftd.node.kv.codec.headers import VERSIONED
from hraftd.node.kv.commands import HISTORY_VERSION

_TAG = VERSIONED + bytes((HISTORY_VERSION,)) + b"A"
_FIELDS = len(_TAG) + COUNT.size


class Author(msgspec.Struct, frozen=True, array_like=True):
    """The sender of one write: a user, or else a client's address, if it is known."""

    user: str | None = None
    address: str | None = None
    #: How many pairs are from this write, if several were merged into one ``Set``.
    pairs: int = 0


class Authors(msgspec.Struct, frozen=True, array_like=True):
    """The origin of the writes in one command."""

    #: Seconds since the Unix epoch, on the node that received the writes.
    time: int
    #: One for each write, in the command's order.
    writes: tuple[Author, ...]


_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(Authors).decode


def with_authors(authors: Authors, command: bytes) -> bytes:
    """Wrap an encoded command in the envelope."""
    fields = _encode(authors)
    return b"".join((_TAG, COUNT.pack(len(fields)), fields, command))


def envelope_size(command: bytes) -> int:
    """Return the size of a command's envelope; 0 if it has none."""
    if not command.startswith(_TAG):
        return 0
    return _FIELDS + int.from_bytes(command[len(_TAG) : _FIELDS])


def without_authors(command: bytes) -> bytes:
    """Return a command without the envelope, if it has one."""
    return command[envelope_size(command) :] if command.startswith(_TAG) else command


def authors_of(command: bytes) -> Authors | None:
    """Return the content of a command's envelope, or raise ``CodecError``."""
    if not (end := envelope_size(command)):
        return None
    try:
        return _decode(command[_FIELDS:end])
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise CodecError(f"the authors are malformed: {error}") from error
