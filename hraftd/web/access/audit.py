"""
The audit log: one line for each request that changes something or is refused.

A line is written when a request ends, if the request uses a method that can change
something or gets a 401, 403 or 429 response. The line never contains a value, a
password or an idempotency key. It also omits the query string, in case someone has
typed a password there. This module is imported only if the audit log is enabled.
"""

from __future__ import annotations

import json
import re
from functools import lru_cache
from json.encoder import encode_basestring_ascii as _as_json
from typing import TYPE_CHECKING
from urllib.parse import unquote_to_bytes

from prometheus_client.metrics_core import CounterMetricFamily
from twisted.web import server

from hraftd.kv.commands import DeletePrefix, Set, Transaction
from hraftd.server.requests.error_codes import ErrorCode
from hraftd.web.connections.request import Request
from hraftd.web.responses import KeysAndRanges, UserAndRole

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Sequence

    from prometheus_client.metrics_core import Metric

    from hraftd.security.users import User
    from hraftd.web.any_request import AnyRequest

#: The maximum total length of the keys in one line, in characters of JSON. A key of
#: 1024 bytes always fits.
KEYS_LENGTH = 6_200

#: The maximum number of key ranges in one line.
MAX_RANGES = 4

#: How many characters are kept of the name of an etcd user or role that was changed.
_NAME_LENGTH = 200

_READS = (b"GET", b"HEAD", b"OPTIONS")

#: Matches the start of the response to a successful write.
_CHANGED = re.compile(rb'\{"index": (\d+)(, "ran": "else")?')


def _key_fields(keys: Iterable[str], count: int) -> str:
    """Return the ``keys`` field, with as many keys as fit in an audit log line."""
    kept = []
    remaining = KEYS_LENGTH
    for key in keys:
        text = _as_json(key)
        remaining -= len(text)
        if remaining < 0:
            break
        kept.append(text)
    more = f', "more_keys": {count - len(kept)}' if len(kept) < count else ""
    return f'"keys": [{", ".join(kept)}]{more}'


def _ranges(ranges: Sequence[tuple[str, str | None]]) -> str:
    """Return the audit fields for the first few key ranges, if there are any."""
    if not ranges:
        return ""
    more = len(ranges) - MAX_RANGES
    fields = f', "ranges": {json.dumps(ranges[:MAX_RANGES])}'
    return fields + (f', "more_ranges": {more}' if more > 0 else "")


def _target_fields(target: object) -> str:
    """Return the fields that describe the target of a request."""
    match target:
        case str():
            return f'"keys": null, "node": {_as_json(target)}'
        case tuple():
            return _key_fields([key for key, _ in target], len(target))
        case Transaction(conditions, then, otherwise):
            keys = dict.fromkeys(
                key
                for part in (*conditions, *then, *otherwise)
                for key in (dict(part.pairs) if isinstance(part, Set) else [part.key])
            )
            return _key_fields(keys, len(keys))
        case DeletePrefix(prefix):
            return f'"keys": null, "prefix": {_as_json(prefix)}'
        case KeysAndRanges(names, ranges):
            distinct = dict.fromkeys(names)
            return _key_fields(distinct, len(distinct)) + _ranges(ranges)
        case UserAndRole(user, role):
            account = {
                "user": user and user[:_NAME_LENGTH],
                "role": role and role[:_NAME_LENGTH],
            }
            return f'"keys": null, "account": {json.dumps(account)}'
        case _:
            return '"keys": null'


class _Request(Request):
    """A request that keeps the information needed for its audit log line."""

    #: The fields that describe the target. They are formatted immediately, because
    #: keeping the pairs of a large body would take a lot of memory.
    fields = _target_fields(None)

    def record_target(self, target: object) -> None:
        self.fields = _target_fields(target)

    def write(self, data: bytes) -> None:
        self.answer_begins = self.answer_begins or data[:64]
        server.Request.write(self, data)


class AuditLog:
    """
    Writes a site's audit log.

    The site must create its requests with :attr:`request_class`.
    """

    request_class = _Request

    def __init__(
        self, add: Callable[[str], object], missing: Callable[[], int]
    ) -> None:
        """
        Set up the audit log.

        :param add: called to write a line.
        :param missing: returns the number of lines that could not be written.
        """
        self._add = add
        self._missing = missing

    def record(self, request: AnyRequest, code: int | None) -> None:
        """Write the audit line for a finished request, if it needs one."""
        only_reads = request.only_reads or request.method in _READS
        if only_reads and code not in (401, 403, 429):
            return
        path = request.path
        target = (
            request.fields
            if isinstance(request, _Request)
            else _target_fields(request.target)
        )
        if not path.startswith(b"/"):
            # An absolute URL. Drop the authority, which may contain a password.
            path = b"/" + b"/".join(path.split(b"/")[3:])
        if path.startswith(b"/key/"):
            key = unquote_to_bytes(path[5:]).decode("utf-8", "backslashreplace")
            path = b"/key"
            target = _key_fields([key], 1)
        # Only unknown paths are long enough to be truncated.
        line = (b"%b %b" % (request.method, path))[:200]
        begin = _begin(
            _name(request.as_user),
            request.address,
            line.decode("ascii", "backslashreplace"),
        )
        self._add(begin + target + _end(request, code))

    def metrics(self) -> Iterator[Metric]:
        yield CounterMetricFamily(
            "hraftd_audit_lines_missing",
            "Lines that could not be written to the audit log.",
            value=self._missing(),
        )


# The parts of a line are formatted by hand and cached, because every write on a busy
# node needs them. They are ASCII, so a key cannot end the line or control a terminal.


def _name(user: User | None) -> str | None:
    return user.name if user is not None and user.is_known else None


@lru_cache(1000)
def _begin(user: str | None, address: str, request: str) -> str:
    """Return the start of an audit line; ``request`` is the method and path."""
    name = "null" if user is None else _as_json(user)
    about = f'"address": {_as_json(address)}, "request": {_as_json(request)}'
    return f'{{"user": {name}, {about}, '


def _end(request: AnyRequest, code: int | None) -> str:
    """Return the last fields: ``index``, ``outcome``, ``status`` and ``code``."""
    index: int | str = "null"
    ran_else = False
    if request.outcome is not None:
        index, ran_else = request.outcome
    elif changed := _CHANGED.match(request.answer_begins):
        index = int(changed[1])
        ran_else = bool(changed[2])
    error = request.error_code
    has_raised = error is ErrorCode.APPLICATION_ERROR
    outcome = "raised" if has_raised else _outcome(code, ran_else=ran_else)
    status = "null" if code is None else code
    name = "null" if code is None or error is None else f'"{error.value}"'
    return (
        f', "index": {index}, "outcome": "{outcome}", "status": {status}, '
        f'"code": {name}}}'
    )


def _outcome(code: int | None, *, ran_else: bool) -> str:
    if code in (None, 500, 504):
        return "unknown"
    if code == 412 or ran_else:
        return "condition failed"
    return "done" if code < 300 else "refused"
