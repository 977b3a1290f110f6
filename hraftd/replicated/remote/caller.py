"""
Calls a replicated object from a program that is not a member.

Each class here wraps one of the three clients, and so has its retries, errors, TLS,
users and behaviour after a fork.
"""

from __future__ import annotations

import json
from functools import partial
from math import ceil
from typing import (
    TYPE_CHECKING,
    Any,
    Concatenate,
    Literal,
    Self,
    TypedDict,
    Unpack,
    get_args,
)
from urllib.parse import quote

from attrs import evolve

from hraftd.client import Client, aio, blocking
from hraftd.client.failover.retry import Call
from hraftd.client.messages.request import Request, RequestKind
from hraftd.client.responses import InvalidResponse, read
from hraftd.node.kv.commands import MAX_IDEMPOTENCY_KEY_LENGTH, is_idempotency_key
from hraftd.replicated.classes import Application
from hraftd.replicated.code.guards import unguarded
from hraftd.replicated.exceptions import Raised, rebuild_exception
from hraftd.replicated.remote.queries import RemoteInterface

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping, Sequence
    from pathlib import Path
    from random import Random

    from twisted.internet.interfaces import IReactorTime

    from hraftd.client.failover.retry import Session
    from hraftd.client.messages.validation import Duration
    from hraftd.client.responses import Reply
    from hraftd.replicated.remote.json_calls import RemoteMethod


_LOCAL = ("localhost:11000",)

_Level = Literal["linearizable", "local"]

_OUTAGE_ADVICE = (
    '; without a majority, a caller with level="local" keeps working, but its queries '
    "may miss the latest calls"
)

#: A result and ``None``, or ``None`` and the exception for the caller.
_Outcome = tuple[Any, Exception | None]


class _ClientOptions(TypedDict, total=False):
    level: _Level
    timeout: Duration
    wait_for_nodes: bool
    follow_replacement: bool
    ca: str | Path | None
    user: str | None
    secure: str | Path | None


class _BaseRemote[State]:
    """Builds the requests of the three classes below."""

    def __init__(self, cls: type[State], options: Mapping[str, object]) -> None:
        level = options.get("level", "linearizable")
        if level not in get_args(_Level):
            raise ValueError(f"level must be linearizable or local, not {level!r}")
        self._level = level
        if unknown := options.keys() - _ClientOptions.__annotations__.keys():
            raise TypeError(f"unknown option {min(unknown)!r}")
        self._cls = cls
        self._interface = RemoteInterface(Application(cls))
        if not self._interface.is_served:
            raise TypeError(self._interface.not_served)

    def _call(
        self,
        command: object,
        args: Sequence[object],
        kwargs: Mapping[str, object],
        key: str | None = None,
    ) -> Callable[[Session], Call[_Outcome]]:
        method = self._find(self._interface.commands, command, "command")
        body = method.write_arguments(args, kwargs)
        return partial(self._request, RequestKind.WRITE, method, body, key)

    def _read(
        self, query: object, args: Sequence[object], kwargs: Mapping[str, object]
    ) -> Callable[[Session], Call[_Outcome]]:
        method = self._find(self._interface.queries, query, "query")
        body = method.write_arguments(args, kwargs)
        return partial(self._request, RequestKind.READ, method, body, None)

    def _find(
        self, methods: Mapping[str, RemoteMethod], function: object, kind: str
    ) -> RemoteMethod:
        found = methods.get(getattr(function, "__name__", ""))
        if found is None or found.command.method is not unguarded(function):
            name = getattr(function, "__qualname__", repr(function))
            raise TypeError(
                f"{name} is not a {kind} of {self._cls.__name__}; mark it with "
                f"@{kind}, and pass it as {self._cls.__name__}.method"
            )
        return found

    def _request(
        self,
        kind: RequestKind,
        method: RemoteMethod,
        body: bytes,
        key: str | None,
        session: Session,
    ) -> Call[_Outcome]:
        route = "query"
        headers = {}
        parameters = {"class": self._interface.name}
        advice = ""
        if kind is RequestKind.WRITE:
            route = "call"
            headers = {"Idempotency-Key": key or session.random_hex(16)}
        elif self._level == "local":
            parameters["level"] = self._level
        else:
            advice = _OUTAGE_ADVICE
        path = f"/{route}/{quote(method.command.name)}"
        request = Request(
            kind,
            "POST",
            path,
            parameters,
            headers,
            body,
            expected=(200, 422),
            # Another member may run another version of the class, or of hraftd, or
            # know more about old calls.
            node_specific=(400, 404, 409),
        )
        read_reply = partial(self._outcome, method)
        late_retry = partial(_with_age, request)
        return Call(
            request, read_reply, None, late_retry=late_retry, outage_advice=advice
        )

    def _outcome(self, method: RemoteMethod, reply: Reply) -> _Outcome:
        """
        Convert a response to the method's result or exception.

        The exception is returned, so that the client does not take it for its own
        error.
        """
        if reply.status != 200:
            raised = read(reply.content.get("exception"), Raised)
            return None, rebuild_exception(raised, self._cls.__module__)
        if "result" not in reply.content:
            raise InvalidResponse("the response has no result")
        try:
            content = reply.content
            zones = content.get("zones")
            is_lossy = content.get("lossy") is True
            return method.read_result(content["result"], zones, is_lossy=is_lossy), None
        except TypeError as error:
            return None, error


def _with_age(request: Request, age: float) -> Request:
    """Return a retry that states its age, so that the command cannot run twice."""
    return evolve(request, query={**request.query, "age": str(ceil(age))})


