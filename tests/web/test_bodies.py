"""Parsing request bodies: an invalid body is refused, and nothing is set."""

import json
import sys
import tracemalloc
from typing import TYPE_CHECKING, Any

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from hraftd.node.gateway.limits import Limits
from hraftd.node.web.parsing import bodies, documents
from hraftd.node.web.parsing.bodies import (
    json_object,
    newcomer,
    nothing,
    pairs,
    pairs_in_steps,
    raw_value,
    successor,
    users_change,
)
from hraftd.node.web.parsing.documents import LARGE_BYTES
from hraftd.node.web.parsing.transactions import transaction_in_steps
from hraftd.node.web.responses import Refusal
from hraftd.raft.configuration import Server, Suffrage

if TYPE_CHECKING:
    from collections.abc import Generator

LIMITS = Limits()

REFUSED = {
    "empty": (b"", "empty"),
    "only spaces": (b" \r\n\t", "empty"),
    "no JSON": (b"foo=bar", "not a single JSON object"),
    "half an object": (b'{"a": "1"', "not a single JSON object"),
    "single quotes": (b"{'a': '1'}", "not a single JSON object"),
    "a comma too many": (b'{"a": "1",}', "not a single JSON object"),
    "garbage behind it": (b'{"a": "1"} x', "Extra data"),
    "a second object behind it": (b'{"a": "1"}{"b": "2"}', "Extra data"),
    "a zero byte behind it": (b'{"a": "1"}\x00', "Extra data"),
    "a control sign in a string": (b'{"a": "\x01"}', "not a single JSON object"),
    "an array": (b'["a", "1"]', "must be a JSON object"),
    "a string": (b'"a"', "must be a JSON object"),
    "a number": (b"1", "must be a JSON object"),
    "null": (b"null", "must be a JSON object"),
    "an empty object": (b"{}", "no key"),
    "a key twice": (b'{"a": "1", "a": "1"}', "duplicate name 'a'"),
    "a key twice, spelled differently": (
        b'{"a": "1", "\\u0061": "2"}',
        "duplicate name 'a'",
    ),
    "an empty key": (b'{"": "1"}', "empty"),
    "a number as value": (b'{"a": 1}', "'a' must be a string"),
    "a fraction as value": (b'{"a": 1.5e3}', "'a' must be a string"),
    "null as value": (b'{"a": null}', "'a' must be a string"),
    "true as value": (b'{"a": true}', "'a' must be a string"),
    "an array as value": (b'{"a": ["1"]}', "'a' must be a string"),
    "an object as value": (b'{"a": {"b": "1"}}', "'a' must be a string"),
    "an empty object as value": (b'{"a": {}}', "'a' must be a string"),
    "one bad value of two": (b'{"a": "1", "b": 2}', "'b' must be a string"),
    "NaN": (b'{"a": NaN}', "'a' must be a string"),
    "Infinity": (b'{"a": -Infinity}', "'a' must be a string"),
    "a lone surrogate as value": (b'{"a": "\\ud800"}', "surrogate"),
    "a lone surrogate as key": (b'{"\\udfff": "1"}', "surrogate"),
    "lone surrogates twice": (b'{"\\ud800": "", "\\ud800": ""}', "surrogate"),
    "an encoded surrogate": (b'{"a": "\xed\xa0\x80"}', "not valid UTF-8"),
    "two byte order marks": (
        b"\xef\xbb\xbf" * 2 + b'{"a": "1"}',
        "not a single JSON object",
    ),
    "only a byte order mark": (b"\xef\xbb\xbf", "empty"),
    "UTF-16": ('{"a": "1"}'.encode("utf-16"), "the body is not valid UTF-8"),
    "Latin-1": ('{"a": "é"}'.encode("latin-1"), "not valid UTF-8"),
    "an overlong form": (b'{"a": "\xc0\xaf"}', "not valid UTF-8"),
}


@pytest.mark.medium
@pytest.mark.parametrize("case", REFUSED)
def test_invalid_body_is_refused_with_400_and_a_reason(case: str) -> None:
    """A valid body is a single object with unique keys and string values."""
    body, part = REFUSED[case]
    with pytest.raises(Refusal) as refused:
        pairs(body, LIMITS)
    assert refused.value.status == 400
    assert part in refused.value.message
    assert "\n" not in refused.value.message


