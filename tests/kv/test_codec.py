"""The encoding of commands: every node applies exactly what the client asked for."""

import struct

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from hraftd.common.encoding.entries import CodecError
from hraftd.node.kv.codec import (
    decode_command,
    decode_pairs,
    encode_command,
    stamped,
)
from hraftd.node.kv.commands import (
    BackupChunk,
    Command,
    Delete,
    Get,
    Idempotent,
    Set,
    Timestamped,
    Transaction,
)
from hraftd.node.kv.conditions import Absent, ChangedAt, Exists, HasValue, NotChangedAt
from hraftd.node.kv.declarations import needs_time
from tests.kv.commands import EXAMPLES, in_lines

TEXT = st.text(st.characters(exclude_categories=["Cs"]), max_size=20)
INDEXES = st.lists(st.integers(0, 2**64 - 1), max_size=3).map(tuple)
SETS = st.builds(
    Set,
    st.lists(st.tuples(TEXT, TEXT), max_size=5).map(tuple),
    st.none() | st.integers(1, 2**63 - 1),
)
OPERATIONS = st.lists(
    SETS | st.builds(Delete, TEXT) | st.builds(Get, TEXT), max_size=3
).map(tuple)
CONDITIONS = st.lists(
    st.builds(Exists, TEXT)
    | st.builds(Absent, TEXT)
    | st.builds(HasValue, TEXT, TEXT)
    | st.builds(ChangedAt, TEXT, INDEXES)
    | st.builds(NotChangedAt, TEXT, INDEXES),
    max_size=3,
).map(tuple)
WRITES = (
    SETS
    | st.builds(Delete, TEXT)
    | st.builds(Transaction, CONDITIONS, OPERATIONS, OPERATIONS)
)
#: Pairs whose keys and values contain no newline.
LINES = st.lists(
    st.tuples(*[st.text(st.characters(exclude_categories=["Cs"]))] * 2).filter(
        lambda pair: "\n" not in pair[0] + pair[1]
    ),
    min_size=1,
    max_size=5,
).map(tuple)
TOKENS = st.text(st.characters(min_codepoint=33, max_codepoint=126), min_size=1)
MAYBE_ONCE = WRITES | st.builds(
    Idempotent, TOKENS.map(lambda idempotency_key: idempotency_key[:128]), WRITES
)
COMMANDS = MAYBE_ONCE | st.builds(
    Timestamped, st.integers(0, 2**63 - 1), st.none() | MAYBE_ONCE
)


def pair(key: bytes, value: bytes) -> bytes:
    return struct.pack(">II", len(key), len(value)) + key + value


@pytest.mark.medium
@pytest.mark.parametrize("command", EXAMPLES)
def test_example_commands_round_trip(command: Command) -> None:
    """Pairs keep their order and duplicates, and text keeps every character."""
    assert decode_command(encode_command(command)) == command


@pytest.mark.medium
@given(COMMANDS)
@settings(max_examples=150, deadline=None)
def test_any_command_round_trips(command: Command) -> None:
    assert decode_command(encode_command(command)) == command


@pytest.mark.medium
@given(LINES)
@settings(max_examples=150, deadline=None)
def test_newline_separated_keys_and_values_round_trip(
    pairs: tuple[tuple[str, str], ...],
) -> None:
    """A store reads them just as it reads other pairs."""
    command = Set(pairs)
    data = in_lines(command)
    assert decode_command(data) == command
    keys, values = zip(*pairs, strict=True)
    assert decode_pairs(data, b"12") == ([*keys], [b"12" + v.encode() for v in values])
    assert decode_pairs(data, b"12") == decode_pairs(encode_command(command), b"12")


