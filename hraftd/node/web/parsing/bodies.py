"""
Parses request bodies: a JSON object or, for ``PUT``, the raw value of a key.

Almost all fields are strings. Only a transaction has numbers and nested objects; see
:mod:`hraftd.node.web.parsing.transactions`.

The functions that parse large bodies are generators, which are driven by
:mod:`hraftd.common.overload.write_queue`.
"""

from __future__ import annotations

from codecs import BOM_UTF8
from typing import TYPE_CHECKING

import msgspec

from hraftd.common.addresses import is_wildcard, parse_address
from hraftd.common.steps import run_to_completion
from hraftd.node.web.parsing.documents import (
    LARGE_BYTES,
    Shape,
    count_quotes,
    document,
    plain_document,
    small_document,
    text_of,
)
from hraftd.node.web.parsing.target import check_id, check_key, quote_briefly, size_of
from hraftd.node.web.responses import Refusal
from hraftd.raft.configuration import Server, Suffrage
from hraftd.server.requests.error_codes import ErrorCode
from hraftd.server.requests.refusals import invalid

if TYPE_CHECKING:
    from collections.abc import Collection, Generator, Iterable

    from hraftd.node.gateway.limits import Limits

#: A large body is parsed in parts. Each part ends at the end of a pair, and the search
#: for such a boundary is limited to this many attempts.
_BOUNDARY_ATTEMPTS = 100

_PAIRS = Shape(
    msgspec.json.Decoder(dict[str, str]),
    lambda members: 2 * len(members),
    "all values in the body must be strings",
)


def json_object(body: bytes) -> dict[str, str]:
    """Parse a small JSON object whose values are strings, preserving order."""
    strings, _ = _strings_and_flags(body, ())
    return strings


def _strings_and_flags(
    body: bytes, flags: Collection[str]
) -> tuple[dict[str, str], dict[str, bool]]:
    """Return a JSON body's string fields and its boolean fields, separately."""
    body = body.strip()
    if len(body) > LARGE_BYTES:
        raise Refusal(
            ErrorCode.TOO_LARGE,
            f"the body is too large; the limit for this route is {LARGE_BYTES} bytes",
        )
    strings: dict[str, str] = {}
    booleans: dict[str, bool] = {}
    for name, value in small_document(body).items():
        size_of(name, "a name in the body")
        if name in flags:
            if not isinstance(value, bool):
                raise invalid(
                    f"the value of {quote_briefly(name)} must be true or false"
                )
            booleans[name] = value
            continue
        if not isinstance(value, str):
            raise _not_a_string(name)
        size_of(value, "a value in the body")
        strings[name] = value
    return strings, booleans


def _not_a_string(name: str) -> Refusal:
    return invalid(f"the value of {quote_briefly(name)} must be a string")


def pairs(
    body: bytes, limits: Limits, large_bytes: int = LARGE_BYTES
) -> tuple[tuple[str, str], ...]:
    """
    Return the keys and values to set, in the order they appear in the body.

    :raises Refusal: if the body is malformed or exceeds a limit.
    """
    size = len(body)
    members = plain_document(body, _PAIRS) if size <= large_bytes else None
    if members and len(members) <= limits.max_pairs and "" not in members:
        found = tuple(members.items())
        # No key or value can be longer than the body.
        if size > limits.max_key_bytes or size > limits.max_value_bytes:
            _check_pairs(found, limits, is_long=False)
        return found
    # The slower parser reports what is wrong, if anything.
    return run_to_completion(_pairs_unsplit(body, limits, large_bytes))


def pairs_in_steps(
    body: bytes, limits: Limits, large_bytes: int = LARGE_BYTES
) -> Generator[None, None, tuple[tuple[str, str], ...]]:
    """
    Like :func:`pairs`, but yield every few milliseconds.

    A large body is split between key-value pairs, and each part is parsed as a separate
    body. This keeps other clients' writes from being held up while one client
    repeatedly sends very large bodies. If a part fails to parse, the body is probably
    invalid, so it is parsed again as a whole to produce the right error message.
    """
    text = body.removeprefix(BOM_UTF8)
    part_bytes = 2 * large_bytes
    if len(text) <= part_bytes:
        return pairs(body, limits, large_bytes)
    yield
    strings = 0
    found: list[tuple[str, str]] = []
    names: set[str] = set()
    begin = b""
    start = 0
    end = -1
    while end:
        end = yield from _end_of_pair(text, start, part_bytes)
        yield
        part = b"%b%b}" % (begin, text[start:end]) if end else begin + text[start:]
        strings += (yield from count_quotes(part)) // 2
        if len(part) > 2 * part_bytes:
            yield
        members = _members_of(part, limits) if strings <= 2 * limits.max_pairs else None
        if not members:
            # An empty part means there was a trailing comma.
            break
        found += members.items()
        names.update(members)
        # Continue after the comma.
        begin = b"{"
        start = end + 1
    else:
        if strings == 2 * len(found) == 2 * len(names):
            return tuple(found)
    yield
    return (yield from _pairs_unsplit(body, limits, large_bytes))


def _members_of(part: bytes, limits: Limits) -> dict[str, str] | None:
    """Parse one part of a split JSON body; return ``None`` if it looks invalid."""
    try:
        members: dict[str, str] = _PAIRS.decoder.decode(part)
        _check_pairs(members.items(), limits, is_long=True)
    except msgspec.DecodeError, Refusal:
        return None
    return members


