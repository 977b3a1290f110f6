"""The request body of ``POST /txn``, and its response."""

import json

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from hraftd.node.gateway.limits import Limits
from hraftd.node.kv.commands import Delete, Get, Set, Transaction
from hraftd.node.kv.conditions import Absent, ChangedAt, Exists, HasValue
from hraftd.node.kv.records import Versioned
from hraftd.node.kv.results import TransactionResult
from hraftd.node.web.parsing.documents import LARGE_BYTES
from hraftd.node.web.parsing.transactions import format_result, transaction
from hraftd.node.web.responses import Refusal

LIMITS = Limits()
SMALL = Limits(max_key_bytes=4, max_value_bytes=4, max_operations=3)


def test_every_kind_of_condition_and_operation_is_parsed() -> None:
    body = b"""
        {"if": [{"key": "a", "exists": true}, {"exists": false, "key": "b"},
                {"key": "c", "value": ""}, {"key": "d", "index": 9223372036854775807}],
         "then": [{"set": "a", "value": "1"}, {"get": "a"}, {"delete": "b"}],
         "else": [{"get": "a"}, {"get": "a"}, {"value": "x", "set": "a"}]}"""
    assert transaction(body, LIMITS) == Transaction(
        (Exists("a"), Absent("b"), HasValue("c", ""), ChangedAt("d", (2**63 - 1,))),
        (Set((("a", "1"),)), Get("a"), Delete("b")),
        (Get("a"), Get("a"), Set((("a", "x"),))),
    )


def test_only_the_then_branch_of_a_transaction_is_required() -> None:
    """It may be empty if there is an ``else``."""
    assert transaction(b'{"then": [{"get": "a"}]}', LIMITS) == Transaction(
        (), (Get("a"),)
    )
    body = b'{"if": [{"key": "a", "exists": true}], "then": [], "else": [{"get": "a"}]}'
    assert transaction(body, LIMITS) == Transaction((Exists("a"),), (), (Get("a"),))


@pytest.mark.parametrize("padding", [0, LARGE_BYTES])
def test_numbers_may_have_a_decimal_point_or_an_exponent(padding: int) -> None:
    """Even whole numbers may be written that way, in small and large bodies."""
    operations = ('"ttl": 3.1536E7', '"ttl": 17.0', '"ttl": 0.0005', '"ttl": 2')
    body = (
        '\ufeff{"if": [{"key": "a", "index": 17.0}, {"key": "a", "index": 1.7E1}],'
        '"then": ['
        + ",".join(
            f'{{"set": "{number}", "value": "", {ttl}}}'
            for number, ttl in enumerate(operations)
        )
        + "]}"
        + " " * padding
    )
    found = transaction(body.encode(), LIMITS)
    assert found.conditions == (ChangedAt("a", (17,)),) * 2
    lifetimes = [one.ttl for one in found.then if isinstance(one, Set)]
    assert lifetimes == [31_536_000_000, 17_000, 1, 2_000]


@pytest.mark.parametrize(
    "body",
    [
        '{"then": [{"get": "a", "get": "a"}]}',
        '{"then": [{"get": "a"}], "then": [{"get": "a"}]}',
        '{"then": [{"get": "a"}], "if": [{"key": "a", "index": 1, "index": 1}]}',
        '{"then": [{"get": "a"}], "if": [{"key": "a", "index": 1, "\\u0069ndex": 1}]}',
    ],
)
def test_duplicate_field_is_refused_even_in_a_large_body(body: str) -> None:
    """The library that parses large bodies does not detect duplicates itself."""
    for padding in (0, LARGE_BYTES):
        with pytest.raises(Refusal, match="duplicate"):
            transaction(body.encode() + b" " * padding, LIMITS)


def one(condition: str) -> str:
    return '{"if": [' + condition + '], "then": [{"get": "a"}]}'


def do(*operations: str) -> str:
    return '{"then": [' + ", ".join(operations) + "]}"


