"""Helpers for single requests, polling, and filling a cluster with keys."""

from __future__ import annotations

import http.client
import json
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from typing import TYPE_CHECKING, Any, Self

if TYPE_CHECKING:
    import ssl
    from collections.abc import Callable, Sequence

    from benchmarks.requests import Pattern

__all__ = [
    "PASSWORD",
    "USER",
    "TlsPort",
    "Unanswered",
    "UserPort",
    "ask",
    "ask_bytes",
    "ask_raw",
    "fill",
    "until",
]

#: The user of every secure cluster, who may write the keys of the benchmarks.
USER, PASSWORD = "benchmark", "hraftd_only-for-benchmarks-0123456789"

#: The number of connections used to fill a cluster.
_FILLERS = 8


class UserPort(int):
    """A port number that carries the ``Authorization`` that its clients need."""

    authorization = ""


class TlsPort(UserPort):
    """A port number that also carries the TLS settings that its clients need."""

    context: ssl.SSLContext

    def __new__(
        cls, port: int, context: ssl.SSLContext, authorization: str = ""
    ) -> Self:
        """
        Create the port number.

        :param authorization: the ``Authorization`` header, or empty to send none.
        """
        new = super().__new__(cls, port)
        new.context, new.authorization = context, authorization
        return new


def _connection(
    port: int, timeout: float, source: str = ""
) -> http.client.HTTPConnection:
    options = {"timeout": timeout, "source_address": (source, 0) if source else None}
    if isinstance(port, TlsPort):
        # Pass the socket a plain int rather than this subclass.
        return http.client.HTTPSConnection(
            "127.0.0.1", int(port), context=port.context, **options
        )
    return http.client.HTTPConnection("127.0.0.1", int(port), **options)


class Unanswered(Exception):
    """A request got no response, or an error response."""


def ask(
    port: int, method: str, path: str, content: object = None, timeout: float = 5.0
) -> Any:
    """
    Make a request, and return the decoded JSON response.

    :raises Unanswered: if there is no JSON response, or its status is 400 or above.
    """
    body = None if content is None else json.dumps(content).encode()
    try:
        return json.loads(ask_bytes(port, method, path, body, timeout))
    except ValueError as error:
        raise Unanswered(str(error)) from error


def ask_bytes(
    port: int,
    method: str,
    path: str,
    body: bytes | None = None,
    timeout: float = 5.0,
    source: str = "",
) -> bytes:
    """
    Make a request, and return the body of the response.

    :param source: the address to connect from, if it matters.
    :raises Unanswered: if there is no response, or its status is 400 or above.
    """
    headers = {}
    if isinstance(port, UserPort) and port.authorization:
        headers["Authorization"] = port.authorization
    try:
        connection = _connection(port, timeout, source)
        with closing(connection):
            connection.request(method, path, body, headers)
            answer = connection.getresponse()
            text = answer.read()
    except (OSError, http.client.HTTPException) as error:
        raise Unanswered(str(error)) from error
    if answer.status >= 400:
        raise Unanswered(f"{answer.status}: {text[:200]!r}")
    return text


def ask_raw(port: int, request: bytes, timeout: float) -> None:
    """
    Send raw bytes on a new connection, and wait for a successful response.

    :raises Unanswered: if there is no response, or its status is 400 or above.
    """
    connection = _connection(port, timeout)
    with closing(connection):
        _exchange(connection, request)


def _exchange(connection: http.client.HTTPConnection, request: bytes) -> None:
    try:
        if connection.sock is None:
            connection.connect()
        connection.send(request)
        answer = http.client.HTTPResponse(connection.sock, method="POST")
        answer.begin()
        text = answer.read()
    except (OSError, http.client.HTTPException) as error:
        raise Unanswered(str(error)) from error
    if answer.status >= 400:
        raise Unanswered(f"{answer.status}: {text[:200]!r}")


def until(
    condition: Callable[[], Any], what: str, seconds: float = 60.0, pause: float = 0.05
) -> Any:
    """
    Poll ``condition`` until it returns a true value, and return that value.

    If it raises :exc:`Unanswered`, polling continues.

    :raises TimeoutError: after ``seconds``, with ``what`` in the message.
    """
    end = time.monotonic() + seconds
    last = ""
    while time.monotonic() < end:
        try:
            found = condition()
        except Unanswered as error:
            found, last = None, f" ({error})"
        if found:
            return found
        time.sleep(pause)
    raise TimeoutError(f"waited {seconds:g} s for {what}{last}")


def fill(port: int, pattern: Pattern, keys: int) -> None:
    """
    Write ``keys`` keys, in requests of ``pattern.count`` keys each.

    :raises Unanswered: if any request fails.
    """
    starts = range(0, keys, pattern.count)

    def write_batches(own_starts: Sequence[int]) -> None:
        connection = _connection(port, 60)
        with closing(connection):
            for start in own_starts:
                # The last request may overlap the previous one, but no request contains
                # a key twice.
                first = max(0, min(start, keys - pattern.count))
                numbers = range(first, first + pattern.count)
                _exchange(connection, pattern.with_keys(numbers))

    with ThreadPoolExecutor(_FILLERS) as pool:
        for done in [
            pool.submit(write_batches, starts[each::_FILLERS])
            for each in range(_FILLERS)
        ]:
            done.result()
