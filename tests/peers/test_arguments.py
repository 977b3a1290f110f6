"""Encoding and decoding of AMP argument types."""

from types import SimpleNamespace
from typing import Any

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st
from twisted.protocols import amp

from hraftd.peers.arguments import (
    MAX_COUNT,
    MAX_PACKED,
    Count,
    Digest,
    Flag,
    LongBytes,
    Name,
)
from hraftd.peers.boxes import MAX_BOX, PAIR_COST
from hraftd.peers.schema import PeerCommand

FULL = b"x" * 65535

#: For each type: valid values, bytes that are refused, and objects that cannot be
#: encoded.
VALUES: dict[amp.Argument, tuple[list[Any], list[bytes], list[Any]]] = {
    Count(): (
        [0, 1, 65536, MAX_COUNT],
        [
            *(b"", b"-1", b"+1", b" 1", b"1 ", b"1_0", b"0x1", b"1.0", b"\xd9\xa1"),
            *(b"0" * 20, b"%d" % (MAX_COUNT + 1), b"9" * 20, b"9" * 65535),
        ],
        [-1, MAX_COUNT + 1],
    ),
    Name(): (
        ["n1", "node 1", "127.0.0.1:12000", "ñandú", "x" * 255],
        [b"", b"x" * 256, b"a\nb", b"a\x00", b"\x1b[2J", b"\xff", b"a\xcc"],
        ["", "x" * 256, "ñ" * 128, "a\nb"],
    ),
    Flag(): ([True, False], [b"", b"2", b"True", b"00"], []),
    Digest(): ([bytes(range(32))], [b"", bytes(31), bytes(33)], [b"", bytes(31)]),
}


@pytest.mark.parametrize("argument", VALUES, ids=lambda one: type(one).__name__)
def test_valid_values_round_trip_and_invalid_ones_are_refused(
    argument: amp.Argument,
) -> None:
    good, bad_strings, bad_objects = VALUES[argument]
    for value in good:
        assert argument.fromString(argument.toString(value)) == value
    for convert, wrong in (
        (argument.fromString, bad_strings),
        (argument.toString, bad_objects),
    ):
        for value in wrong:
            with pytest.raises(ValueError, match=r"^\S.* (is not|must)"):
                convert(value)


class Carrying(PeerCommand):
    """A Command with a lower size limit for its request than for its response."""

    arguments = [(b"entries", LongBytes(99_999))]
    response = [(b"entries", LongBytes())]


def pieces(packed: bytes) -> dict[bytes, bytes]:
    """Return the keys and values that carry these bytes."""
    written = Carrying.answer.write(b"", SimpleNamespace(entries=packed))
    [strings] = amp.parseString(written)
    del strings[amp.ANSWER]
    return strings


def reassemble(strings: dict[bytes, bytes]) -> bytes:
    """Return the bytes that are in these keys and values."""
    return Carrying.answer.read(strings).entries


@pytest.mark.parametrize(
    ("size", "keys"),
    [(0, 1), (1, 1), (65535, 1), (65536, 2), (131070, 2), (131071, 3), (1 << 20, 17)],
)
def test_long_byte_strings_are_split_across_as_few_amp_keys_as_possible(
    size: int, keys: int
) -> None:
    packed = (bytes(range(251)) * (size // 251 + 1))[:size]
    strings = pieces(packed)
    assert len(strings) == keys
    [box] = amp.parseString(amp.AmpBox(strings).serialize())
    assert reassemble(box) == packed


@pytest.mark.medium
def test_largest_entries_fit_in_one_amp_box() -> None:
    """Any request that may be sent is within the receiver's limit."""
    strings = pieces(bytes(MAX_PACKED))
    used = sum(len(k) + len(v) + PAIR_COST for k, v in strings.items())
    others = 20 * (255 + 255 + PAIR_COST)
    assert used + others < MAX_BOX
    with pytest.raises(ValueError, match="exceeds the limit"):
        pieces(bytes(MAX_PACKED + 1))


def test_argument_exceeding_its_size_limit_is_rejected() -> None:
    """The limit applies even though the box could hold more."""
    fits = pieces(bytes(99_999))
    assert Carrying.question.read(fits).entries == bytes(99_999)
    with pytest.raises(ValueError, match="exceeds the limit of 99999"):
        Carrying.question.read(pieces(bytes(100_000)))


@pytest.mark.medium
@settings(deadline=None)
@given(
    st.dictionaries(
        st.sampled_from([b"entries", b"entries.1", b"entries.2", b"entries.10"]),
        st.sampled_from([b"", b"x", FULL[1:], FULL]),
    )
)
@example({b"entries": FULL, b"entries.1": b""})
def test_only_the_canonical_encoding_is_accepted(strings: dict[bytes, bytes]) -> None:
    try:
        packed = reassemble(strings)
    except KeyError, ValueError:
        return
    assert pieces(packed) == strings
