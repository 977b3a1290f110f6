"""
The types of the clients' ``value`` method, which depend on its ``default`` argument.

A :class:`~hraftd.client.methods.decorators.RequestMethod` can have only one signature,
so the overloads are declared here.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Protocol, overload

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


class _Value[WithDefault, WithoutDefault](Protocol):
    """The bound method, given its return types with and without a default."""

    @overload
    def __call__(
        self,
        key: str,
        default: str,
        *,
        level: Level | None = None,
        timeout: Duration | None = None,
    ) -> WithDefault: ...
    @overload
    def __call__(
        self,
        key: str,
        default: str | None = None,
        *,
        level: Level | None = None,
        timeout: Duration | None = None,
    ) -> WithoutDefault: ...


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
