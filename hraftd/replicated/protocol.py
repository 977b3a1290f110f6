"""The type that real and simulated members have in common."""

from __future__ import annotations

from typing import TYPE_CHECKING, Concatenate, ParamSpec, Protocol, TypeVar

if TYPE_CHECKING:
    from collections.abc import Callable
    from random import Random

_State_co = TypeVar("_State_co", covariant=True)
_P = ParamSpec("_P")
_T = TypeVar("_T")


class MemberProtocol(Protocol[_State_co]):
    """
    An ``AsyncMember``, a ``TwistedMember`` or a ``SimulatedMember``.

    A coroutine that uses only these methods runs both in production and in the
    simulator. They are described under :class:`Member`.
    """

    @property
    def id(self) -> str:
        """See :attr:`Member.id`."""

    @property
    def leads(self) -> bool:
        """See :attr:`Member.leads`."""

    @property
    def random(self) -> Random:
        """See :attr:`Member.random`."""

    def time(self) -> float:
        """See :meth:`Member.time`."""

    async def sleep(self, seconds: float) -> None:
        """See :meth:`Member.sleep`."""

    async def call(
        self,
        command: Callable[Concatenate[_State_co, _P], _T],
        /,
        *args: _P.args,
        **kwargs: _P.kwargs,
    ) -> _T:
        """See :meth:`Member.call`."""

    def peek(self, query: Callable[[_State_co], _T]) -> _T:
        """See :meth:`Member.peek`."""

    async def read(
        self,
        query: Callable[Concatenate[_State_co, _P], _T],
        *args: _P.args,
        **kwargs: _P.kwargs,
    ) -> _T:
        """See :meth:`Member.read`."""

    async def wait(
        self, query: Callable[[_State_co], _T], timeout: float | None = None
    ) -> _T:
        """See :meth:`Member.wait`."""