def _quoted_key(key: object) -> str:
    """Check a caller's idempotency key, and return it as the value of the header."""
    if not isinstance(key, str):
        raise TypeError(f"an idempotency key must be a str, not {type(key).__name__}")
    if not is_idempotency_key(key):
        raise ValueError(
            f"an idempotency key must be 1 to {MAX_IDEMPOTENCY_KEY_LENGTH} visible "
            "ASCII characters"
        )
    # For these characters, JSON's strings are the same as HTTP's.
    return json.dumps(key)


def _result(outcome: _Outcome) -> Any:
    result, error = outcome
    if error is not None:
        raise error
    return result


class Remote[State](_BaseRemote[State]):
    """
    Calls a replicated object over HTTP, with a blocking API. Any thread may use it.

    Use it as a context manager, or call :meth:`close`.

    If a method raises an exception, the caller raises one of the same class. It looks
    for that class only in modules that it has already imported, and does not run its
    ``__init__``. Failing that, it uses the nearest base class that it knows, or else
    ``RemoteError``, whose ``type`` is the original class's name. Only attributes that
    are plain JSON data come along, and the message replaces the arguments unless all of
    them are. If the text then differs, a note has the original.
    """

    def __init__(
        self,
        cls: type[State],
        endpoints: Iterable[str] | str = _LOCAL,
        **options: Unpack[_ClientOptions],
    ) -> None:
        """
        Create a caller. Nothing is sent until the first call.

        :param cls: the replicated class.
        :param endpoints: the HTTP addresses of the members.
        :param options: ``timeout``, ``wait_for_nodes``, ``follow_replacement``,
            ``ca``, ``user`` and ``secure``, as for :class:`hraftd.client.Client`. With
            ``level="local"``, queries need no majority, but may be stale.
        :raises TypeError: if the class does not accept remote calls.
        """
        super().__init__(cls, options)
        self._client = blocking.Client(endpoints, **options)

    def call[**P, T](
        self,
        command: Callable[Concatenate[State, P], T],
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> T:
        """
        Run a command once on every member; return its result or raise its exception.

        After ten seconds, each retry states its age, and a member runs it only if the
        cluster has forgotten no call of that age. The outcome is unknown if all members
        have discarded the call's result, or have forgotten calls that may be less than
        twice as old as this call. ``docs/reference/limits.rst`` says how many calls the
        cluster remembers. The time for which a member was down does not count towards a
        call's age.

        :raises Failed: if the command has not run, and never will.
        :raises OutcomeUnknown: if the command may have run, or may still run. It never
            runs more than once.
        """
        result: T = _result(self._client._request(self._call(command, args, kwargs)))
        return result

    def call_with_key[**P, T](
        self,
        key: str,
        command: Callable[Concatenate[State, P], T],
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> T:
        """
        Like :meth:`call`, with an idempotency key that the caller has chosen.

        While the cluster remembers the key, repeating the call from any process gives
        the first outcome, and does not run the command again.

        :param key: 1 to 128 visible ASCII characters.
        :raises Refused: if the key was used with another command or other arguments.
        :raises Failed: if this call has not run the command. An earlier call with the
            same key may have.
        """
        prepare = self._call(command, args, kwargs, _quoted_key(key))
        result: T = _result(self._client._request(prepare))
        return result

    def read[**P, T](
        self,
        query: Callable[Concatenate[State, P], T],
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> T:
        """
        Run a ``@query`` on a member; return its result or raise its exception.

        The result reflects every call that has completed, unless the caller's ``level``
        is ``local``.

        :raises Failed: if no member has run the query within the timeout.
        """
        result: T = _result(self._client._request(self._read(query, args, kwargs)))
        return result

    def close(self) -> None:
        """Cancel all calls in flight, and close all connections."""
        self._client.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class AsyncRemote[State](_BaseRemote[State]):
    """Like :class:`Remote`, for asyncio. The outcome of a cancelled call is unknown."""

    _client: Any

    def __init__(
        self,
        cls: type[State],
        endpoints: Iterable[str] | str = _LOCAL,
        **options: Unpack[_ClientOptions],
    ) -> None:
        super().__init__(cls, options)
        self._client = aio.Client(endpoints, **options)

    async def call[**P, T](
        self,
        command: Callable[Concatenate[State, P], T],
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> T:
        """See :meth:`Remote.call`."""
        prepare = self._call(command, args, kwargs)
        result: T = _result(await self._client._request(prepare))
        return result

    async def call_with_key[**P, T](
        self,
        key: str,
        command: Callable[Concatenate[State, P], T],
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> T:
        """See :meth:`Remote.call_with_key`."""
        prepare = self._call(command, args, kwargs, _quoted_key(key))
        result: T = _result(await self._client._request(prepare))
        return result

    async def read[**P, T](
        self,
        query: Callable[Concatenate[State, P], T],
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> T:
        """See :meth:`Remote.read`."""
        prepare = self._read(query, args, kwargs)
        result: T = _result(await self._client._request(prepare))
        return result

    async def close(self) -> None:
        """See :meth:`Remote.close`."""
        await self._client.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, kind: object, *_: object) -> None:
        await self._client.__aexit__(kind)


class TwistedRemote[State](AsyncRemote[State]):
    """Like :class:`AsyncRemote`, for Twisted."""

    def __init__(
        self,
        cls: type[State],
        endpoints: Iterable[str] | str = _LOCAL,
        *,
        reactor: IReactorTime | None = None,
        rng: Random | None = None,
        **options: Unpack[_ClientOptions],
    ) -> None:
        """
        Create a caller, as for :class:`Remote`.

        ``reactor`` and ``rng`` are as for :class:`hraftd.client.Client`.
        """
        _BaseRemote.__init__(self, cls, options)
        self._client = Client(endpoints, reactor=reactor, rng=rng, **options)