@pytest.mark.parametrize(
    ("key", "value", "kind"),
    [("k", "é", b"P"), ("k\n", "v", b"S"), ("k", "\n", b"S"), ("", "", b"P")],
)
def test_large_set_command_is_newline_separated_unless_its_data_contains_a_newline(
    key: str, value: str, kind: bytes
) -> None:
    command = Set((*((str(number), "x") for number in range(99)), (key, value)))
    encoded = encode_command(command)
    assert encoded[:1] == kind
    assert decode_command(encoded) == command
    with pytest.raises(CodecError, match="not valid Unicode"):
        encode_command(Set((*command.pairs, ("\ud800", "x"))))


def test_command_encoding_is_stable() -> None:
    """Commands are stored in logs, and other versions of hraftd read them."""
    assert encode_command(Set((("k", "vv"), ("é", "")))) == (
        b"S\x00\x00\x00\x02"
        b"\x00\x00\x00\x01\x00\x00\x00\x02kvv"
        b"\x00\x00\x00\x02\x00\x00\x00\x00\xc3\xa9"
    )
    assert in_lines(Set((("k", "vv"), ("é", "")))) == (
        b"P\x00\x00\x00\x04\x00\x00\x00\x03k\n\xc3\xa9vv\n"
    )
    assert encode_command(Delete("k")) == b"D\x00\x00\x00\x01k"


def test_transaction_encoding_is_stable() -> None:
    """The test covers conditions, both lists of operations, and idempotency keys."""
    conditions = (
        Exists("a"),
        Absent("b"),
        HasValue("c", "vv"),
        ChangedAt("d", (1, 258)),
        NotChangedAt("e", ()),
    )
    command = Transaction(conditions, (Set((("k", "v"),)), Get("g")), (Delete("d"),))
    encoded = (
        b"T\x00\x00\x00\x05"
        b"E\x00\x00\x00\x01a"
        b"A\x00\x00\x00\x01b"
        b"V\x00\x00\x00\x01c\x00\x00\x00\x02vv"
        b"I\x00\x00\x00\x01d\x00\x00\x00\x02"
        b"\x00\x00\x00\x00\x00\x00\x00\x01\x00\x00\x00\x00\x00\x00\x01\x02"
        b"N\x00\x00\x00\x01e\x00\x00\x00\x00"
        b"\x00\x00\x00\x02"
        b"S\x00\x00\x00\x01\x00\x00\x00\x01\x00\x00\x00\x01kv"
        b"G\x00\x00\x00\x01g"
        b"\x00\x00\x00\x01"
        b"D\x00\x00\x00\x01d"
    )
    assert encode_command(command) == encoded
    assert (
        encode_command(Idempotent("tok", command)) == b"O\x00\x00\x00\x03tok" + encoded
    )


def test_ttl_and_timestamp_encoding_is_stable() -> None:
    """The leader's timestamp comes before everything else."""
    expiring = Set((("k", "v"),), 258)
    encoded = (
        b"E\x00\x00\x00\x00\x00\x00\x01\x02"
        b"\x00\x00\x00\x01\x00\x00\x00\x01\x00\x00\x00\x01kv"
    )
    assert encode_command(expiring) == encoded
    now = b"\x00\x00\x00\x00\x00\x00\x02\x01"
    assert encode_command(Timestamped(513)) == b"X" + now
    told = b"C" + now
    assert encode_command(Timestamped(513, expiring)) == told + encoded
    once = b"O\x00\x00\x00\x01t" + encoded
    assert encode_command(Timestamped(513, Idempotent("t", expiring))) == told + once


@pytest.mark.medium
@given(COMMANDS, st.integers(0, 2**63 - 1))
@settings(max_examples=100, deadline=None)
def test_leader_adds_timestamps_only_to_commands_that_need_them(
    command: Command, now: int
) -> None:
    """A chunk of a backup is wrapped in an envelope."""
    encoded = stamped(encode_command(command), now)
    if isinstance(command, Timestamped):
        assert decode_command(encoded) == Timestamped(now, command.command)
    elif isinstance(command, BackupChunk):
        assert decode_command(encoded) == Timestamped(now, command)
    else:
        assert encoded == encode_command(command)


