"""
Parses one JSON object from a body of any size.

*Parsing must never block for long*, because all other requests wait meanwhile. Python's
:mod:`json` gives the best error messages, so it is used for small bodies that appear to
be invalid. It is too slow for some large bodies, so large bodies are parsed only by
:mod:`msgspec`. Two checks limit the cost: msgspec stops at the first value of the wrong
type (see :class:`Shape`), and the number of strings in the body is checked beforehand.
The work is split into short steps, with other requests served in between.
"""

from __future__ import annotations

import json
from codecs import BOM_UTF8
from typing import TYPE_CHECKING, Any

import msgspec

from hraftd.common.encoding.nesting import MAX_NESTING, is_nested_too_deeply
from hraftd.common.tuning import DEFAULT_TUNING
from hraftd.node.web.parsing.target import quote_briefly, size_of
from hraftd.node.web.responses import Refusal
from hraftd.server.requests.error_codes import ErrorCode
from hraftd.server.requests.refusals import invalid

if TYPE_CHECKING:
    from collections.abc import Callable, Generator

#: Larger bodies are parsed only by msgspec, because the json module is too slow.
LARGE_BYTES = DEFAULT_TUNING.large_body_bytes

#: How many bytes are scanned for quotes in one step.
_COUNTED_AT_ONCE = 1 << 20

type Members = dict[str, Any]


class Shape(msgspec.Struct, frozen=True):
    """The expected structure of a large JSON body."""

    #: Decodes the body. The type must not allow empty objects or nested lists, so that
    #: limiting the number of strings also limits everything else.
    decoder: msgspec.json.Decoder[Members]
    #: Returns the number of strings, both names and values, in the decoded body.
    count_strings: Callable[[Members], int]
    #: The error message for a body of the wrong type.
    expected: str


def document(
    body: bytes, shape: Shape, most_strings: int, too_many: str, large_bytes: int
) -> Generator[None, None, Members]:
    """
    Parse a JSON object and return its fields; if it is large, yield between steps.

    An integer that is too large for an index becomes a float, because Python is slow to
    convert thousands of digits. ``NaN`` and ``Infinity`` become ``None``.

    :param shape: the structure that a large body must have.
    :param most_strings: the maximum number of strings in a large body, counting both
        field names and values.
    :param too_many: the error message for a body that exceeds ``most_strings``.
    :param large_bytes: the size above which a body is large.
    :raises Refusal: if the body is not a valid JSON object, or is too large.
    """
    if len(body) > large_bytes:
        return (yield from _large_document(body, shape, most_strings, too_many))
    return plain_document(body, shape) or small_document(body)


def plain_document(body: bytes, shape: Shape) -> Members | None:
    """
    Quickly parse a small JSON body that has the expected shape.

    :return: ``None`` if the body may be invalid. In that case, call
        :func:`small_document` to parse it or to get the error.
    """
    try:
        members = shape.decoder.decode(body)
    except ValueError:
        return None
    # Extra quotes may mean that a name appears twice.
    return members if body.count(b'"') == 2 * shape.count_strings(members) else None


def small_document(body: bytes) -> Members:
    """Parse a small JSON object in one step, allowing values of any type."""
    # Notepad and PowerShell write a byte order mark.
    body = body.removeprefix(BOM_UTF8)
    text = text_of(body)
    if not text.strip(" \t\r\n"):
        raise invalid("the body is empty; expected a JSON object")
    if is_nested_too_deeply(text):
        raise invalid(f"the body is nested too deeply: more than {MAX_NESTING} levels")
    try:
        members = _DECODER.decode(text)
    except json.JSONDecodeError as error:
        reason = (
            f"{error.msg.removesuffix(' at')} at line {error.lineno}, "
            f"column {error.colno}"
        )
        raise _invalid_json(body, reason) from None
    if not isinstance(members, dict):
        raise invalid("the body must be a JSON object")
    return members


def _large_document(
    body: bytes, shape: Shape, most_strings: int, too_many: str
) -> Generator[None, None, Members]:
    yield
    body = body.removeprefix(BOM_UTF8)
    try:
        # Most invalid bodies go wrong near the start, which is quick to check.
        shape.decoder.decode(body[:LARGE_BYTES])
    except msgspec.ValidationError:
        raise invalid(shape.expected) from None
    except msgspec.DecodeError:
        # The slice is truncated or is not JSON. Either way, the rest must be parsed.
        pass
    strings = (yield from count_quotes(body)) // 2
    if strings > most_strings:
        raise Refusal(ErrorCode.TOO_LARGE, too_many)
    yield
    try:
        members = shape.decoder.decode(body)
    except msgspec.ValidationError:
        raise invalid(shape.expected) from None
    except msgspec.DecodeError as error:
        text_of(body)
        raise _invalid_json(body, str(error)) from None
    yield
    if shape.count_strings(members) != strings:
        raise invalid("a JSON object in the body has a duplicate name")
    return members


def count_quotes(body: bytes) -> Generator[None, None, int]:
    """Count the quotes that delimit strings, assuming that the JSON is valid."""
    quotes = start = 0
    while True:
        part = body[start : start + _COUNTED_AT_ONCE]
        if (len(part) - len(part.rstrip(b"\\"))) % 2:
            # The last backslash escapes what follows it.
            part = body[start : start + len(part) + 1]
        start += len(part)
        quotes += part.count(b'"')
        if b"\\" in part:
            if b'\\\\"' in part:
                # An escaped backslash does not escape the quote after it.
                part = part.replace(b"\\\\", b"")
            quotes -= part.count(b'\\"')
        if start >= len(body):
            return quotes
        yield


def text_of(body: bytes, what: str = "the body") -> str:
    """Decode a body as text; ``what`` describes the body in error messages."""
    try:
        return body.decode("utf-8")
    except UnicodeDecodeError as error:
        raise invalid(f"{what} is not valid UTF-8 (at byte {error.start})") from None


def _invalid_json(body: bytes, reason: str) -> Refusal:
    begins = quote_briefly(body[:40].decode("utf-8", "replace"))
    message = f"the body is not a single JSON object: {reason}; it begins with {begins}"
    if body.lstrip(b"'").startswith(b"{") and b'"' not in body:
        # Given '{"a": "b"}', PowerShell passes {a: b} and cmd.exe passes '{a:.
        message += (
            "; the shell removed the double quotes, as cmd.exe and PowerShell do: "
            "put the JSON into a file, and send it with -d @FILE"
        )
    return invalid(message)


def _number(digits: str) -> float:
    return int(digits) if len(digits) <= _INDEX_DIGITS else float(digits)


def _constant_as_none(_: str) -> None:
    pass


def _object(members: list[tuple[str, object]]) -> dict[str, object]:
    """Return the fields of a JSON object, rejecting duplicate names."""
    found = dict(members)
    if len(found) < len(members):
        names: set[str] = set()
        for name, _ in members:
            size_of(name, "a name in the body")
            if name in names:
                raise invalid(f"duplicate name {quote_briefly(name)} in the body")
            names.add(name)
    return found


#: The number of digits of the largest index, 2**63 - 1.
_INDEX_DIGITS = 19

_DECODER = json.JSONDecoder(
    object_pairs_hook=_object, parse_int=_number, parse_constant=_constant_as_none
)
