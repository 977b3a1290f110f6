"""
Parses the request headers that hraftd uses, and rejects those it cannot honour.

The version of a key is the index of its last change. Its entity tag is that number in
quotes (:func:`hraftd.node.web.responses.tag`). On a write, ``If-Match`` and
``If-None-Match`` (RFC 9110, 13.1) become the conditions of a transaction, which every
node checks when it applies the entry. ``Idempotency-Key`` identifies a write, so that a
retry is not applied twice, and ``Hraftd-Since`` says how old that retry can be.

A route that cannot honour one of these headers rejects the request rather than ignoring
a guarantee that the client relies on. Every route also rejects a request whose headers
show that the body is a partial upload, a multipart form or compressed, because such a
body is not the data that the client means to store.
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING

import msgspec

from hraftd.node.kv.commands import MAX_IDEMPOTENCY_KEY_LENGTH, is_idempotency_key
from hraftd.node.kv.conditions import Absent, ChangedAt, Exists, NotChangedAt, holds
from hraftd.node.kv.records import Mark, record_of
from hraftd.node.web.responses import Refusal
from hraftd.server.requests.error_codes import ErrorCode
from hraftd.server.requests.refusals import invalid

if TYPE_CHECKING:
    from hraftd.node.kv.conditions import Condition
    from hraftd.node.kv.records import Versioned
    from hraftd.node.web.connections.request import Request

_IF_MATCH = b"If-Match"
_IF_NONE_MATCH = b"If-None-Match"
_IDEMPOTENCY_KEY = b"Idempotency-Key"
_SINCE = b"Hraftd-Since"
EPHEMERAL = b"Hraftd-Ephemeral"

_MARKS = {mark.label.encode(): mark for mark in Mark}

#: The most digits of an index that always fit into 63 bits.
_INDEX_DIGITS = 18

#: One entity tag, weak or not, and a separator (RFC 9110, 8.8.3 and 5.6.1).
_TAG = re.compile(rb'(W/)?"([\x21\x23-\x7e\x80-\xff]*)"')
_COMMA = re.compile(rb"[ \t]*(?:,[ \t]*)+")
#: A version as hraftd formats it. No other tag can match a key.
_VERSION = re.compile(rb"[1-9][0-9]{0,18}")

#: A structured header string (RFC 9651, 3.3.3), and an escape sequence within it.
_STRING = re.compile(r'"((?:[^"\\]|\\["\\])*)"')
_ESCAPED = re.compile(r"\\(.)")

#: The value of Host: a name or an IP address, and perhaps a port (RFC 3986, 3.2.2).
_HOST = re.compile(
    rb"(?:\[[0-9A-Fa-f:.]+\]|[^\x00-\x20\x7f\"#/:<>?@\[\\\]^`{|}]*)(?::[0-9]*)?"
)

#: The content type of a multipart form, with its boundary (RFC 7578).
_FORM = re.compile(
    rb'multipart/form-data\b.*;[ \t]*boundary="?([^";, ]{1,70})', re.IGNORECASE
)
#: How many bytes at the start of a body are needed to recognise the boundary.
FORM_BYTES = 72

#: Only these are rejected: some programs send "Content-Encoding: utf-8" with an
#: uncompressed body.
_COMPRESSIONS = frozenset({b"gzip", b"x-gzip", b"deflate", b"compress", b"br", b"zstd"})


class Preconditions(msgspec.Struct, frozen=True):
    """A request's preconditions for one key."""

    if_match: tuple[Condition, ...]
    if_none_match: tuple[Condition, ...]

    @property
    def all(self) -> tuple[Condition, ...]:
        """The conditions from both ``If-Match`` and ``If-None-Match``."""
        return self.if_match + self.if_none_match


NO_PRECONDITIONS = Preconditions((), ())


def preconditions(request: Request, key: str) -> Preconditions:
    """Parse a request's preconditions for a key."""
    headers = request.requestHeaders
    if not (headers.hasHeader(_IF_MATCH) or headers.hasHeader(_IF_NONE_MATCH)):
        return NO_PRECONDITIONS
    if_match: tuple[Condition, ...] = ()
    if_none_match: tuple[Condition, ...] = ()
    value = _header(request, _IF_MATCH)
    if value == b"*":
        if_match = (Exists(key),)
    elif value is not None:
        # If-Match uses strong comparison, in which a weak tag never matches.
        tags = _tags(_IF_MATCH, value)
        if all(is_weak for is_weak, _ in tags):
            raise invalid(
                'If-Match never matches a weak entity tag; send "42" instead of '
                'W/"42" (a proxy may have added the W/)'
            )
        indexes = (index for is_weak, index in tags if not is_weak)
        if_match = (ChangedAt(key, tuple(filter(None, indexes))),)
    value = _header(request, _IF_NONE_MATCH)
    if value == b"*":
        if_none_match = (Absent(key),)
    elif value is not None:
        indexes = (index for _, index in _tags(_IF_NONE_MATCH, value))
        if_none_match = (NotChangedAt(key, tuple(filter(None, indexes))),)
    return Preconditions(if_match, if_none_match)


def are_satisfied(conditions: tuple[Condition, ...], found: Versioned | None) -> bool:
    """Return whether preconditions hold for ``found``, the result of reading a key."""
    # They compare only the index, so the value does not matter.
    record = None if found is None else record_of(found.index, "")
    return all(holds(condition, record) for condition in conditions)


