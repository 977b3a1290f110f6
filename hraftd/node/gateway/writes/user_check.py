"""
Keeps a user's write out of the log once that user's removal is in the log.

A write is authorised by the node that receives it, whose users may be out of date. The
write may then wait in a queue, in a frozen process or in the network. So its user
travels with it, and there are two more checks:

1. Just before it sends a command, the node checks that the users of its writes are
   unchanged in its own state. The command is sent with that state's revision of the
   users, which is not stored in the log.
2. The leader refuses a revision older than the latest that it has *appended*. A new
   leader first applies the entries of earlier terms.

After such a refusal, the sender catches up and repeats both steps. A change of the
users therefore delays other users' writes briefly, but does not fail them.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Protocol

from attrs import define, field

from hraftd.common.causes import Cause
from hraftd.errors import Overloaded
from hraftd.node.kv.codec import decode_command, kind_of
from hraftd.node.kv.commands import SetUsers

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from twisted.python.failure import Failure

    from hraftd.node.kv.store import KeyValueStore
    from hraftd.server.raft_server import RaftServer

#: Why a write is refused by its own node.
USER_CHANGED = "the user was changed or removed while the request was waiting"


class Writer(Protocol):
    """A view of :class:`hraftd.security.users.User`, on whose behalf a write runs."""

    @property
    def name(self) -> str: ...
    @property
    def is_known(self) -> bool: ...
    @property
    def credential(self) -> str | bytes: ...


def has_outdated_users(failure: Failure) -> bool:
    """Return whether the leader has newer users than those that allowed a command."""
    error = failure.value
    return isinstance(error, Overloaded) and error.cause is Cause.USERS_OUTDATED


@define(eq=False)
class UserCheck:
    """The checks of one node, both for its own clients and as the leader."""

    _server: RaftServer
    _store: KeyValueStore
    _find: Callable[[str | bytes], Writer | None] = field(
        default=lambda _: None, init=False
    )
    #: The highest revision in the unapplied entries, and the term and the index of the
    #: last entry that has one.
    _appended: int = field(default=0, init=False)
    _appended_term: int = field(default=0, init=False)
    _appended_index: int = field(default=0, init=False)

    # On the node that receives a write.

    def look_up_with(self, find: Callable[[str | bytes], Writer | None]) -> None:
        """Register the lookup of a credential's user, which must follow the store."""
        self._find = find

    def is_current(self, user: Writer | None) -> bool:
        """Return whether a user still exists, and has the same rights."""
        if user is None or not user.credential:
            return True
        found = self._find(user.credential)
        return found is user or found == user

    def revision_for(self, users: Iterable[Writer]) -> int | None:
        """
        Return the revision to send with a command; ``None`` if no user depends on it.

        :raises Overloaded: if any of the users has changed.
        """
        revision = None
        for user in users:
            if not self.is_current(user):
                raise Overloaded(f"{USER_CHANGED}; try again", Cause.USER_CHANGED)
            if user.credential:
                revision = self._store.users_revision
        return revision

    # On the leader.

    def admit(self, command: bytes, revision: int | None) -> None:
        """Check the command that is about to be appended, or raise ``Overloaded``."""
        if revision is not None and revision < self._latest_revision:
            raise Overloaded(
                "this node has not yet applied a change of the users; try again",
                Cause.USERS_OUTDATED,
            )
        if kind_of(command) is SetUsers:
            change = decode_command(command)
            assert isinstance(change, SetUsers)
            consensus = self._server.consensus
            self._appended = max(self._latest_revision, change.users.revision)
            self._appended_term = consensus.current_term
            self._appended_index = consensus.log.last_index + 1

    @property
    def _latest_revision(self) -> int:
        """The highest revision that the users can have at the end of the log."""
        if self._appended and (
            self._appended_index <= self._server.last_applied
            or self._appended_term != self._server.consensus.current_term
        ):
            self._appended = 0
        return max(self._appended, self._store.users_revision)
