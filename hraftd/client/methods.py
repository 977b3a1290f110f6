"""
How a method is written once, and all three clients have it.

It is written for the client on Twisted, in :mod:`hraftd.client.keys` or
:mod:`hraftd.client.cluster`, and begins with ``@Method`` or ``@ReadMethod``. That is
all: the other two clients have it too, with its arguments and its description.
"""

from __future__ import annotations

import os
import warnings
from typing import (
    TYPE_CHECKING,
    Any,
    Concatenate,
    Generic,
    ParamSpec,
    Self,
    TypeVar,
    overload,
)

from hraftd.environment import CA, SECURE, USER, client_warnings, endpoints_variable

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine

    from twisted.internet.defer import Deferred

    from hraftd.client.attempts import Requests

_P = ParamSpec("_P")
_T = TypeVar("_T")


class Methods:
    """The base of classes with such methods."""

    #: Only the client on Twisted has it. Methods always run there.
    _requests: Requests

    def __init_subclass__(
        cls, form: Callable[[Method[..., Any]], Callable[..., Any]] | None = None
    ) -> None:
        """
        Give a client its methods, as functions, which ``help`` and mocks expect.

        :param form: returns a method as this client has it.
        """
        if form is not None:
            for base in cls.__mro__:
                for name, method in tuple(vars(base).items()):
                    if isinstance(method, Method):
                        setattr(cls, name, form(method))

    @classmethod
    def from_env(cls, **options: Any) -> Self:
        """
        Return a client of the cluster that the environment names, as for the commands.

        ``HRAFTD_ENDPOINTS`` or ``HRAFTD_ENDPOINT`` has the addresses. A secure cluster
        needs ``HRAFTD_CA`` and ``HRAFTD_USER``, or ``HRAFTD_SECURE``. A variable that
        looks like a misspelling of these causes a ``UserWarning``.

        :param options: arguments of the client, which take precedence over variables.
        """
        has_endpoints = "endpoints" in options
        for warning in client_warnings(os.environ, has_endpoints=has_endpoints):
            warnings.warn(warning, stacklevel=2)
        variables = {
            "endpoints": endpoints_variable(os.environ),
            "ca": CA,
            "user": USER,
            "secure": SECURE,
        }
        for argument, variable in variables.items():
            if variable is not None and os.environ.get(variable):
                options.setdefault(argument, os.environ[variable])
        return cls(**options)


class WaitingMethods(Methods):
    """The base of clients whose methods wait for their result."""


class CoroutineMethods(Methods):
    """The base of clients whose methods are coroutine functions of asyncio."""


class Method(Generic[_P, _T]):
    """
    A method of all clients.

    The client on Twisted returns its Deferred. That of :mod:`hraftd.client.blocking`
    waits for the result, and that of :mod:`hraftd.client.aio` has a coroutine function.
    Type checkers learn this from the signatures of ``__get__``.
    """

    #: Whether the outcome is unknown if the client is closed before the answer.
    may_change_something = True

    def __init__(self, function: Callable[Concatenate[Any, _P], Deferred[_T]]) -> None:
        self.function = function

    @overload
    def __get__(
        self, client: None, kind: type
    ) -> Callable[Concatenate[Any, _P], Any]: ...
    @overload
    def __get__(self, client: WaitingMethods, kind: type) -> Callable[_P, _T]: ...
    @overload
    def __get__(
        self, client: CoroutineMethods, kind: type
    ) -> Callable[_P, Coroutine[Any, Any, _T]]: ...
    @overload
    def __get__(self, client: Methods, kind: type) -> Callable[_P, Deferred[_T]]: ...

    def __get__(self, client: Methods | None, kind: type) -> Any:
        return self.function.__get__(client, kind)


class ReadMethod(Method[_P, _T]):
    """A method that changes nothing."""

    may_change_something = False
