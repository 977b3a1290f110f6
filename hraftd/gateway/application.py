"""What a node needs from the replicated class that runs in its process."""

from __future__ import annotations

from typing import TYPE_CHECKING, Protocol

if TYPE_CHECKING:
    from twisted.internet.defer import Deferred


class HostedApplication(Protocol):
    """The node's view of :class:`hraftd.replicated.service.ReplicatedService`."""

    def problems(self) -> list[str]:
        """Return warnings to include in the node's status."""

    def until_ready(self) -> Deferred[None]:
        """
        Wait until the application has caught up with the node's store.

        :return: fails with a ``Refusal`` if the application has stopped.
        """

    def prepare_to_stop(self) -> Deferred[None]:
        """
        Save what makes the next start quick, while the node is still running.

        :return: fires within a few seconds, and never fails.
        """
