"""The type that real and simulated members have in common."""

from __future__ import annotations

from typing import TYPE_CHECKING, Concatenate, Protocol

if TYPE_CHECKING:
    from collections.abc import Callable
    from random import Random


class MemberProtocol[State](Protocol):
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

    async def call[**P, T](
        self,
        command: Callable[Concatenate[State, P], T],
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> T:
        """See :meth:`Member.call`."""

    def peek[T](self, query: Callable[[State], T]) -> T:
        """See :meth:`Member.peek`."""

    async def read[**P, T](
        self,
        query: Callable[Concatenate[State, P], T],
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> T:
        """See :meth:`Member.read`."""

    async def wait[T](
        self, query: Callable[[State], T], timeout: float | None = None
    ) -> T:
        """See :meth:`Member.wait`."""
