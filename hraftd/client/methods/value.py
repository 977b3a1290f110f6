"""
The types of the clients' ``value`` method, which depend on its ``default`` argument.

A :class:`~hraftd.client.methods.decorators.RequestMethod` can have only one signature,
so the overloads are declared here.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Protocol, TypeVar, overload

from hraftd.client.methods.decorators import RequestMethod

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine

    from twisted.internet.defer import Deferred

    from hraftd.client.messages.validation import Duration, Level
    from hraftd.client.methods.decorators import (
        CoroutineMethods,
        Methods,
        WaitingMethods,
    )

_WithDefault_co = TypeVar("_WithDefault_co", covariant=True)
_WithoutDefault_co = TypeVar("_WithoutDefault_co", covariant=True)


class _Value(Protocol[_WithDefault_co, _WithoutDefault_co]):
    """The bound method, given its return types with and without a default."""

    @overload
    def __call__(
        self,
        key: str,
        default: str,
        *,
        level: Level | None = None,
        timeout: Duration | None = None,
    ) -> _WithDefault_co: ...
    @overload
    def __call__(
        self,
        key: str,
        default: str | None = None,
        *,
        level: Level | None = None,
        timeout: Duration | None = None,
    ) -> _WithoutDefault_co: ...


class ValueMethod(RequestMethod[..., str | None]):
    """Decorates ``value``, so that its type excludes ``None`` if it has a default."""

    @overload
    def __get__(self, client: None, kind: type) -> Callable[..., Any]: ...
    @overload
    def __get__(
        self, client: WaitingMethods, kind: type
    ) -> _Value[str, str | None]: ...
    @overload
    def __get__(
        self, client: CoroutineMethods, kind: type
    ) -> _Value[Coroutine[Any, Any, str], Coroutine[Any, Any, str | None]]: ...
    @overload
    def __get__(
        self, client: Methods, kind: type
    ) -> _Value[Deferred[str], Deferred[str | None]]: ...

    def __get__(self, client: Methods | None, kind: type) -> Any:
        return super().__get__(client, kind)
