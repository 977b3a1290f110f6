"""What a node needs from the replicated class that runs in its process."""

from __future__ import annotations

from typing import TYPE_CHECKING, Protocol

from attrs import define, field

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from twisted.internet.defer import Deferred

    from hraftd.node.gateway.pending import Pending
    from hraftd.node.gateway.writes.user_check import Writer


class Callee(Protocol):
    """
    Carries out remote calls. The methods raise ``Refusal``, or fail with it.

    Each takes a method's name and the body of the request, and yields the method's
    result as JSON.
    """

    #: The name of the class.
    name: str

    @property
    def applied_index(self) -> int:
        """The last index that the node has applied, as clients see it."""

    def call(
        self,
        name: str,
        body: bytes,
        key: str | None,
        since: int | None = None,
        user: Writer | None = None,
    ) -> Pending[bytes]:
        """
        Run a command, unless it has already run with this idempotency key.

        :param since: an index that the caller saw before its first attempt. The call is
            refused if its key may have been forgotten since then.
        """

    def retry(
        self,
        name: str,
        body: bytes,
        key: str,
        age: float,
        since: int | None = None,
        user: Writer | None = None,
    ) -> Pending[bytes]:
        """
        Like :meth:`call`, but also refuse if a key of this age may have been forgotten.

        :param age: the most seconds that can have passed since the first attempt.
        """

    def query(
        self, name: str, body: bytes, *, is_local: bool = False
    ) -> Pending[bytes]:
        """Run a query. Unless it is local, it reflects every completed call."""


class HostedApplication(Protocol):
    """A view of :class:`hraftd.replicated.runtime.service.ReplicatedService`."""

    def problems(self) -> list[str]:
        """Return warnings to include in the node's status."""

    @property
    def is_disputed(self) -> bool:
        """Whether the copies of the object differ, and no majority agrees."""

    def refuse_if_halted(self) -> None:
        """Raise ``Refusal`` if this member has halted, because the copies differ."""

    def check_journal_entry(
        self, command: bytes, since: int, unapplied_sizes: Sequence[int]
    ) -> None:
        """
        Raise ``Overloaded`` if the leader must not append a delayed journal entry.

        :param since: an index up to which no attempt of the entry's calls has run.
        :param unapplied_sizes: the sizes of the journal entries that precede it.
        """

    def commands_in(self, command: bytes) -> set[str]:
        """Return the names of the class's commands that a journal entry calls."""

    def until_ready(self) -> Deferred[None]:
        """
        Wait until the application has caught up with the node's store.

        :return: fails with a ``Refusal`` if the application has stopped.
        """

    @property
    def has_data(self) -> bool:
        """Whether the object may differ from a new one."""

    async def prepare_backup(self) -> None:
        """Bring the journal's checkpoint up to date, if that is possible and safe."""

    def checkpoint_redaction(self) -> Callable[[bytes], bytes]:
        """Return a function that rewrites each chunk of one checkpoint for a backup."""

    def prepare_to_stop(self) -> Deferred[None]:
        """
        Save what makes the next start quick, while the node is still running.

        :return: fires once that is done or has stalled, and never fails.
        """


@define
class ApplicationSlot:
    """
    Holds the replicated class that a node hosts, if any.

    The class's services are built on a running node, so the node's parts are given
    this slot, which is filled right after the start.
    """

    #: The name of the class, which peers must share; ``None`` on a plain node.
    name: str | None
    hosted: HostedApplication | None = field(default=None, init=False)
    #: ``None`` unless the class accepts remote calls.
    callee: Callee | None = field(default=None, init=False)

    def attach(self, hosted: HostedApplication, callee: Callee | None) -> None:
        """Fill the slot with the services of the replicated class."""
        self.hosted = hosted
        self.callee = callee

    def commands_in(self, command: bytes) -> set[str]:
        """Return the names of the class's commands that a journal entry calls."""
        return set() if self.hosted is None else self.hosted.commands_in(command)
