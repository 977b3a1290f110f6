"""Reads the first bytes of an encoded command: its envelopes, letter and version."""

from __future__ import annotations

from typing import get_args

from hraftd.common.encoding.entries import CodecError
from hraftd.node.kv.codec.fields import (
    COUNT,
    MILLISECONDS,
    TWO,
    check_idempotency_key,
    read_milliseconds,
    read_text,
)
from hraftd.node.kv.commands import (
    BATCH_VERSION,
    FIRST_VERSION,
    NEWEST_VERSION,
    TTL_VERSION,
    Command,
    Idempotent,
    MarkedTransaction,
    RequireVersion,
    Set,
    Timestamped,
    Transaction,
)
from hraftd.node.kv.declarations import DECLARATIONS, Clock, letter_of

SET = letter_of(Set)
TRANSACTION = letter_of(Transaction)
IDEMPOTENT = letter_of(Idempotent)
STAMP = letter_of(Timestamped)
REQUIRE_VERSION = letter_of(RequireVersion)

# The letters of alternative forms, which belong to no declaration.
SET_IN_LINES = b"P"
SET_EXPIRING = b"E"
TTL_TRANSACTION = b"W"
EXPIRE = b"X"
VERSIONED = b"V"

#: The class of the command that each letter stands for.
KINDS: dict[bytes, type] = {
    **{letter_of(kind): kind for kind in get_args(Command)},
    SET_IN_LINES: Set,
    SET_EXPIRING: Set,
    TTL_TRANSACTION: Transaction,
    EXPIRE: Timestamped,
}

#: Most commands have no envelope, so their first letter says all about their kind.
_BARE_KINDS = {
    letter: kind
    for letter, kind in KINDS.items()
    if letter not in (STAMP, IDEMPOTENT, VERSIONED, REQUIRE_VERSION)
}

_VERSIONS = {letter: DECLARATIONS[kind].version for letter, kind in KINDS.items()}
_VERSIONS[TTL_TRANSACTION] = TTL_VERSION

_ALWAYS_STAMPED = frozenset(
    letter for letter, kind in KINDS.items() if DECLARATIONS[kind].clock is Clock.ALWAYS
)

#: Bytes of a :class:`Timestamped` before the command in it.
STAMP_BYTES = len(STAMP) + MILLISECONDS.size


def read_envelope(command: bytes) -> tuple[int | None, str | None, int]:
    """
    Return a command's timestamp, its idempotency key, and the offset of its write.

    The timestamp and the idempotency key are each ``None`` if the command has none.
    """
    now: int | None = None
    idempotency_key: str | None = None
    position = 0
    if command[:1] == STAMP:
        now, position = read_milliseconds(command, 1)
    if command[position : position + 1] == IDEMPOTENT:
        idempotency_key, position = read_text(command, position + 1)
        check_idempotency_key(idempotency_key)
    return now, idempotency_key, position


def find_letter(command: bytes) -> tuple[bytes, int]:
    """Return the first letter after any envelopes, and its offset; never raises."""
    letter = command[:1]
    position = 0
    if letter == STAMP:
        letter = command[STAMP_BYTES : STAMP_BYTES + 1]
        position = STAMP_BYTES
    if letter != IDEMPOTENT:
        return letter, position
    idempotency_key = position + 1 + COUNT.size
    position = idempotency_key + int.from_bytes(
        command[position + 1 : idempotency_key], "big"
    )
    return command[position : position + 1], position


def kind_of(command: bytes) -> type | None:
    """
    Return the class of the innermost command, or ``None`` if it is unknown.

    The class is ``Timestamped`` for a timestamp without a command.
    """
    if kind := _BARE_KINDS.get(command[:1]):
        return kind
    letter, position = find_letter(command)
    if letter == VERSIONED:
        letter = command[position + 2 : position + 3]
    return KINDS.get(letter)


def command_version(command: bytes) -> int:
    """Return the oldest wire version whose servers can apply an encoded command."""
    if (letter := command[:1]) in _BARE_KINDS:
        return _VERSIONS[letter]
    letter, position = find_letter(command)
    if letter == VERSIONED:
        return int.from_bytes(command[position + 1 : position + 2], "big")
    if letter == REQUIRE_VERSION:
        return read_requirement(command, position)[0].version
    return _VERSIONS.get(letter, FIRST_VERSION)


def read_requirement(data: bytes, position: int) -> tuple[RequireVersion, int]:
    (version,) = COUNT.unpack_from(data, position + 1)
    if not BATCH_VERSION <= version <= NEWEST_VERSION:
        raise CodecError(f"unsupported wire version {version}")
    return RequireVersion(version), position + 1 + COUNT.size


def may_have_parts(command: bytes, count: int) -> bool:
    """
    Whether a command may contain at least ``count`` keys, operations or conditions.

    The check is cheap. It is exact for a :class:`Set`; for a transaction it considers
    only the length in bytes.
    """
    if len(command) < 1 + TWO.size + 2 * (count - 1):
        return False
    is_transaction = kind_of(command) in (Transaction, MarkedTransaction)
    return is_transaction or count_pairs(command) >= count


def count_pairs(command: bytes) -> int:
    """Return how many keys a :class:`Set` has without decoding it; 0 for any other."""
    if command[:1] == SET_IN_LINES:
        start = 1 + TWO.size
        length = int.from_bytes(command[1 : 1 + COUNT.size], "big")
        return command.count(b"\n", start, start + length) + 1
    letter, position = find_letter(command)
    if letter not in (SET, SET_EXPIRING):
        return 0
    position += 1 if letter == SET else 1 + MILLISECONDS.size
    return int.from_bytes(command[position : position + COUNT.size], "big")


def _is_stamped(command: bytes) -> bool:
    return command[:1] in (STAMP, EXPIRE)


def needs_stamp(command: bytes) -> bool:
    """Whether the leader has to timestamp an encoded command."""
    return command[:1] in _ALWAYS_STAMPED


def stamped(command: bytes, now: int) -> bytes:
    """Set the timestamp of an encoded command, if it needs one."""
    if not needs_stamp(command):
        return command
    time = MILLISECONDS.pack(now)
    if _is_stamped(command):
        return command[:1] + time + command[STAMP_BYTES:]
    # hraftd 0.1.0 forwards a chunk of a backup without an envelope. Its deadlines would
    # then be based on the last timestamp in the log, which may be very old.
    return STAMP + time + command