@pytest.mark.parametrize(
    ("command", "needs"),
    [
        (Set((("k", "v"),)), False),
        (Set((("k", "v"),), 1), True),
        (Delete("k"), False),
        (Idempotent("t", Set((("k", "v"),))), False),
        (Idempotent("t", Set((("k", "v"),), 1)), True),
        (Transaction((), (Set((("k", "v"),)), Get("k"))), False),
        (Transaction((), (Get("k"), Set((("k", "v"),), 1))), True),
        (Transaction((), (), (Set((("k", "v"),), 1),)), True),
        (Idempotent("t", Transaction((), (), (Set((("k", "v"),), 1),))), True),
        (Timestamped(0), True),
        (BackupChunk("r", 0, b""), True),
    ],
)
def test_command_needs_a_timestamp_if_any_part_of_it_has_a_ttl(
    command: Command, needs: bool
) -> None:
    """Commands that do not involve time need no timestamp."""
    assert needs_time(command) == needs


@pytest.mark.parametrize(
    "encoded",
    [
        b"E" + bytes(12),
        b"E\x80" + bytes(11),
        b"X\x80" + bytes(7),
        b"C\x80" + bytes(7) + b"S" + bytes(4),
        b"T" + bytes(4) + b"\0\0\0\x01E" + bytes(16),
    ],
)
def test_out_of_range_times_are_refused_when_decoding(encoded: bytes) -> None:
    with pytest.raises(CodecError, match="milliseconds is out of range"):
        decode_command(encoded)


@pytest.mark.medium
@given(
    st.sampled_from(
        [
            b"S",
            b"P",
            b"P\0\0\0\x02\0\0\0\x01",
            b"E\0\0\0\0\0\0\0\x01",
            b"D",
            b"T",
            b"O\0\0\0\x01t",
            b"X",
            b"C" + bytes(8),
            b"C" + bytes(8) + b"S",
            b"",
        ]
    ),
    st.binary(max_size=40),
)
@settings(max_examples=300, deadline=None)
def test_arbitrary_bytes_are_rejected_unless_canonically_encoded(
    kind: bytes, rest: bytes
) -> None:
    data = kind + rest
    try:
        command = decode_command(data)
    except CodecError:
        assert decode_pairs(data, b"") is None
        return
    write = in_lines if kind[:1] == b"P" else encode_command
    assert write(command) == data


