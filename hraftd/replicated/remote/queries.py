"""Marks the methods that only read, and decides what remote callers can reach."""

from __future__ import annotations

import inspect
from typing import TYPE_CHECKING, Any

from hraftd.replicated.classes import Command, is_command
from hraftd.replicated.remote.json_calls import RemoteMethod

if TYPE_CHECKING:
    from collections.abc import Callable

    from hraftd.replicated.classes import Application


_MARK = "is_hraftd_query"


def query[Method: Callable[..., Any]](method: Method) -> Method:
    """
    Mark a method as a query, which remote callers may use to read the object.

    A query must not change the object. It can still be called directly.
    """
    if not inspect.isfunction(method):
        raise TypeError(f"@query can only decorate an ordinary method, not {method!r}")
    setattr(method, _MARK, True)
    return method


def _is_query(member: object) -> bool:
    return hasattr(member, _MARK)


class RemoteInterface:
    """
    The commands and the queries of a class, by name.

    :ivar is_served: whether the class has opted in to remote calls.
    """

    def __init__(self, application: Application[Any]) -> None:
        """Check the queries; raise :exc:`TypeError` if one cannot be served."""
        cls = application.cls
        self.name = application.name
        self.queries: dict[str, RemoteMethod] = {}
        for name, method in inspect.getmembers(cls, _is_query):
            if is_command(method):
                raise TypeError(f"{method.__qualname__} is both a command and a query")
            self.queries[name] = RemoteMethod(Command(name, method))
        self.is_served = getattr(cls, "hraftd_remote", bool(self.queries))
        if not isinstance(self.is_served, bool):
            raise TypeError(f"{cls.__name__}.hraftd_remote must be True or False")
        if "hraftd_remote" in application.checkpoints.fields:
            raise TypeError(
                f"{cls.__name__}.hraftd_remote is a field; remove its annotation"
            )
        commands = application.commands.items() if self.is_served else ()
        self.commands = {name: RemoteMethod(each) for name, each in commands}

    @property
    def not_served(self) -> str:
        """The error message for a class that has not opted in."""
        return (
            f"{self.name} does not accept remote calls; give it a @query, or set "
            "hraftd_remote = True in the class"
        )
