"""
Client commands that have not been applied yet.

A command is identified by the index and term of its entry. It succeeds when that entry
is committed and applied. It fails if an entry from another term is committed at the
same index instead. If the server that proposed it loses its leadership, that server
cannot tell which of the two will happen.

A command is postponed before it enters the log in two cases: during a leadership
transfer, until it is clear which server is the leader; and on a new leader, until that
leader has applied all entries from earlier terms.

Thousands of commands may be waiting, and their results are delivered one by one as a
batch of entries is applied. To keep that cheap, each result is delivered with a single
call to a :class:`Proposer`; firing a Deferred would take a dozen function calls.
:class:`DeferredProposer` is for callers that want a Deferred.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Protocol

from twisted.internet.defer import Deferred

from hraftd.common.tuning import DEFAULT_TUNING, Tuning
from hraftd.errors import LeadershipLost, Overloaded
from hraftd.interfaces import Applied
from hraftd.server.waiters import Waiters

if TYPE_CHECKING:
    from hraftd.raft.messages import Entry


class Proposer(Protocol):
    """Receives the outcome of a command. Exactly one method is called, once."""

    def applied(self, index: int, result: object) -> object:
        """
        Receive the result of the command.

        :param index: the index of its entry.
        :param result: what the state machine returned for it.
        """

    def failed(self, error: Exception) -> object:
        """Receive an error: the command was not applied, or its outcome is unknown."""


class DeferredProposer:
    """A proposer that reports the command's outcome through a Deferred."""

    __slots__ = ("answer",)

    def __init__(self) -> None:
        self.answer: Deferred[Applied] = Deferred()

    def applied(self, index: int, result: object) -> None:
        self.answer.callback(Applied(index, result))

    def failed(self, error: Exception) -> None:
        self.answer.errback(error)


class Proposals:
    """A server's pending commands, limited in number and in total size."""

    def __init__(self, tuning: Tuning = DEFAULT_TUNING) -> None:
        self._max_count = tuning.pending_proposals
        self._max_size = tuning.pending_bytes
        #: The term, command size and proposer of each pending entry, by index.
        self._waiting: dict[int, tuple[int, int, Proposer]] = {}
        #: Commands that are not in the log yet, with their sizes.
        self.postponed: dict[Deferred[None], int] = {}
        #: The total size of all waiting and postponed commands, in bytes.
        self.size = 0
        self._when_empty: Waiters[None, None] = Waiters()

    @property
    def count(self) -> int:
        return len(self._waiting) + len(self.postponed)

    def when_empty(self) -> Deferred[None]:
        """Return a Deferred that fires when no proposal is waiting or postponed."""
        empty = self._when_empty.add(None)
        self._check_empty()
        return empty

    def _check_empty(self) -> None:
        if not self.count:
            self._when_empty.answer(None)

    def check_capacity(self, size: int) -> None:
        """
        Check that there is room for one more pending command.

        :param size: the size of the command in bytes.
        :raises Overloaded: if there would be too many pending commands, or their total
            size would be too large.
        """
        if self.count >= self._max_count or self.size + size > self._max_size:
            raise Overloaded()

    def postpone(self, size: int) -> Deferred[None]:
        """
        Postpone a command. Call :meth:`check_capacity` first.

        :return: fires when the command should be proposed again.
        """
        postponed: Deferred[None] = Deferred(self._forget)
        self.postponed[postponed] = size
        self.size += size
        return postponed

    def _forget(self, postponed: Deferred[None]) -> None:
        self.size -= self.postponed.pop(postponed, 0)

    def resume(self) -> None:
        """Fire the Deferreds of all postponed commands, in order."""
        for postponed in list(self.postponed):
            if postponed in self.postponed:
                self._forget(postponed)
                postponed.callback(None)
        self._check_empty()

    def wait(self, proposer: Proposer, entry: Entry, size: int) -> None:
        """
        Track a proposal from when it is appended to the log until it is applied.

        :param size: the size of its command in bytes.
        """
        self._waiting[entry.index] = entry.term, size, proposer
        self.size += size

    def applied(self, entry: Entry, result: object) -> None:
        """Report the outcome to the proposer waiting on this entry's index, if any."""
        waiting = self._waiting.pop(entry.index, None)
        if waiting is None:
            return
        term, size, proposer = waiting
        self.size -= size
        if term == entry.term:
            proposer.applied(entry.index, result)
        else:
            proposer.failed(
                LeadershipLost(
                    "the command's log entry was overwritten by another leader"
                )
            )
        if self._when_empty:
            self._check_empty()

    def fail(
        self, reason: str, *, but_of_term: int | None = None, after_index: int = 0
    ) -> None:
        """
        Fail waiting proposals with ``LeadershipLost``: their outcome is unknown.

        :param but_of_term: do not fail the proposals that were made in this term.
        :param after_index: do not fail the proposals up to this index.
        """
        for index, (term, size, proposer) in list(self._waiting.items()):
            if term != but_of_term and index > after_index:
                del self._waiting[index]
                self.size -= size
                proposer.failed(LeadershipLost(reason))
        self._check_empty()