@pytest.mark.medium
@pytest.mark.parametrize(
    ("data", "why"),
    [
        (b"", "empty"),
        (b"Z\x00\x00\x00\x00", "unknown command type"),
        (b"\x80\x04]", "unknown command type"),
        (b"S", "is truncated"),
        (b"S\xff\xff\xff\xff", "is truncated"),
        (b"S\x00\x00\x00\x01" + struct.pack(">II", 2**32 - 1, 1), "is truncated"),
        (b"S\x00\x00\x00\x01" + pair(b"\xff", b""), "UTF-8"),
        (b"S\x00\x00\x00\x01" + pair(b"k", b"\xed\xa0\x80"), "UTF-8"),
        (b"S\x00\x00\x00\x00more", "4 unexpected bytes"),
        (b"P", "is truncated"),
        (b"P\x00\x00\x00\x01\x00\x00\x00\x01k", "is truncated"),
        (b"P\x00\x00\x00\x01\x00\x00\x00\x01kvv", "1 unexpected bytes"),
        (b"P\x00\x00\x00\x01\x00\x00\x00\x01\xffv", "UTF-8"),
        (b"P\x00\x00\x00\x01\x00\x00\x00\x01k\xff", "UTF-8"),
        (b"P\x00\x00\x00\x01\x00\x00\x00\x01k\n", "1 keys but 2 values"),
        (b"O\x00\x00\x00\x01tP" + bytes(8), "command type b'P'"),
        (b"T" + bytes(4) + b"\x00\x00\x00\x01P" + bytes(12), "command type b'P'"),
        (b"D\x00\x00", "is truncated"),
        (b"D\x00\x00\x00\x05abcd", "is truncated"),
        (b"D\x00\x00\x00\x01\xc3", "UTF-8"),
        (b"D\x00\x00\x00\x01ab", "1 unexpected bytes"),
        (b"G\x00\x00\x00\x01a", "unknown command type"),
        (b"T\x00\x00\x00\x01", "is truncated"),
        (b"T\x00\x00\x00\x01X\x00\x00\x00\x00", "unknown condition type"),
        (b"T\x00\x00\x00\x01I\x00\x00\x00\x00\xff\xff\xff\xff", "list of indexes"),
        (b"T\xff\xff\xff\xff", "is truncated"),
        (b"T" + bytes(4) + b"\xff\xff\xff\xff", "is truncated"),
        (b"T" + bytes(4) + b"\x00\x00\x00\x01X", "command type b'X'"),
        (b"T" + bytes(4) + b"\x00\x00\x00\x01T" + bytes(12), "command type b'T'"),
        (b"T" + bytes(12) + b"more", "4 unexpected bytes"),
        (b"O\x00\x00\x00\x00S\x00\x00\x00\x00", "idempotency key must be"),
        (b"O\x00\x00\x00\x01 S\x00\x00\x00\x00", "idempotency key must be"),
        (
            b"O\x00\x00\x00\x81" + b"t" * 129 + b"S\x00\x00\x00\x00",
            "idempotency key must be",
        ),
        (b"O\x00\x00\x00\x01t", "is truncated"),
        (b"O\x00\x00\x00\x01tB\x92\x90\x00", "cannot have an idempotency key"),
        (b"C" + bytes(8) + b"U\x00\x00\x00\x04", "cannot have a timestamp"),
        (b"V\x05", "is truncated"),
        (b"V\x04B\x92\x90\x00", "unsupported wire version 4"),
        (b"O\x00\x00\x00\x01tO\x00\x00\x00\x01tS\x00\x00\x00\x00", "command type b'O'"),
    ],
)
def test_malformed_command_is_refused_with_a_reason(data: bytes, why: str) -> None:
    with pytest.raises(CodecError, match=why):
        decode_command(data)


@pytest.mark.parametrize(
    "data",
    [
        *map(encode_command, [*EXAMPLES[2:4], *EXAMPLES[6:]]),
        # Each line could end earlier.
        in_lines(Set((("key", "value"), ("é", ""), ("k", "é")))),
    ],
)
def test_truncated_command_is_refused_at_every_length(data: bytes) -> None:
    for length in range(len(data)):
        with pytest.raises(CodecError):
            decode_command(data[:length])
        assert decode_pairs(data[:length], b"") is None


@pytest.mark.parametrize(
    ("command", "why"),
    [
        # A lone surrogate, which JSON can smuggle in.
        (Set((("\ud800", "v"),)), "Unicode"),
        (Set((("k", "\udfff"),)), "Unicode"),
        (Delete("\udc80"), "Unicode"),
        (Idempotent("t", Delete("\udc80")), "Unicode"),
        (Transaction((Exists("\udc80"),), ()), "Unicode"),
        (Transaction((HasValue("k", "\udc80"),), ()), "Unicode"),
        (Transaction((), (), (Get("\udc80"),)), "Unicode"),
        *[
            (
                Idempotent(idempotency_key, Delete("k")),
                "idempotency key must be 1 to 128",
            )
            for idempotency_key in ("", "a b", "é", "a\n", "\x7f", "t" * 129)
        ],
        *[(Set((), ttl), "milliseconds is out of range") for ttl in (0, -1, 2**63)],
        *[(Timestamped(now), "milliseconds is out of range") for now in (-1, 2**63)],
        (Transaction((ChangedAt("k", (2**64,)),), ()), "too large"),
        (Transaction((ChangedAt("k", (-1,)),), ()), "too large"),
    ],
)
def test_unencodable_command_is_refused(command: Command, why: str) -> None:
    """A command that no node could read must never reach the log."""
    with pytest.raises(CodecError, match=why):
        encode_command(command)