@pytest.mark.medium
@pytest.mark.parametrize(
    ("body", "why"),
    [
        ("", "empty"),
        ("[]", "must be a JSON object"),
        ("{}", "required field 'then'"),
        ('{"if": []}', "required field 'then'"),
        ('{"then": []}', "no operations"),
        ('{"then": [], "else": []}', "no operations"),
        ('{"then": {}}', "'then' must be a list"),
        ('{"then": null}', "must be a list"),
        ('{"then": [], "if": "x"}', "'if' must be a list"),
        ('{"then": [], "ifs": []}', "unknown field 'ifs'"),
        ('{"then": [], "then": []}', "duplicate name 'then'"),
        ('{"then": []} x', "not a single JSON object"),
        (one("1"), "condition must be a JSON object"),
        (one("[]"), "condition must be a JSON object"),
        (one("{}"), "got nothing"),
        (one('{"key": "a"}'), "got 'key'"),
        (one('{"key": "a", "exists": 1}'), "a condition must"),
        (one('{"key": "a", "exists": "true"}'), "a condition must"),
        (one('{"key": "a", "value": 1}'), "must be a string"),
        (one('{"key": "a", "value": null}'), "must be a string"),
        (one('{"key": "a", "index": "1"}'), "must be a number"),
        (one('{"key": "a", "index": true}'), "a condition must"),
        (one('{"key": "a", "index": 1.5}'), "a condition must"),
        (one('{"key": "a", "index": 1e16}'), "a condition must"),
        (one('{"key": "a", "index": 1e999}'), "a condition must"),
        (one('{"key": "a", "index": NaN}'), "a condition must"),
        (one('{"key": "a", "index": 0}'), "invalid index 0"),
        (one('{"key": "a", "index": -1}'), "invalid index -1"),
        (one('{"key": "a", "index": 9223372036854775808}'), "invalid index"),
        (one('{"key": "a", "index": 1%s}' % ("0" * 9_999)), "a condition must"),
        (one('{"key": "a", "exists": true, "index": 1}'), "a condition must"),
        (one('{"key": "a", "exists": true, "more": 1}'), "'more'"),
        (one('{"key": "a", "key": "b", "exists": true}'), "duplicate name 'key'"),
        (one('{"key": "", "exists": true}'), "key is empty"),
        (one('{"key": 1, "exists": true}'), "a condition must"),
        (one('{"key": "\\ud800", "exists": true}'), "surrogate"),
        (one('{"key": "a", "value": "\\ud800"}'), "surrogate"),
        (do('"a"'), "operation must be a JSON object"),
        (do("{}"), "got nothing"),
        (do('{"set": "a"}'), "invalid operation"),
        (do('{"set": "a", "value": 1}'), "must be a string"),
        (do('{"set": "a", "value": "1", "ttl": "soon"}'), "invalid ttl"),
        (do('{"set": "a", "value": "1", "ttl": true}'), "ttl must be a number"),
        (do('{"set": "a", "value": "1", "ttl": null}'), "ttl must be a number"),
        (do('{"set": "a", "value": "1", "ttl": NaN}'), "ttl must be a number"),
        (do('{"set": "a", "value": "1", "ttl": 0}'), "invalid ttl"),
        (do('{"set": "a", "value": "1", "ttl": -1}'), "invalid ttl"),
        (do('{"set": "a", "value": "1", "ttl": 1e9}'), "invalid ttl '1000000000.0'"),
        (do('{"set": "a", "value": "1", "ttl": 1e999}'), "invalid ttl"),
        (do('{"set": "a", "value": "1", "ttl": 1, "x": 1}'), "'x'"),
        (do('{"set": "a", "ttl": 1}'), "'set', 'ttl'"),
        (do('{"delete": "a", "ttl": 1}'), "'delete', 'ttl'"),
        (do('{"set": "a", "value": 1.5}'), "value for 'a' must be a string"),
        (do('{"set": "a", "value": 5, "ttl": 1}'), "value for 'a' must be a string"),
        (do('{"set": 5, "value": "1"}'), "both strings"),
        (do("[" * 99 + "]" * 99), "more than 100 levels"),
        (do('{"set": "a", "delete": "a", "value": "1"}'), "invalid operation"),
        (do('{"delete": "a", "value": "1"}'), "invalid operation"),
        (do('{"delete": null}'), "invalid operation"),
        (do('{"get": ["a"]}'), "invalid operation"),
        (do('{"get": ""}'), "key is empty"),
        (do('{"delete": ""}'), "key is empty"),
        (do('{"set": "", "value": ""}'), "key is empty"),
        (do('{"set": "a", "value": "\\udfff"}'), "surrogate"),
        (do('{"\\ud800": "a"}'), "invalid operation"),
        (
            do('{"set": "a", "value": "1"}', '{"delete": "a"}'),
            "changes the key 'a' more than once",
        ),
        (
            do('{"delete": "a"}', '{"get": "a"}', '{"delete": "a"}'),
            "changes the key 'a' more than once",
        ),
        (do("[" * 10_000), "nested too deeply"),
    ],
)
def test_malformed_transaction_is_refused_with_a_reason(body: str, why: str) -> None:
    with pytest.raises(Refusal, match=why) as refused:
        transaction(body.encode(), LIMITS)
    assert refused.value.status == 400