def no_preconditions(request: Request) -> None:
    """Reject precondition headers on a request that does not target a single key."""
    for name in (_IF_MATCH, _IF_NONE_MATCH):
        if request.requestHeaders.hasHeader(name):
            raise invalid(
                f"{name.decode()} is only supported for a single key; use it with PUT "
                'or DELETE, or put the conditions in the "if" list of POST /txn'
            )


def parse_idempotency_key(request: Request) -> str | None:
    """
    Return the idempotency key of a write; ``None`` if it has none.

    The header is a quoted string (draft-ietf-httpapi-idempotency-key-header, 2.1). The
    same string without quotes is treated as the same idempotency key.
    """
    values = request.requestHeaders.getRawHeaders(_IDEMPOTENCY_KEY)
    if values is None:
        return None
    idempotency_key = values[0].decode("utf-8", "replace")
    quoted = _STRING.fullmatch(idempotency_key) if idempotency_key[:1] == '"' else None
    if quoted is not None:
        idempotency_key = _ESCAPED.sub(r"\1", quoted[1])
    if len(values) > 1 or not is_idempotency_key(idempotency_key):
        raise invalid(
            "Idempotency-Key must appear only once and contain 1 to "
            f"{MAX_IDEMPOTENCY_KEY_LENGTH} visible ASCII characters"
        )
    return idempotency_key


def parse_since(request: Request, idempotency_key: str | None) -> int | None:
    """Return the index that the client saw before its first attempt, or ``None``."""
    values = request.requestHeaders.getRawHeaders(_SINCE)
    if values is None:
        return None
    if idempotency_key is None:
        raise invalid("Hraftd-Since requires an Idempotency-Key")
    if len(values) > 1 or not values[0].isdigit() or len(values[0]) > _INDEX_DIGITS:
        raise invalid("Hraftd-Since must appear only once and be an index, such as 42")
    return int(values[0])


def parse_mark(request: Request) -> Mark | None:
    """
    Return the mark for the keys that a write sets; ``None`` if they are data.

    It is a header so that the nodes of 2.0.0 ignore it, and still serve the write.
    """
    value = _header(request, EPHEMERAL)
    if value is not None and value not in _MARKS:
        raise invalid("Hraftd-Ephemeral must be either lock or presence")
    return None if value is None else _MARKS[value]


def check_host(request: Request) -> None:
    """Check that a request has one Host header (RFC 9112, 3.2)."""
    hosts = request.requestHeaders.getRawHeaders(b"Host", [])
    if not hosts and request.clientproto == b"HTTP/1.0":
        return
    if len(hosts) != 1:
        count = "none" if not hosts else str(len(hosts))
        raise invalid(f"expected exactly one Host header, got {count}")
    if not _HOST.fullmatch(hosts[0].strip(b" \t")):
        raise invalid("the Host header is not a valid host or host:port")


def check_body_headers(request: Request) -> None:
    """Check that the body of a request is neither partial nor compressed."""
    if request.requestHeaders.hasHeader(b"Content-Range"):
        raise invalid(
            "partial uploads (Content-Range) are not supported; send the whole file "
            "(with curl, omit -C)"
        )
    coding = (_header(request, b"Content-Encoding") or b"").lower()
    if not _COMPRESSIONS.isdisjoint(_COMMA.split(coding)):
        raise Refusal(
            ErrorCode.UNSUPPORTED_MEDIA_TYPE,
            "the body is compressed (Content-Encoding); send it uncompressed",
        )


def check_no_form(request: Request, beginning: bytes) -> None:
    """
    Check that a body is not a multipart form, as sent by ``curl -F``.

    :param beginning: the first bytes of the body. Checking ``Content-Type`` is not
        enough, because some programs declare a form but send JSON.
    """
    boundary = _FORM.match(_header(request, b"Content-Type") or b"")
    if boundary is not None and beginning.startswith(b"--" + boundary[1]):
        raise Refusal(
            ErrorCode.UNSUPPORTED_MEDIA_TYPE,
            "multipart forms are not supported; send the file itself, with curl -T "
            "FILE or --data-binary @FILE instead of -F",
        )


def _header(request: Request, name: bytes) -> bytes | None:
    values = request.requestHeaders.getRawHeaders(name)
    # A repeated header is equivalent to one list (RFC 9110, 5.3).
    return None if values is None else b", ".join(values).strip(b" \t")


def _tags(name: bytes, value: bytes) -> list[tuple[bool, int | None]]:
    """
    Parse entity tags into ``(is_weak, version)`` pairs.

    The version is ``None`` if the tag is not a version number.
    """
    tags: list[tuple[bool, int | None]] = []
    position = 0
    while position < len(value):
        tag = _TAG.match(value, position)
        if tag is None:
            break
        weak, opaque = tag.groups()
        if opaque == b"*":
            # cmd.exe users send this. As a tag it would match nothing, so a write meant
            # only to create a key would replace it.
            raise invalid(
                f"to match any index, send * without quotes in {name.decode()}"
            )
        is_version = _VERSION.fullmatch(opaque) is not None
        index = int(opaque) if is_version else None
        tags.append((weak is not None, index))
        comma = _COMMA.match(value, tag.end())
        position = tag.end() if comma is None else comma.end()
        if comma is None:
            break
    if not tags or position < len(value):
        raise invalid(
            f'{name.decode()} must be * or a list of entity tags such as "42", "43"'
        )
    return tags
