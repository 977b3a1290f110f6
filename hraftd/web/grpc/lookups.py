"""
The shortcut for the most common call: a ``Range`` that reads one small, current key.

Such a call needs no stream, request or coroutine of its own. The calls that arrive
together share one wait for a fresh state, and each is then answered straight from the
store. Anything unusual, and any call that would be refused, is left untouched for
:mod:`.calls`, which also takes over a call whose response cannot be sent at once.

``tests/web/grpc/test_shortcuts.py`` sends the same frames to two nodes, one of them
without shortcuts, and compares their responses, metrics and audit logs.
"""

from __future__ import annotations

import re
from functools import partial
from typing import TYPE_CHECKING, TypeAlias

from hraftd.common.parsing import ReadLevel
from hraftd.etcd.layout import KeyValue, name_of
from hraftd.gateway.pending import Pending
from hraftd.web.grpc.calls import REQUEST_OVERHEAD, Call
from hraftd.web.grpc.messages import encode_found, encode_header
from hraftd.web.grpc.protocol import METHODS, PACKAGE
from hraftd.web.grpc.streams import respond_at_once
from hraftd.web.request import ARRIVING_BYTES

if TYPE_CHECKING:
    from collections.abc import Iterable

    from twisted.python.failure import Failure

    from hraftd.web.etcd.api import EtcdAPI
    from hraftd.web.grpc.connection import GrpcConnection, Part
    from hraftd.web.grpc.leaders import LeaderRequirement

    _Headers: TypeAlias = dict[bytes, bytes]

_METHOD = METHODS["KV/Range"]
_PATH = f"{PACKAGE}KV/Range".encode()

#: The largest stored value for the shortcut. Its response fits into one frame.
_MAX_BYTES = 16_000

#: What may follow the key in a message: nothing, or ``serializable`` (field 7).
_LEVELS = {b"": ReadLevel.LINEARIZABLE, b"\x38\x01": ReadLevel.LOCAL}

#: Matches a call's data: gRPC's prefix with the message's length, then the tag of the
#: key (field 1) and its length, which must fit into one byte.
_START = re.compile(rb"\0\0\0\0.\x0a[\x01-\x7f]", re.DOTALL)
_PREFIX_BYTES, _KEY_START = 5, 7


class Lookups:
    """One connection's reads of single keys."""

    def __init__(self, connection: GrpcConnection, leader: LeaderRequirement) -> None:
        self._connection = connection
        self._site = site = connection.channel.site
        self._api: EtcdAPI = site.root.etcd
        self._leader = leader
        self._tally = site.traffic.tally(b"POST", _METHOD.path)
        #: The headers, data and stored name of each call that awaits its response.
        self.waiting: dict[int, tuple[_Headers, bytes, str]] = {}
        #: The waits for a fresh state.
        self._waits: set[Pending[None]] = set()

    def take(self, parts: list[Part]) -> list[Part]:
        """Begin the lookups among a connection's input, and return the other parts."""
        api, site = self._api, self._site
        has_room = site.arriving_bytes + len(parts) * REQUEST_OVERHEAD <= ARRIVING_BYTES
        if not (has_room and self._leader.is_met and api.is_member):
            return parts
        others: list[Part] = []
        opened: dict[int, _Headers] = {}
        batches: dict[ReadLevel, list[int]] = {}
        for part in parts:
            stream_id, content, is_last = part
            if isinstance(content, dict):
                if content.get(b":path") == _PATH and not is_last:
                    opened[stream_id] = content
                    continue
            elif (headers := opened.pop(stream_id, None)) is not None:
                if is_last and (level := self._admit(stream_id, headers, content)):
                    batches.setdefault(level, []).append(stream_id)
                    continue
                others.append((stream_id, headers, False))
            others.append(part)
        for level, stream_ids in batches.items():
            site.arriving_bytes += len(stream_ids) * REQUEST_OVERHEAD
            self._wait(level, stream_ids)
        return others + [(stream_id, it, False) for stream_id, it in opened.items()]

    def _admit(
        self, stream_id: int, headers: _Headers, data: bytes
    ) -> ReadLevel | None:
        """If a call is a lookup that is allowed, record it and return its level."""
        if not _START.match(data):
            return None
        end = _KEY_START + data[_KEY_START - 1]
        api, name = self._api, name_of(data[_KEY_START:end])
        if not (
            end <= len(data) == _PREFIX_BYTES + data[_PREFIX_BYTES - 1]
            and (level := _LEVELS.get(data[end:]))
            and headers.get(b"content-type") == b"application/grpc"
            and headers.get(b":method") == b"POST"
            # A character of a name takes at most two bytes.
            and 2 * len(name) <= api.limits.max_key_bytes
            and len(api.store.record(name) or b"") <= _MAX_BYTES
        ):
            return None
        if api.permissions is not None:
            token = headers.get(b"token", headers.get(b"authorization"))
            certificate = self._connection.channel.certificate
            user = api.permissions.find_at_once(token, certificate)
            if user is None or not user.may_read(name):
                return None
        self.waiting[stream_id] = headers, data, name
        return level

    def _wait(self, level: ReadLevel, stream_ids: list[int]) -> None:
        began = self._site.seconds()
        wait = Pending.run(self._api.until_fresh(level))
        if wait.is_done:
            self._answer(wait, stream_ids, began, wait.outcome)
        else:
            self._waits.add(wait)
            wait.listener = partial(self._answer, wait, stream_ids, began)

    def _answer(
        self,
        wait: Pending[None],
        stream_ids: list[int],
        began: float,
        failure: Failure | None,
    ) -> None:
        """Respond to the calls that have shared a wait, except for abandoned ones."""
        self._waits.discard(wait)
        api, connection, site = self._api, self._connection, self._site
        connection.trust()
        header = encode_header(api.header(api.revision))
        seconds = site.seconds() - began
        for stream_id in stream_ids:
            if (lookup := self.waiting.pop(stream_id, None)) is None:
                continue
            site.arriving_bytes -= REQUEST_OVERHEAD
            headers, data, name = lookup
            found = None if failure else self._read(name)
            if found is not None and respond_at_once(
                connection, stream_id, header + found
            ):
                self._tally.record(200, seconds)
                continue
            call = connection.add_stream(stream_id, headers)
            assert isinstance(call, Call)
            if failure:
                call.fail(failure, began)
            else:
                call.data_received(data, is_last=True)

    def _read(self, name: str) -> bytes | None:
        """Return a response without its header; ``None`` if it needs the long way."""
        if (stored := self._api.store.stored(name)) is None:
            return b""
        try:
            is_small = len(stored[1]) <= _MAX_BYTES
            return encode_found(KeyValue.read(name, stored)) if is_small else None
        except ValueError:
            # hraftd's own API can store metadata that is out of range.
            return None

    def abandon(self, stream_ids: Iterable[int]) -> None:
        """Drop those of the given calls that are lookups, since the client has left."""
        for stream_id in stream_ids:
            if self.waiting.pop(stream_id, None) is not None:
                self._site.arriving_bytes -= REQUEST_OVERHEAD
                self._tally.record(None, 0.0)
        while self._waits and not self.waiting:
            self._waits.pop().cancel()