def _end_of_pair(
    body: bytes, start: int, part_bytes: int
) -> Generator[None, None, int]:
    """
    Find the next place to split a JSON body, between two key-value pairs.

    :param start: the offset of the first key in the current part of the body.
    :return: the offset of the comma between the pairs; 0 if the rest of the body is too
        short to split, or if no suitable comma was found.
    """
    counted = start
    quotes = 0
    end = start + part_bytes
    for _ in range(_BOUNDARY_ATTEMPTS):
        end = body.find(b'",', end) + 1
        if not end:
            break
        quotes += yield from count_quotes(body[counted:end])
        if quotes % 4 == 0:
            return end
        counted = end
    return 0


def _pairs_unsplit(
    body: bytes, limits: Limits, large_bytes: int
) -> Generator[None, None, tuple[tuple[str, str], ...]]:
    most = limits.max_pairs
    too_many = f"a body may contain at most {most} keys"
    members = yield from document(body, _PAIRS, 2 * most, too_many, large_bytes)
    if not members:
        raise invalid("the body contains no keys")
    if len(members) > most:
        raise Refusal(ErrorCode.TOO_LARGE, f"{too_many}, not {len(members)}")
    found = tuple(members.items())
    _check_pairs(found, limits, is_long=len(body) > large_bytes)
    return found


def _check_pairs(
    found: Iterable[tuple[str, str]], limits: Limits, *, is_long: bool
) -> None:
    if is_long:
        # A character takes at most 4 bytes, so most pairs need no further check.
        short_key = limits.max_key_bytes // 4
        short_value = limits.max_value_bytes // 4
        found = [
            pair
            for pair in found
            if not 0 < len(pair[0]) <= short_key or len(pair[1]) > short_value
        ]
    for key, value in found:
        if not isinstance(value, str):
            raise _not_a_string(key)
        check_key(key, limits)
        check_value(key, value, limits)


def check_value(key: str, value: str, limits: Limits) -> None:
    """Raise a ``Refusal`` if a value is too large or is not valid Unicode."""
    most = limits.max_value_bytes
    # Every character takes at least one byte.
    if len(value) > most or size_of(value, "a value") > most:
        raise Refusal(
            ErrorCode.TOO_LARGE,
            f"the value of {quote_briefly(key)} is larger than {most} bytes",
        )


def raw_value(body: bytes, key: str, limits: Limits) -> str:
    """Decode and validate the body of a ``PUT``, which is the value for ``key``."""
    value = text_of(body, "the value")
    # Decoded text is valid Unicode, so only its size can be wrong.
    if len(body) > limits.max_value_bytes:
        check_value(key, value, limits)
    return value


def newcomer(body: bytes) -> Server:
    """Return the server that the body of ``POST /join`` describes."""
    members, flags = _strings_and_flags(body, ("voter",))
    _check_names("a join request", members, ("id", "addr", "http", "voter"))
    for name in ("id", "addr"):
        if not members.get(name):
            raise invalid(f"missing required field {name!r}")
    check_id(members["id"])
    return Server(
        members["id"],
        _reachable("addr", members["addr"]),
        _reachable("http", members["http"]) if members.get("http") else "",
        Suffrage.VOTER if flags.get("voter", True) else Suffrage.NONVOTER,
    )


def successor(body: bytes) -> str | None:
    """Return the id of the node to transfer leadership to; ``None`` for any voter."""
    members = json_object(body) if _has_content(body) else {}
    _check_names("a transfer request", members, ("id",))
    if "id" not in members:
        return None
    check_id(members["id"])
    return members["id"]


def users_change(body: bytes) -> tuple[str, str]:
    """Return the version that ``PUT /users`` replaces, and the new text."""
    names = "version", "text"
    if len(body) > LARGE_BYTES:
        # A few hundred users are enough for that.
        too_many = "a change of the users has only the fields version and text"
        steps = document(body, _PAIRS, 2 * len(names), too_many, LARGE_BYTES)
        members = run_to_completion(steps)
    else:
        members = json_object(body)
    _check_names("a change of the users", members, names)
    for name in names:
        if name not in members:
            raise invalid(f"missing required field {name!r}")
    return members["version"], members["text"]


def nothing(body: bytes) -> None:
    """Check that the request body is either empty or an empty JSON object."""
    if _has_content(body):
        _check_names("this request", json_object(body), ())


def _has_content(body: bytes) -> bool:
    return bool(body.removeprefix(BOM_UTF8).strip(b" \t\r\n"))


def _check_names(what: str, members: Collection[str], known: Collection[str]) -> None:
    for name in members:
        if name not in known:
            takes = ", ".join(known) or "no fields"
            raise invalid(
                f"unknown field {quote_briefly(name)}; {what} accepts {takes}"
            )


def _reachable(name: str, address: str) -> str:
    """Validate and return an address that other nodes can connect to."""
    try:
        dialled = str(parse_address(address))
        if is_wildcard(dialled):
            raise ValueError(
                f"other nodes cannot connect to the wildcard address {dialled!r}"
            )
    except ValueError as error:
        raise invalid(f"{name}: {error}") from None
    return dialled
