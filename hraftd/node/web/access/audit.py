"""
The audit log, which records each request that changes something or is refused.

A line is written when a request ends, if the request uses a method that can change
something or gets a 401, 403 or 429 response. Redirects and renewals are left out, and
a write of many keys takes several lines. A line never contains a value, a password or
an idempotency key. It also omits the query string, in case someone has typed a password
there. This module is imported only if the audit log is enabled.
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

from hraftd.node.kv.commands import DeletePrefix, Set, Transaction
from hraftd.node.kv.scopes import Scope
from hraftd.node.web.access.changed_keys import written_keys
from hraftd.node.web.connections.request import Request
from hraftd.node.web.responses import KeysAndRanges, UserAndRole
from hraftd.server.requests.error_codes import ErrorCode

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator

    from prometheus_client.metrics_core import Metric

    from hraftd.node.web.any_request import AnyRequest
    from hraftd.security.users import User

#: The maximum total length of the keys in one line, and of its ranges, in characters
#: of JSON. A key of 1024 bytes always fits; a longer item gets a line to itself.
KEYS_LENGTH = 6_200

#: How many characters are kept of the name of an etcd user or role that was changed.
_NAME_LENGTH = 200

_READS = (b"GET", b"HEAD", b"OPTIONS")

#: The statuses with which a follower sends a client to the leader.
_REDIRECTS = 307, 421

#: Matches the start of the response to a successful write.
_CHANGED = re.compile(rb'\{"index": (\d+)(, "ran": "else")?')
_DELETED = re.compile(rb'\{"index": \d+, "deleted": (\d+)')


def _in_lines(texts: Iterable[str]) -> Iterator[str]:
    """Join JSON values into as few lists as fit into one line each."""
    kept: list[str] = []
    length = 0
    for text in texts:
        if kept and length + len(text) > KEYS_LENGTH:
            yield f"[{', '.join(kept)}]"
            kept.clear()
            length = 0
        kept.append(text)
        length += len(text) + len(", ")
    yield f"[{', '.join(kept)}]"


def _all_names(names: KeysAndRanges) -> list[str]:
    """Return the fields of as many lines as it takes to name all keys and ranges."""
    keys = _in_lines(map(_as_json, dict.fromkeys(names.keys)))
    lines = [f'"keys": {some}' for some in keys]
    if names.ranges:
        first, *rest = _in_lines(map(json.dumps, names.ranges))
        lines[-1] += f', "ranges": {first}'
        lines += [f'"keys": [], "ranges": {some}' for some in rest]
    return lines


def _first_names(names: KeysAndRanges) -> str:
    """Return the fields of a single line, so that refusals cannot flood the log."""
    fields = []
    for field, items in (
        ("keys", [*dict.fromkeys(names.keys)]),
        ("ranges", names.ranges),
    ):
        some = next(_in_lines(map(json.dumps, items)))
        if len(some) > KEYS_LENGTH:
            some = "[]"
        if items or field == "keys":
            fields.append(f'"{field}": {some}')
        if more := len(items) - len(json.loads(some)):
            fields.append(f'"more_{field}": {more}')
    return ", ".join(fields)


def _without_values(target: object) -> object:
    """Reduce pairs or a transaction to the keys that they may change, or else read."""
    match target:
        case tuple():
            return KeysAndRanges([key for key, _ in target], [])
        case Transaction(conditions, then, otherwise):
            parts = (*conditions, *then, *otherwise)
            keys = written_keys((*then, *otherwise)) or [
                part.key for part in parts if not isinstance(part, Set)
            ]
            return KeysAndRanges(keys, [])
    return target


def _target_fields(target: object, request: AnyRequest) -> str:
    """Return the fields that describe a target other than keys and ranges."""
    match target:
        case str():
            return f'"keys": null, "node": {_as_json(target)}'
        case DeletePrefix(prefix):
            deleted = _DELETED.match(request.answer_begins)
            count = f', "deleted": {int(deleted[1])}' if deleted else ""
            return f'"keys": null, "prefix": {_as_json(prefix)}{count}'
        case Scope(text, is_prefix):
            if not is_prefix:
                return f'"keys": [{_as_json(text)}]'
            return f'"keys": null, "prefix": {_as_json(text)}'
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

    #: The target without its values, which can take a lot of memory.
    named: object = None

    def record_target(self, target: object) -> None:
        self.named = _without_values(target)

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
        """Write the audit lines for a finished request, if it needs any."""
        only_reads = request.only_reads or request.method in _READS
        if code in _REDIRECTS or (only_reads and code not in (401, 403, 429)):
            return
        if request.error_code is ErrorCode.ATTEMPT_TOO_OLD:
            # Like a redirect: after a restore, each new client is first told this.
            return
        is_refused = _outcome(code, ran_else=False) == "refused"
        path = request.path
        target = (
            request.named
            if isinstance(request, _Request)
            else _without_values(request.target)
        )
        if not path.startswith(b"/"):
            # An absolute URL. Drop the authority, which may contain a password.
            path = b"/" + b"/".join(path.split(b"/")[3:])
        if path.startswith(b"/key/"):
            key = unquote_to_bytes(path[5:]).decode("utf-8", "backslashreplace")
            path = b"/key"
            if target is None or is_refused:
                target = KeysAndRanges([key], [])
        # Only unknown paths are long enough to be truncated.
        line = (b"%b %b" % (request.method, path))[:200]
        begin = _begin(
            _name(request.as_user),
            request.address,
            line.decode("ascii", "backslashreplace"),
        )
        end = _end(request, code)
        if isinstance(target, list):
            # A change of the users gets a line for each user or role.
            for account in (None if is_refused else target) or [None]:
                self._add(begin + _target_fields(account, request) + end)
        elif not isinstance(target, KeysAndRanges):
            self._add(begin + _target_fields(target, request) + end)
        elif is_refused:
            self._add(begin + _first_names(target) + end)
        else:
            for fields in _all_names(target):
                self._add(begin + fields + end)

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