@pytest.mark.parametrize(
    ("body", "code"),
    [
        (one('{"key": "abcde", "exists": true}'), 400),
        (one('{"key": "a", "value": "abcde"}'), 413),
        (do('{"get": "abcde"}'), 400),
        (do('{"delete": "\u00e9\u00e9\u00e9"}'), 400),
        (do('{"set": "a", "value": "abcde"}'), 413),
        (do(*['{"get": "a"}'] * 4), 413),
        (
            '{"then": [{"get": "a"}, {"get": "a"}], "else": [{"get":"a"},{"get":"a"}]}',
            413,
        ),
    ],
)
def test_transactions_enforce_key_size_value_size_and_operation_count_limits(
    body: str, code: int
) -> None:
    transaction(body.encode(), LIMITS)
    with pytest.raises(Refusal) as refused:
        transaction(body.encode(), SMALL)
    assert refused.value.status == code


def test_response_has_a_result_for_each_operation() -> None:
    command = Transaction(
        (),
        (Set((("a", "1"),)), Delete("b"), Delete("c"), Get("d"), Get("e")),
        (Get("f"),),
    )
    results = (None, True, False, Versioned("x", 7), None)
    assert format_result(command, 9, TransactionResult(True, results)) == {
        "index": 9,
        "ran": "then",
        "results": [
            {"set": "a", "index": 9},
            {"delete": "b", "deleted": True},
            {"delete": "c", "deleted": False},
            {"get": "d", "value": "x", "index": 7},
            {"get": "e", "value": None, "index": None},
        ],
    }
    assert format_result(command, 9, TransactionResult(False, (None,))) == {
        "index": 9,
        "ran": "else",
        "results": [{"get": "f", "value": None, "index": None}],
    }


JSON = st.recursive(
    st.none() | st.booleans() | st.integers() | st.sampled_from(["a", "b", ""]),
    lambda inner: (
        st.lists(inner, max_size=3)
        | st.dictionaries(
            st.sampled_from(
                ["if", "then", "else", "key", "set", "get", "delete", "value", "index"]
            ),
            inner,
            max_size=3,
        )
    ),
    max_leaves=8,
)


@pytest.mark.medium
@given(st.dictionaries(st.sampled_from(["if", "then", "else"]), JSON))
@settings(max_examples=300, deadline=None)
def test_random_json_is_either_parsed_or_refused(document: object) -> None:
    try:
        found = transaction(json.dumps(document).encode(), LIMITS)
    except Refusal:
        return
    assert found.then or found.otherwise
