"""
What the clients have in common that work without a reactor of the program.

They are :mod:`hraftd.client.blocking` and :mod:`hraftd.client.aio`. Each has a
:class:`hraftd.client.Client`, which does all of the work in the thread of
:mod:`hraftd.client.background`.
"""

from __future__ import annotations

from abc import abstractmethod
from functools import partial, update_wrapper
from inspect import signature
from typing import TYPE_CHECKING, Any, Concatenate, ParamSpec, TypeVar

from twisted.internet.defer import CancelledError, Deferred
from twisted.python.failure import Failure

from hraftd.client.background import background
from hraftd.client.client import Client
from hraftd.client.cluster import ClusterMethods
from hraftd.client.endpoints import Endpoints
from hraftd.client.errors import Closed
from hraftd.client.keys import KeyMethods
from hraftd.client.mirrors import Mirrored
from hraftd.client.trust import choose_access

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterable, Mapping
    from pathlib import Path

    from hraftd.client.asking import Duration
    from hraftd.client.background import Background, Tell
    from hraftd.client.changes import Event
    from hraftd.client.locks import Lock
    from hraftd.client.methods import Method
    from hraftd.client.mirrors import Mirror, OnChange
    from hraftd.client.transactions import HasValue
    from hraftd.client.watching import Watch
    from hraftd.security.access import Latest

_P = ParamSpec("_P")
_T = TypeVar("_T")
_Made = TypeVar("_Made")


class ClientWithoutReactor(KeyMethods, ClusterMethods):
    """The base of these clients."""

    def __init__(
        self,
        endpoints: Iterable[str] | str = ("localhost:11000",),
        *,
        timeout: Duration = 10.0,
        level: str | None = None,
        wait_for_nodes: bool = True,
        ca: str | Path | None = None,
        user: str | None = None,
        secure: str | Path | Latest | None = None,
    ) -> None:
        """
        Prepare a client; it sends nothing yet.

        The arguments are those of :class:`hraftd.client.Client`.

        :raises ValueError: if one of them is wrong; the text says what.
        """
        if not isinstance(endpoints, str):
            endpoints = tuple(endpoints)
        https = Endpoints(endpoints).https
        self._new_client = partial(
            Client,
            endpoints,
            timeout=timeout,
            level=level,
            wait_for_nodes=wait_for_nodes,
            secure=choose_access(https=https, ca=ca, user=user, secure=secure),
        )
        made_in = background()
        self._made = made_in, self._new_client(reactor=made_in.reactor)

    @property
    def _background(self) -> Background:
        """The thread for the next call: another one after a fork."""
        return background()

    def _twisted(self) -> Client:
        """Return the client that does the work in this process."""
        made_in, client = self._made
        if made_in is not self._background:
            # The process was forked since the last call. If two threads make a client
            # now, both work.
            is_closed = client._requests.is_closed
            client = self._new_client(reactor=self._background.reactor)
            if is_closed:
                client.close()
            self._made = self._background, client
        return client

    def _call(
        self,
        method: Method[..., _T],
        args: Iterable[Any],
        kwargs: Mapping[str, Any],
        tell: Tell,
    ) -> Deferred[_T]:
        """
        Call a method of that client; in the reactor's thread.

        :param tell: brings the calls of functions that are among the arguments to the
            thread of the program.
        """

        def brought(argument: Any) -> Any:
            if callable(argument):
                return self._background.ask(argument, tell)
            return argument

        named = {name: brought(argument) for name, argument in kwargs.items()}
        result = method.function(self._twisted(), *map(brought, args), **named)
        return result if method.may_change_something else result.addErrback(_closed)

    def _closing(self) -> Deferred[None]:
        return self._twisted().close()


def _closed(failure: Failure) -> Failure:
    """Return an error of the client for a read that was cancelled by closing it."""
    failure.trap(CancelledError)
    return Failure(Closed("the client was closed before the answer"))


def reads(work: Callable[[], Awaitable[_T]]) -> Callable[[], Deferred[_T]]:
    """Return work that changes nothing, so that its outcome is never unknown."""

    async def waited() -> _T:
        return await work()

    return lambda: Deferred.fromCoroutine(waited()).addErrback(_closed)


