"""Parsing entity tags and idempotency keys, and refusing invalid ones."""

from types import SimpleNamespace

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from twisted.web.http_headers import Headers

from hraftd.node.kv.conditions import Absent, ChangedAt, Condition, Exists, NotChangedAt
from hraftd.node.kv.records import Versioned
from hraftd.node.web.parsing.headers import (
    are_satisfied,
    no_preconditions,
    parse_idempotency_key,
    preconditions,
)
from hraftd.node.web.responses import Refusal


def with_header(name: str, *values: bytes) -> SimpleNamespace:
    return SimpleNamespace(requestHeaders=Headers({name: list(values)}))


@pytest.mark.parametrize(
    ("values", "indexes"),
    [
        ([b'"42"'], (42,)),
        ([b'"1", "2"'], (1, 2)),
        ([b'"1","2" ,\t"3"'], (1, 2, 3)),
        ([b'"1", , "2",'], (1, 2)),
        ([b'"1"', b'"2"'], (1, 2)),
        ([b'  "7"  '], (7,)),
        ([b'"other", "7"'], (7,)),
        ([b'"a,b", "7"'], (7,)),
        ([b'"07", "0", "-1", "", "7 "'.replace(b' "7 "', b' "+7"')], ()),
        ([b'"' + b"9" * 19 + b'"'], (int("9" * 19),)),
        ([b'"' + b"9" * 20 + b'"'], ()),
        ([b'"\xff"'], ()),
    ],
)
def test_entity_tags_are_parsed_into_indexes(
    values: list[bytes], indexes: tuple[int, ...]
) -> None:
    found = preconditions(with_header("If-Match", *values), "k")
    assert found.all == (ChangedAt("k", indexes),)
    found = preconditions(with_header("If-None-Match", *values), "k")
    assert found.all == (NotChangedAt("k", indexes),)


def test_weak_etags_are_used_by_if_none_match_but_ignored_by_if_match() -> None:
    """If-Match compares strongly, If-None-Match weakly (RFC 9110, 13.1)."""
    tags = b'W/"1", "2"'
    assert preconditions(with_header("If-Match", tags), "k").all == (
        ChangedAt("k", (2,)),
    )
    assert preconditions(with_header("If-None-Match", tags), "k").all == (
        NotChangedAt("k", (1, 2)),
    )


def test_if_match_with_only_weak_tags_is_refused() -> None:
    """Such a condition could never hold, and the error says why."""
    for tags in (b'W/"47"', b'W/"1", W/"2"'):
        with pytest.raises(Refusal, match=r'send "42" instead of W/"42"') as refused:
            preconditions(with_header("If-Match", tags), "k")
        assert refused.value.status == 400


@pytest.mark.parametrize("name", ["If-Match", "If-None-Match"])
@pytest.mark.parametrize("tags", [b'"*"', b'W/"*"', b'"1", "*"'])
def test_quoted_wildcard_etag_is_refused(name: str, tags: bytes) -> None:
    """As a tag, ``"*"`` would match nothing, so a lock could be overwritten."""
    with pytest.raises(Refusal, match=r"send \* without quotes") as refused:
        preconditions(with_header(name, tags), "k")
    assert refused.value.status == 400


def test_wildcard_etag_is_parsed_as_a_key_existence_condition() -> None:
    assert preconditions(with_header("If-Match", b"*"), "k").all == (Exists("k"),)
    assert preconditions(with_header("If-None-Match", b" * "), "k").all == (
        Absent("k"),
    )
    assert preconditions(with_header("Accept", b"*"), "k").all == ()


@pytest.mark.medium
@pytest.mark.parametrize("name", ["If-Match", "If-None-Match"])
@pytest.mark.parametrize(
    "value",
    [
        *(b"", b"42", b'"42', b'42"', b"**", b'*, "1"', b'"1", *', b'"1" "2"'),
        *(b'w/"1"', b'W/ "1"', b"W/1", b",", b'"a b"', b'"1";', b'"1", x', b"\xff"),
    ],
)
def test_malformed_entity_tags_are_refused(name: str, value: bytes) -> None:
    with pytest.raises(Refusal, match=f"{name} must be") as refused:
        preconditions(with_header(name, value), "k")
    assert refused.value.status == 400


@pytest.mark.medium
@given(st.binary(max_size=30))
@settings(deadline=None)
def test_random_if_match_header_is_either_parsed_or_refused(value: bytes) -> None:
    try:
        [condition] = preconditions(with_header("If-Match", value), "k").all
    except Refusal:
        return
    assert isinstance(condition, Exists | ChangedAt)


@pytest.mark.parametrize(
    ("condition", "of_7", "of_nothing"),
    [
        (Exists("k"), True, False),
        (Absent("k"), False, True),
        (ChangedAt("k", (7,)), True, False),
        (NotChangedAt("k", (7,)), False, True),
    ],
)
def test_preconditions_are_evaluated_for_existing_and_missing_keys(
    condition: Condition, of_7: bool, of_nothing: bool
) -> None:
    assert are_satisfied((condition,), Versioned("v", 7)) == of_7
    assert are_satisfied((condition,), None) == of_nothing
    assert are_satisfied((), None)


@pytest.mark.parametrize(
    "token", [b"x", b"8e03978e-40d5-43dd-bc93-6894a57f9324", b'"', b'a"b"', b"~" * 128]
)
def test_valid_idempotency_key_is_accepted(token: bytes) -> None:
    assert (
        parse_idempotency_key(with_header("idempotency-key", token)) == token.decode()
    )
    assert parse_idempotency_key(with_header("X", token)) is None


@pytest.mark.parametrize(
    ("written", "token"),
    [(b'"k"', "k"), (b'"a\\"b\\\\c"', 'a"b\\c'), (b'"' + b"x" * 128 + b'"', "x" * 128)],
)
def test_quoted_idempotency_key_equals_the_unquoted_one(
    written: bytes, token: str
) -> None:
    """The standard specifies the quoted form."""
    assert parse_idempotency_key(with_header("Idempotency-Key", written)) == token


@pytest.mark.parametrize(
    "values",
    [
        *([b""], [b"a b"], [b"\xc3\xa9"], [b"x" * 129], [b"a", b"a"], [b"\x7f"]),
        *([b'""'], [b'"a b"'], [b'"' + b"x" * 129 + b'"']),
    ],
)
def test_invalid_idempotency_key_is_refused(values: list[bytes]) -> None:
    """If it were ignored instead, a retry would be applied a second time."""
    with pytest.raises(Refusal, match="Idempotency-Key") as refused:
        parse_idempotency_key(with_header("Idempotency-Key", *values))
    assert refused.value.status == 400


def test_preconditions_are_refused_where_they_are_not_supported() -> None:
    no_preconditions(with_header("Accept", b"*"))
    for name in ("If-Match", "If-None-Match"):
        with pytest.raises(Refusal, match=name):
            no_preconditions(with_header(name, b"*"))
