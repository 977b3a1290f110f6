"""
Adds the user and the time to the commands that the lasting history may record.

Only the node that receives a write knows its sender, so that node *signs* the command
(:mod:`hraftd.node.kv.codec.authors`). It does so only if the command may concern a kept
prefix, so other writes pay almost nothing. But it may not yet know that a prefix has
been chosen. The leader therefore refuses an unsigned command that needs a signature,
and the node then signs it and sends it again.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from attrs import define, field

from hraftd.common.causes import Cause
from hraftd.errors import Overloaded
from hraftd.node.kv.codec import decode_command, kind_of
from hraftd.node.kv.codec.authors import Author, Authors, with_authors
from hraftd.node.kv.codec.headers import VERSIONED
from hraftd.node.kv.commands import KeepHistory
from hraftd.node.kv.lasting.table import may_concern

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.python.failure import Failure

    from hraftd.node.gateway.writes.user_check import Writer
    from hraftd.node.kv.store import KeyValueStore
    from hraftd.server.raft_server import RaftServer

#: Returns the author of each write in a command. Most commands never need them.
type FindAuthors = Callable[[], tuple[Author, ...]]


def author_of(user: Writer | None, address: str, pairs: int = 0) -> Author:
    """Identify a write's sender by the user's name, or else by the address."""
    if user is not None and user.is_known:
        return Author(user.name, None, pairs)
    return Author(None, address or None, pairs)


def lacks_authors(failure: Failure) -> bool:
    """Return whether the leader has refused a command because it was unsigned."""
    error = failure.value
    return isinstance(error, Overloaded) and error.cause is Cause.AUTHORS_MISSING


@define(eq=False)
class Authorship:
    """Signs one node's commands, and checks those of all nodes while it leads."""

    _server: RaftServer
    _store: KeyValueStore
    _time_of_day: Callable[[], float]
    #: The prefixes that unapplied entries choose, by log index, as known in a term.
    _appended: dict[int, str] = field(factory=dict, init=False)
    _term: int = field(default=0, init=False)

    def is_needed(self, command: bytes) -> bool:
        """Return whether this node knows that a command needs a signature."""
        return may_concern(command, self._store.lasting.prefixes)

    def sign(self, command: bytes, authors: FindAuthors) -> bytes:
        return with_authors(Authors(int(self._time_of_day()), authors()), command)

    def admit(self, command: bytes) -> None:
        """Check the command that is about to be appended, or raise ``Overloaded``."""
        core = self._server.consensus
        if core.current_term != self._term:
            self._term = core.current_term
            self._appended = {}
            first = max(self._server.last_applied, core.log.memory_index) + 1
            for entry in core.log.between(first, core.log.last_index):
                if isinstance(entry.payload, bytes):
                    self._record(entry.index, entry.payload)
        prefixes = self._store.lasting.prefixes
        if self._appended:
            applied = self._server.last_applied
            self._appended = {
                at: it for at, it in self._appended.items() if at > applied
            }
            prefixes += tuple(self._appended.values())
        # A signed command is of no known kind, so it passes.
        if may_concern(command, prefixes):
            message = "this node has not yet applied a new kept prefix; try again"
            raise Overloaded(message, Cause.AUTHORS_MISSING)
        if command[:1] == VERSIONED:
            self._record(core.log.last_index + 1, command)

    def _record(self, log_index: int, command: bytes) -> None:
        if kind_of(command) is KeepHistory:
            choice = decode_command(command)
            assert isinstance(choice, KeepHistory)
            self._appended[log_index] = choice.prefix
