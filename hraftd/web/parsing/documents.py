"""
Reads one JSON object from a body, however long that is.

*No body may take long*, since all other requests wait meanwhile. Python's own module
for JSON reads small bodies that look wrong, as it can say best why. It needs seconds
for some large ones, so only :mod:`msgspec` reads those. That stops at the first value
that does not have the declared type, and the number of strings in a body is checked
before (:class:`Shape`). No step takes more than 30 ms for 8 MB, and other requests are
served in between.
"""

from __future__ import annotations

import json
from codecs import BOM_UTF8, BOM_UTF16_BE, BOM_UTF16_LE
from typing import TYPE_CHECKING, Any, TypeAlias

import msgspec

from hraftd.encoding.nesting import MAX_NESTING, is_nested_too_deeply
from hraftd.web.parsing.target import quote_briefly, size_of
from hraftd.web.responses import Refusal

if TYPE_CHECKING:
    from collections.abc import Callable, Generator

#: Larger bodies are read by msgspec. Python's module needs up to 10 ms for this many
#: bytes.
LARGE_BYTES = 1 << 15

#: How many bytes are searched for quotes at a time: 10 ms, if all of them are escaped.
_COUNTED_AT_ONCE = 1 << 20

Members: TypeAlias = dict[str, Any]


class Shape(msgspec.Struct, frozen=True):
    """What a large body may contain."""

    #: Decodes it. The type must not allow empty objects or lists within lists: the
    #: number of strings limits everything else.
    decoder: msgspec.json.Decoder[Members]
    #: Returns how many strings, names and values, the decoded body contains.
    count_strings: Callable[[Members], int]
    #: The sentence for a body of another type.
    expected: str


def document(
    body: bytes, shape: Shape, most_strings: int, too_many: str
) -> Generator[None, None, Members]:
    """
    Return the members of a JSON object, of any type; yield between steps if it is long.

    An integer that is too large for an index becomes a float, since Python needs long
    to convert thousands of digits. ``NaN`` and ``Infinity`` become ``None``.

    :param shape: the type that is required of a large body.
    :param most_strings: how many strings, names and values, a large body may have.
    :param too_many: the sentence if it has more.
    """
    if len(body) > LARGE_BYTES:
        return (yield from _large_document(body, shape, most_strings, too_many))
    return plain_document(body, shape) or small_document(body)


def plain_document(body: bytes, shape: Shape) -> Members | None:
    """
    Return the members of a small body of the expected shape, several times as fast.

    :return: ``None`` if it may be wrong; :func:`small_document` can tell.
    """
    try:
        members = shape.decoder.decode(body)
    except ValueError:
        return None
    # With more quotes than that, a name may come twice.
    return members if body.count(b'"') == 2 * shape.count_strings(members) else None


def small_document(body: bytes) -> Members:
    """Return what :func:`document` does for a small body, whatever types are in it."""
    # Notepad and PowerShell write a byte order mark.
    body = body.removeprefix(BOM_UTF8)
    text = text_of(body)
    if not text.strip(" \t\r\n"):
        raise Refusal(400, "the body is empty; it should be a JSON object")
    if is_nested_too_deeply(text):
        raise Refusal(
            400, f"the body is nested too deeply: more than {MAX_NESTING} levels"
        )
    try:
        members = _DECODER.decode(text)
    except json.JSONDecodeError as error:
        reason = (
            f"{error.msg.removesuffix(' at')} at line {error.lineno}, "
            f"column {error.colno}"
        )
        raise _no_json(body, reason) from None
    if not isinstance(members, dict):
        raise Refusal(400, "the body is JSON, but not an object")
    return members


def _large_document(
    body: bytes, shape: Shape, most_strings: int, too_many: str
) -> Generator[None, None, Members]:
    yield
    body = body.removeprefix(BOM_UTF8)
    try:
        # Most wrong bodies are wrong at the beginning, which is soon read.
        shape.decoder.decode(body[:LARGE_BYTES])
    except msgspec.ValidationError:
        raise Refusal(400, shape.expected) from None
    except msgspec.DecodeError:
        # It breaks off there, or is no JSON; in either case the rest is to be read.
        pass
    strings = (yield from count_quotes(body)) // 2
    if strings > most_strings:
        raise Refusal(413, too_many)
    yield
    try:
        members = shape.decoder.decode(body)
    except msgspec.ValidationError:
        raise Refusal(400, shape.expected) from None
    except msgspec.DecodeError as error:
        text_of(body)
        raise _no_json(body, str(error)) from None
    yield
    if shape.count_strings(members) != strings:
        raise Refusal(400, "the body names a member of an object twice")
    return members


def count_quotes(body: bytes) -> Generator[None, None, int]:
    """Return how many quotes begin or end a string; any number if this is no JSON."""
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
                # An escaped backslash does not escape the quote behind it.
                part = part.replace(b"\\\\", b"")
            quotes -= part.count(b'\\"')
        if start >= len(body):
            return quotes
        yield


def text_of(body: bytes, what: str = "the body") -> str:
    """Return a body as text; ``what`` names it in the error."""
    try:
        return body.decode("utf-8")
    except UnicodeDecodeError as error:
        reason = f"{what} is not UTF-8, from byte {error.start} on"
        if body.startswith((BOM_UTF16_LE, BOM_UTF16_BE)):
            reason = f"{what} is UTF-16; save it as UTF-8"
        raise Refusal(400, reason) from None


def _no_json(body: bytes, reason: str) -> Refusal:
    begins = quote_briefly(body[:40].decode("utf-8", "replace"))
    sentence = (
        f"the body is not one JSON object and nothing else: {reason}; it begins with "
        f"{begins}"
    )
    if body.lstrip(b"'").startswith(b"{") and b'"' not in body:
        # Of '{"a": "b"}', PowerShell passes on {a: b}, and cmd.exe '{a:.
        sentence += (
            "; the shell has left out the double quotes, as cmd.exe and PowerShell do: "
            "put the JSON into a file, and send it with -d @FILE"
        )
    return Refusal(400, sentence)


def _number(digits: str) -> float:
    return int(digits) if len(digits) <= _INDEX_DIGITS else float(digits)


def _no_number(_: str) -> None:
    pass


def _object(members: list[tuple[str, object]]) -> dict[str, object]:
    """Return the members of an object."""
    found = dict(members)
    if len(found) < len(members):
        names: set[str] = set()
        for name, _ in members:
            size_of(name, "a name in the body")
            if name in names:
                raise Refusal(400, f"the body names {quote_briefly(name)} twice")
            names.add(name)
    return found


#: The number of digits of the largest index, 2**63 - 1.
_INDEX_DIGITS = 19

_DECODER = json.JSONDecoder(
    object_pairs_hook=_object, parse_int=_number, parse_constant=_no_number
)
