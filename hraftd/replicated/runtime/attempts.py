"""
Lets an attempt of a remote call run once or refuses it, however late it arrives.

The rule and the meaning of ``since`` are those of
:mod:`hraftd.node.gateway.writes.attempts`. The leader's check differs: it cannot take a
retry out of a member's batch, but the keys of remote calls are forgotten by number
alone. So it counts the calls that will be recorded first, and refuses the batch if they
could push out a key that is newer than ``since``.
"""

from __future__ import annotations

from itertools import islice
from typing import TYPE_CHECKING, Any

from attrs import define, field

from hraftd.common.tuning import DEFAULT_TUNING
from hraftd.errors import Overloaded
from hraftd.node.gateway.writes.attempts import DELAYED
from hraftd.node.kv.codec import decode_command
from hraftd.node.kv.commands import JournalEntry
from hraftd.replicated.journal.batches import decode_batch
from hraftd.replicated.journal.remote_calls import TAG_BYTES

if TYPE_CHECKING:
    from collections.abc import Sequence

    from hraftd.node.gateway.gateway import Gateway
    from hraftd.replicated.journal.replica import Replica
    from hraftd.server.requests.refusals import Refusal


@define(eq=False)
class CallAttempts:
    """The checks of one member, both for its own callers and as the leader."""

    _replica: Replica[Any]
    _gateway: Gateway
    #: The replica has applied every call up to this index.
    _index: int = field(default=0, init=False)
    #: The next value of that index, and the progress that the replica needs for it.
    _next: tuple[int, tuple[int, int]] = field(default=(0, (0, 0)), init=False)

    def poll(self) -> None:
        """Relate the replica's progress to the log. Call this after it has worked."""
        self._replica.remote_calls.set_index(self._gateway.applied_index)
        self._advance()

    def _advance(self) -> None:
        replica = self._replica
        applied = self._gateway.applied_index
        index, target = self._next
        if replica.progress >= target:
            self._index = applied if replica.progress == replica.target else index
            self._next = applied, replica.target

    def renew(self, tag: bytes, since: int | None) -> int | None:
        """
        Return the highest index up to which a call is known not to have run.

        :param since: an earlier such index; ``None`` to assume that a missing key is
            new.
        :return: ``None`` if this member cannot tell.
        """
        self._advance()
        if since is None:
            return self._index
        if self._replica.remote_calls.find(tag) is not None:
            return since
        if self._gateway.attempts.is_ahead(since) or not self._remembers(since):
            return None
        return max(since, self._index)

    def refusal(self, since: int) -> Refusal:
        """Return the refusal of an attempt that :meth:`renew` has just rejected."""
        seconds = self._replica.remote_calls.remembered_seconds()
        return self._gateway.attempts.too_old(since, self._index, seconds)

    def check_entry(self, command: bytes, since: int, unapplied: Sequence[int]) -> None:
        """
        Check a batch that the leader is about to append.

        :param unapplied: the sizes of the journal entries that are only in the log.
        :raises Overloaded: if one of its calls could run twice.
        """
        if since < self._gateway.attempts.history_start:
            raise Overloaded(DELAYED)
        # Usually too few entries follow the index to matter. The replica is then not
        # consulted, because a long query may be holding it back.
        entries = max(0, self._gateway.applied_index - since) + len(unapplied) + 1
        shared = self._gateway.tuning.shared
        if entries * DEFAULT_TUNING.batch_calls <= shared.remembered_calls:
            return
        replica = self._replica
        journal = self._replica.journal
        if replica.epoch != journal.epoch or replica.position < journal.start:
            raise Overloaded("the leader is still loading its object; try again")
        entry = decode_command(command)
        assert isinstance(entry, JournalEntry)
        backlog = islice(journal.entries, replica.position - journal.start, None)
        ahead = sum(map(_most_calls, (*map(len, backlog), *unapplied)))
        own = sum(map(bool, decode_batch(entry.payload).tags))
        # The batch's last call is looked up before it is recorded.
        if not self._remembers(since, ahead + own - 1):
            raise Overloaded(DELAYED)

    def _remembers(self, since: int, more: int = 0) -> bool:
        forgotten = self._replica.remote_calls.forgotten_index(more)
        return since >= max(forgotten, self._gateway.attempts.history_start)


def _most_calls(size: int) -> int:
    """Return an upper bound on the remote calls in a batch, without decoding it."""
    return min(size // TAG_BYTES, DEFAULT_TUNING.batch_calls)
