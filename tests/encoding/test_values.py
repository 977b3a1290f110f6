"""The encoding of plain values, in which a leader returns its results."""

import struct

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from hraftd.common.encoding.entries import CodecError
from hraftd.common.encoding.values import MAX_DEPTH, decode_value, encode_value

VALUES = st.recursive(
    st.none()
    | st.booleans()
    | st.integers(-(2**63), 2**63 - 1)
    | st.floats(allow_nan=False)
    | st.text(max_size=10),
    lambda inner: (
        st.lists(inner, max_size=4)
        | st.dictionaries(st.text(max_size=5), inner, max_size=4)
    ),
    max_leaves=12,
)


def same(one: object, other: object) -> bool:
    """Compare values and their types, so that 1, 1.0 and True all differ."""
    return repr(one) == repr(other)


@pytest.mark.medium
@given(VALUES)
@settings(max_examples=300, deadline=None)
def test_any_plain_value_round_trips_with_its_types_preserved(value: object) -> None:
    assert same(decode_value(encode_value(value)), value)


@pytest.mark.parametrize(
    ("value", "data"),
    [
        (None, b"n"),
        (True, b"t"),
        (False, b"f"),
        (-2, b"i\xff\xff\xff\xff\xff\xff\xff\xfe"),
        (1.5, b"r\x3f\xf8\0\0\0\0\0\0"),
        ("é", b"s\0\0\0\x02\xc3\xa9"),
        (["a", 1], b"l\0\0\0\x02s\0\0\0\x01ai\0\0\0\0\0\0\0\x01"),
        ({"k": [None]}, b"o\0\0\0\x01\0\0\0\x01kl\0\0\0\x01n"),
    ],
)
def test_value_encoding_is_stable(value: object, data: bytes) -> None:
    """Values are stored in snapshots, and other versions of hraftd read them."""
    assert encode_value(value) == data
    assert same(decode_value(data), value)


def test_control_characters_and_lone_surrogates_are_not_escaped() -> None:
    """They can be encoded, and take no extra space."""
    text = "\x00" * 1000 + "\ud800"
    assert len(encode_value(text)) == 5 + 1000 + 3
    assert decode_value(encode_value(text)) == text
    assert decode_value(encode_value(("a", "b"))) == ["a", "b"]


@pytest.mark.parametrize(
    ("value", "why"),
    [
        (b"bytes", "cannot encode a value of type bytes"),
        ({1, 2}, "type set"),
        ([object()], "type object"),
        ({1: "x"}, "object key 1 is not"),
        (2**63, "too large"),
        (-(2**63) - 1, "too large"),
    ],
)
def test_unencodable_value_is_refused_with_a_reason(value: object, why: str) -> None:
    with pytest.raises(CodecError, match=why):
        encode_value(value)


def test_nesting_depth_is_limited_for_reading_and_writing() -> None:
    """No input can make the decoder recurse more deeply than the encoder."""
    value: object = None
    for _ in range(MAX_DEPTH):
        value = [value]
    assert decode_value(encode_value(value)) == value
    with pytest.raises(CodecError, match="nested more than"):
        encode_value([value])
    with pytest.raises(CodecError, match="nested more than"):
        decode_value(b"l\0\0\0\x01" * 100_000 + b"n")
    with pytest.raises(CodecError, match="nested more than"):
        decode_value(b"o\0\0\0\x01\0\0\0\0" * 100_000 + b"n")


@pytest.mark.parametrize(
    ("data", "why"),
    [
        (b"", "is truncated"),
        (b"x", "unknown value type"),
        (b"nn", "1 unexpected bytes"),
        (b"i\0\0\0", "is truncated"),
        (b"s\0\0", "is truncated"),
        (b"s\xff\xff\xff\xff", "a string in the value is truncated"),
        (b"s\0\0\0\x01\xff", "not valid UTF-8"),
        (b"l\xff\xff\xff\xff", "is truncated"),
        (b"l\0\0\0\x02n", "is truncated"),
        (b"o\0\0\0\x02\0\0\0\x01kn\0\0\0\x01kn", "'k' appears twice"),
        (b"o\0\0\0\x01\0\0\0\x01k", "is truncated"),
    ],
)
def test_malformed_value_is_refused(data: bytes, why: str) -> None:
    with pytest.raises(CodecError, match=why):
        decode_value(data)


@pytest.mark.medium
@given(st.sampled_from([b"", b"l", b"o", b"s"]), st.binary(max_size=40))
@settings(max_examples=300, deadline=None)
def test_value_decoder_accepts_only_canonical_encodings(
    kind: bytes, rest: bytes
) -> None:
    try:
        value = decode_value(kind + rest)
    except CodecError:
        return
    if value == value:
        assert encode_value(value) == kind + rest


def test_truncated_value_is_refused_at_every_length() -> None:
    data = encode_value({"results": [None, True, ["value", 42], -1.5], "é": "ж"})
    for length in range(len(data)):
        with pytest.raises((CodecError, struct.error)) as caught:
            decode_value(data[:length])
        assert isinstance(caught.value, CodecError)