@pytest.mark.parametrize("opening", [b"[", b'{"a":', b'{"a":['])
def test_deeply_nested_body_is_refused_without_crashing(opening: bytes) -> None:
    with pytest.raises(Refusal, match=r"nested|not one JSON") as refused:
        pairs(opening * (LARGE_BYTES // len(opening)), LIMITS)
    assert refused.value.status == 400
    with pytest.raises(Refusal, match=r"must be strings") as refused:
        pairs(opening * 1_000_000, LIMITS)
    assert refused.value.status == 400


def test_huge_number_is_refused_without_being_converted() -> None:
    """Converting many digits would take a long time, or exceed Python's limit."""
    with pytest.raises(Refusal, match="all values in the body must be strings"):
        pairs(b'{"a": ' + b"9" * 1_000_000 + b"}", LIMITS)
    too_many = sys.int_info.default_max_str_digits + 1
    with pytest.raises(Refusal, match="'a' must be a string"):
        pairs(b'{"a": ' + b"9" * too_many + b"}", LIMITS)


def test_long_key_is_truncated_in_the_error_message() -> None:
    with pytest.raises(Refusal) as refused:
        pairs(json.dumps({"a" * 100_000: 1}).encode(), LIMITS)
    assert len(refused.value.message) < 200


def test_whitespace_escapes_and_unicode_are_accepted() -> None:
    body = b' \n{"b": "\\ud83d\\uddddx", "a": "", "\\u0000": "\xc3\xa9\\n"}\r\n'
    assert pairs(body, LIMITS) == (("b", "\U0001f5ddx"), ("a", ""), ("\0", "é\n"))


def test_json_object_parser_accepts_an_empty_field_name() -> None:
    assert json_object(b'{"": "x"}') == {"": "x"}


@pytest.mark.medium
@pytest.mark.parametrize("case", REFUSED)
def test_invalid_body_is_also_refused_by_the_large_body_parser(case: str) -> None:
    with pytest.raises(Refusal) as refused:
        pairs(REFUSED[case][0], LIMITS, large_bytes=0)
    assert refused.value.status == 400
    assert "\n" not in refused.value.message


#: Bodies of up to 8 MiB that take the standard ``json`` module seconds to parse, and
#: the status with which each is refused as pairs and as a transaction.
SLOW = {
    "numbers": (b'{"a": [' + b"0.1, " * 1_600_000 + b"1]}", 400, 400),
    "too many pairs": (b"{" + b'"a": "", ' * 900_000 + b'"b": ""}', 413, 400),
    "a number first": (b'{"b": 1, ' + b'"a": "", ' * 900_000 + b'"b": ""}', 400, 400),
    "the same key": (b"{" + b'"a": "", ' * 90_000 + b'"b": ""}', 400, 400),
    "operations": (b'{"then": [' + b'{"get": "a"}, ' * 590_000 + b"{}]}", 400, 413),
    "empty operations": (b'{"then": [' + b"{}, " * 2_000_000 + b"{}]}", 400, 400),
    "lists": (b'{"then": [' + b"[], " * 2_000_000 + b"[]]}", 400, 400),
    "escaped quotes": (b'{"a": "' + b'\\"' * 4_000_000 + b'"}', 413, 400),
    "escaped backslashes": (b'{"a": "' + b"\\\\" * 4_000_000 + b'"}', 413, 400),
    "escaped letters": (b'{"a": "' + b"\\u00f6" * 1_300_000 + b'"}', 413, 400),
    "letters of two bytes": (b'{"a": "' + "ö".encode() * 4_000_000 + b'"}', 413, 400),
    "a long name": (b'{"' + b"a" * 8_000_000 + b'": ""}', 400, 400),
    "digits": (b'{"a": ' + b"9" * 8_000_000 + b"}", 400, 400),
    "spaces": (b"{" + b" " * 8_000_000 + b"}", 400, 400),
}

#: The most work that one step may do. Counts do not depend on the machine, as times do.
MOST_CALLS = 1_000
MOST_SCANNED_BYTES = 4 * 2**20

#: The most memory that parsing may need. A few copies of the body fit, but millions of
#: objects do not, and building those in one step would take long.
MOST_BYTES = 40 * 2**20


def run_in_small_steps(steps: Generator[None, None, object]) -> None:
    """Run a parser to its end, and check how much work it does between two yields."""
    calls, scanned = [0], [0]

    def count_work(frame: object, event: str, function: Any) -> None:
        calls[-1] += event in ("call", "c_call")
        if event == "c_call" and function.__name__ in ("count", "replace"):
            scanned[-1] += len(function.__self__)

    tracemalloc.start()
    sys.setprofile(count_work)
    try:
        for _ in steps:
            calls.append(0)
            scanned.append(0)
    finally:
        sys.setprofile(None)
        _, peak = tracemalloc.get_traced_memory()
        tracemalloc.stop()
        assert max(calls) <= MOST_CALLS
        assert max(scanned) <= MOST_SCANNED_BYTES
        assert peak <= MOST_BYTES


@pytest.mark.medium
@pytest.mark.parametrize("case", SLOW)
def test_pathological_body_is_refused_without_blocking_other_requests(
    case: str,
) -> None:
    body, *statuses = SLOW[case]
    parsers = pairs_in_steps, transaction_in_steps
    for parse, status in zip(parsers, statuses, strict=True):
        with pytest.raises(Refusal) as refused:
            run_in_small_steps(parse(body, LIMITS))
        assert refused.value.status == status, parse


@pytest.mark.medium
@settings(deadline=None)
@given(
    st.dictionaries(st.text(max_size=5), st.text(max_size=5), min_size=1), st.booleans()
)
def test_small_and_large_body_parsers_agree(
    expected: dict[str, str], escape: bool
) -> None:
    body = json.dumps(expected, ensure_ascii=escape).encode()
    for large_bytes in (0, LARGE_BYTES):
        if "" in expected:
            with pytest.raises(Refusal, match="the key is empty"):
                pairs(body, LIMITS, large_bytes)
        else:
            assert pairs(body, LIMITS, large_bytes) == tuple(expected.items())


@pytest.mark.parametrize("large_bytes", [0, LARGE_BYTES])
def test_byte_order_mark_is_ignored(large_bytes: int) -> None:
    """Notepad and PowerShell write one at the start of a file."""
    mark = b"\xef\xbb\xbf"
    assert pairs(mark + b'{"a": "1"}', LIMITS, large_bytes) == (("a", "1"),)
    if large_bytes:
        assert successor(mark + b'{"id": "b"}') == "b"
        assert successor(mark) is None
        nothing(mark)
        assert newcomer(mark + b'{"id": "a", "addr": "x:1"}').id == "a"


def test_error_message_points_out_that_the_shell_removed_the_quotes() -> None:
    """The error shows what arrived from cmd.exe, and names the usual cause."""
    with pytest.raises(Refusal, match=r"with \"'{foo:\"; the shell removed"):
        pairs(b"'{foo:", LIMITS)


def test_raw_value_must_be_utf8() -> None:
    """The body of a ``PUT`` may be any text."""
    with pytest.raises(Refusal, match="the value is not valid UTF-8") as refused:
        raw_value(b"\xff", "a", LIMITS)
    assert refused.value.status == 400


def test_raw_value_may_be_as_large_as_the_limit() -> None:
    largest = "v" * LIMITS.max_value_bytes
    assert raw_value(largest.encode(), "a", LIMITS) == largest
    with pytest.raises(Refusal, match="the value of 'a' is larger"):
        raw_value(f"{largest}v".encode(), "a", LIMITS)


def test_body_with_too_many_pairs_is_refused() -> None:
    """Parsing it would block the reactor."""
    body = json.dumps({str(number): "" for number in range(4)}).encode()
    assert len(pairs(body, Limits(max_pairs=4))) == 4
    with pytest.raises(Refusal, match="at most 3 keys, not 4") as refused:
        pairs(body, Limits(max_pairs=3))
    assert refused.value.status == 413


@pytest.mark.parametrize(
    ("voter", "suffrage"),
    [
        (b"", Suffrage.VOTER),
        (b', "voter": true', Suffrage.VOTER),
        (b', "voter": false', Suffrage.NONVOTER),
    ],
)
def test_node_joins_as_a_voter_by_default(voter: bytes, suffrage: Suffrage) -> None:
    body = b'{"id": "a", "addr": "x:1"%b}' % voter
    assert newcomer(body) == Server("a", "x:1", "", suffrage)


@pytest.mark.parametrize("voter", [b"0", b"null", b'"false"', b"[]", b'""', b"{}"])
def test_voter_field_must_be_a_boolean(voter: bytes) -> None:
    with pytest.raises(Refusal, match="'voter' must be true or false") as refused:
        newcomer(b'{"id": "a", "addr": "x:1", "voter": %b}' % voter)
    assert refused.value.status == 400


def test_duplicate_voter_field_is_refused() -> None:
    with pytest.raises(Refusal, match="duplicate name 'voter'"):
        newcomer(b'{"voter": true, "id": "a", "addr": "x:1", "voter": false}')


@pytest.mark.parametrize(
    ("body", "expected"),
    [(b"", None), (b" \r\n", None), (b"{}", None), (b'{"id": "node1"}', "node1")],
)
def test_transfer_request_may_name_the_next_leader(
    body: bytes, expected: str | None
) -> None:
    assert successor(body) == expected


@pytest.mark.parametrize(
    "body",
    [
        *(b"null", b"[]", b'"node1"', b"x", b'{"id": null}', b'{"id": 1}', b"\xff"),
        *(b'{"id": ""}', b'{"id": "a b"}', b'{"id": "a", "term": "1"}', b'{"Id": "a"}'),
        *(b'{"id": "a"} x', b'{"id": "a", "id": "b"}'),
    ],
)
def test_invalid_transfer_body_is_refused(body: bytes) -> None:
    with pytest.raises(Refusal) as refused:
        successor(body)
    assert refused.value.status == 400


@pytest.mark.parametrize("size", [1, LARGE_BYTES], ids=["small", "large"])
def test_change_of_the_users_requires_a_version_and_a_text(size: int) -> None:
    fields = {"version": "1" * size, "text": "#" * size}
    assert users_change(json.dumps(fields).encode()) == (*fields.values(),)
    with pytest.raises(Refusal, match="a change of the users"):
        users_change(json.dumps(fields | {"other": ""}).encode())
    for missing, given_name in ("version", "text"), ("text", "version"):
        with pytest.raises(Refusal, match=f"missing required field '{missing}'"):
            users_change(json.dumps({given_name: fields[given_name]}).encode())


def test_route_that_takes_no_body_accepts_only_an_empty_body_or_empty_object() -> None:
    nothing(b"")
    nothing(b"{}")
    for body in (b'{"a": "b"}', b"[]", b"x"):
        with pytest.raises(Refusal) as refused:
            nothing(body)
        assert refused.value.status == 400


#: Fragments from which valid and invalid bodies are built.
_PIECES = [
    '"',
    '"a"',
    '"b"',
    ": ",
    ":",
    ", ",
    ",",
    "{",
    "}",
    "\\",
    "\\u0041",
    " ",
    "\n",
    "é",
    "1",
]


@pytest.mark.medium
@settings(deadline=None)
@given(
    st.lists(st.sampled_from(_PIECES), max_size=14).map("".join)
    | st.dictionaries(
        st.text('ab"\\é\x00 {}:,', max_size=5), st.text('ab"\\é:,', max_size=5)
    ).map(json.dumps)
)
@example('{"a": "b"}')
@example('{"a":"b","b":"","c":"x"}')
@example('{"a": "b", "a": "c"}')
@example('{"": "b"}')
@example('{"a": "b",}')
@example('{"a": "b", "c"}')
@example('{"abcd": "x"}')
@example('{"a": "abcdef"}')
def test_fast_json_parser_gives_the_same_pairs_or_error_as_the_full_parser(
    text: str,
) -> None:
    limits = Limits(max_key_bytes=3, max_value_bytes=5, max_pairs=3)

    def outcome() -> object:
        try:
            return pairs(text.encode(), limits)
        except Refusal as refusal:
            return refusal.status, refusal.message

    quick = outcome()
    with pytest.MonkeyPatch.context() as patch:
        for module in (bodies, documents):
            patch.setattr(module, "plain_document", lambda *_: None)
        assert quick == outcome()
