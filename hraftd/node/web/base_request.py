"""The methods that the three classes of request share."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from hraftd.node.web.connections.proxies import address_of

if TYPE_CHECKING:
    from hraftd.node.web.connections.backpressure import Output


class BaseRequest:
    """
    Implements part of :class:`~hraftd.node.web.any_request.AnyRequest`.

    Its subclasses hold the attributes, because a ``Struct`` cannot inherit any.
    """

    __slots__ = ()

    outcome: tuple[int, bool] | None

    @property
    def address(self: Any) -> str:
        # Every write asks for this, and most nodes have no proxy.
        channel = self.channel
        return address_of(self) if channel.site.trusted_proxies else channel.address

    @property
    def output(self: Any) -> Output:
        output: Output = self.channel.output
        return output

    def isSecure(self: Any) -> bool:
        return bool(self.channel.isSecure())

    def record_target(self: Any, target: object) -> None:
        self.target = target

    def record_outcome(self: Any, index: int, *, ran_else: bool) -> None:
        self.outcome = index, ran_else