def makes(
    method: Callable[Concatenate[Any, _P], _Made],
    kind: Callable[[Background, _Made], _T],
    like: Callable[..., Any] | None = None,
) -> Callable[Concatenate[ClientWithoutReactor, _P], _T]:
    """
    Return a method of the Twisted client as one that makes an object of another kind.

    :param kind: is given the thread, and the object that the Twisted client makes.
    :param like: the method that has the description, if that is another one.
    """

    def call(self: ClientWithoutReactor, /, *args: _P.args, **kwargs: _P.kwargs) -> _T:
        # This needs no other thread, and so never blocks an event loop.
        return kind(self._background, method(self._twisted(), *args, **kwargs))

    return described(call, like or method, kind)


def described(
    call: Callable[..., Any],
    method: Callable[..., Any],
    kind: Callable[..., Any] | None = None,
) -> Callable[..., Any]:
    """
    Give a function the name, the description and the arguments of a method.

    :param kind: the class or function that makes what the function returns. Without it,
        that is what the Deferred of the method fires with.
    """
    update_wrapper(call, method)
    call.__qualname__ = f"Client.{method.__name__}"
    taken = signature(method)
    if kind is None:
        result = taken.return_annotation.removeprefix("Deferred[").removesuffix("]")
    else:
        result = getattr(kind, "__annotations__", {}).get("return", kind.__name__)
    call.__signature__ = taken.replace(return_annotation=result)  # type: ignore
    return call


class BaseWatch:
    """What the watches of both clients have in common."""

    def __init__(self, background: Background, watch: Watch) -> None:
        self._background = background
        self._watch = watch

    @property
    def index(self) -> int | None:
        """
        All changes up to this index have been returned; ``None`` while not known.

        A program that stores it, and :attr:`cluster`, can later start a watch ``after``
        it.
        """
        return self._watch.index

    @property
    def cluster(self) -> str | None:
        """The id of the cluster that the index is of; ``None`` while not known."""
        return self._watch.cluster

    def __del__(self) -> None:
        """Close the connection of a watch that the program has dropped."""
        self._close()

    def _take(self) -> Event | None:
        """Return the next change if it has arrived; none in a process of a fork."""
        return self._watch.take() if self._background.is_usable else None

    def _close(self) -> None:
        self._background.drop(self._watch.close)


class BaseMirror(Mirrored):
    """What the mirrors of both clients have in common."""

    def __init__(self, background: Background, mirror: Mirror) -> None:
        self._background = background
        self._mirror = mirror

    def _now(self) -> dict[str, str]:
        # After a fork nothing would follow the changes.
        self._background.check_usable()
        return self._mirror._now()

    def __repr__(self) -> str:
        return repr(self._mirror)

    @abstractmethod
    def _notify(self, on_change: OnChange) -> object:
        """Call ``on_change``, and report its error in the way of this client."""

    def _follow(self, tell: Tell) -> Awaitable[None]:
        """Follow the changes, and have ``on_change`` called in the caller's thread."""
        return self._mirror.follow(self._background.ask(self._notify, tell))


class BaseKept:
    """What is kept while a block of the program runs: a lock, or a presence."""

    def __init__(self, background: Background, kept: Any) -> None:
        self._background = background
        self._kept = kept


class BaseLock(BaseKept):
    """What the locks of both clients have in common."""

    _kept: Lock

    @property
    def name(self) -> str:
        """Its key."""
        return self._kept.name

    @property
    def token(self) -> int:
        """
        The fencing token, which grows from holder to holder.

        ``None`` before the lock is first acquired, though type checkers do not know it.
        """
        return self._kept.token

    @property
    def condition(self) -> HasValue:
        """A condition for transactions: that this program holds the lock."""
        return self._kept.condition

    @property
    def is_held(self) -> bool:
        """Whether the lock is certainly still held, judging by this machine's clock."""
        self._background.check_usable()
        return self._kept.is_held

    def check(self) -> None:
        """
        Do nothing if the lock is certainly held.

        :raises LockLost: if it may have been lost.
        """
        self._background.check_usable()
        self._kept.check()
