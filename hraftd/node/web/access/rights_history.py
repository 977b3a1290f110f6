"""
Since which index each user of a secure cluster has had the right to read some keys.

A node remembers replaced values, for watches and for reads at an earlier index. It must
not show them to a user who could not have read them at the time. So it records each
change of a user's rights with an index, and with what the user could read before.

*The cluster's users* change with a log entry, whose index is the same on every node.
Nothing is stored about that. After a restart the node applies those entries again, and
it knows no replaced value from before its snapshot.

*A users file* changes outside the log, perhaps while the node lags. So the node then
catches up with the leader, and takes the index that it has reached. It keeps these
records in a marker file, because the replaced values come back with its log. Without
that file, as on a new member, all users count as new.
"""

from __future__ import annotations

from collections import defaultdict
from contextlib import suppress
from typing import TYPE_CHECKING

import msgspec
from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater

from hraftd.common.parsing import ReadLevel
from hraftd.node.gateway.reads import Consistency
from hraftd.security.rights import PrefixRights
from hraftd.security.users import ADMIN, User
from hraftd.server.requests.refusals import Refusal

if TYPE_CHECKING:
    from collections.abc import Callable, Container, Mapping

    from twisted.internet.interfaces import IReactorTime

    from hraftd.common.markers import MarkerFile
    from hraftd.node.gateway.gateway import Gateway
    from hraftd.security.credentials import NodeSecurity
    from hraftd.server.raft_server import RaftServer

#: Returns whether a user's rights allow a read.
type Covers = Callable[[User], bool]

#: How many changes are kept for a user, who counts as new at the oldest of them.
_KEPT = 32

#: How often a node that is being added checks whether it can catch up.
_JOINING_SECONDS = 0.005

_FORMAT = 1


class _Prefixes(msgspec.Struct, frozen=True):
    """What one of a user's passwords may read."""

    read: tuple[str, ...]
    deny: tuple[str, ...]


class _Change(msgspec.Struct):
    #: ``None`` until the node has caught up after reading its file.
    index: int | None
    before: frozenset[_Prefixes] = frozenset()


class _Reader(msgspec.Struct):
    """One user, with all of their passwords."""

    digests: set[str] = msgspec.field(default_factory=set)
    rights: frozenset[_Prefixes] = frozenset()
    #: The oldest first.
    changes: list[_Change] = msgspec.field(default_factory=list)


class _Saved(msgspec.Struct):
    """The content of the marker file."""

    format: int
    cluster: str | None
    readers: dict[str, _Reader]


class RightsHistory:
    """One node's record of when its users got their rights."""

    def __init__(
        self,
        security: NodeSecurity,
        gateway: Gateway,
        server: RaftServer,
        clock: IReactorTime,
        marker: MarkerFile,
    ) -> None:
        """Follow the users from now on. The server must not have applied entries."""
        self._security = security
        self._gateway = gateway
        self._server = server
        self._clock = clock
        self._marker = marker
        self._readers = self._load()
        #: The users that those records describe, by their passwords' digests.
        self._users: dict[str, User] = {}
        #: The changes that have no index yet.
        self._pending: list[_Change] = []
        self._is_unsaved = self._is_settling = False
        # A marker in place of the users says nothing about the time before adoption.
        if gateway.store.users or not security.current.file.is_marker:
            self._follow()
        security.on_change(self._follow)
        server.on_change(self._poll)

    def since(self, user: User | None, covers: Covers) -> int | None:
        """
        Return the index since which a user has been allowed a read, without a break.

        :return: ``None`` if that is not known yet; see :meth:`until_known`.
        """
        if user is None or user.name == ADMIN:
            return 0
        if (reader := self._readers.get(user.name)) is None:
            # The user has been removed since the request was checked.
            return self._gateway.applied_index
        for change in reversed(reader.changes):
            before = (PrefixRights(it.read, deny=it.deny) for it in change.before)
            if not any(covers(User(user.name, rights)) for rights in before):
                return change.index
        return 0

    def hides(self, user: User | None, covers: Covers, prefix: str, index: int) -> bool:
        """Return whether a user must not see a prefix as it was at an applied index."""
        applied = self._gateway.applied_index
        since = self.since(user, covers)
        history = self._gateway.history
        history.complete_after(applied)
        return not history.is_unchanged(
            prefix, index, applied if since is None else since
        )

    def without_break(self, covers: Covers) -> Covers:
        """
        Return a stricter test, for a watch that begins now.

        A node that catches up can take a right away and give it back between two
        checks. The watch must not show what happened in between.
        """
        began = self._gateway.applied_index

        def has_kept_right(user: User) -> bool:
            since = self.since(user, covers)
            return covers(user) and since is not None and since <= began

        return has_kept_right

    async def until_known(self, user: User | None, covers: Covers) -> None:
        """Catch up until :meth:`since` has an answer, or raise a ``Refusal``."""
        while self.since(user, covers) is None:
            await self._settle()

    def _follow(self) -> None:
        store = self._gateway.store
        index = None if store.users is None else store.users_set_at
        if index is not None:
            # The cluster has adopted the file, or else its users no longer matter.
            self._set_index(self._pending, index)
        users = self._security.current.users
        before, self._users = self._users, {"-": users.anyone, **users.by_digest}
        if index == 0:
            self._readers = _readers_of(self._users, skipped=())
            return
        earlier = self._readers
        # This runs in one turn of the reactor, and most changes concern one user.
        same = _unchanged_names(before, self._users)
        changed = _readers_of(self._users, skipped=same)
        self._readers = {name: earlier[name] for name in same} | changed
        for name, reader in changed.items():
            old = earlier.get(name)
            if old is None or old.digests.isdisjoint(reader.digests):
                # Only the name may be the same.
                old = _Reader()
            reader.changes = old.changes
            if reader.rights != old.rights:
                reader.changes.append(_Change(index, old.rights))
                if index is None:
                    self._pending.append(reader.changes[-1])
            if len(reader.changes) > _KEPT:
                del reader.changes[0]
                reader.changes[0].before = frozenset()
        self._is_unsaved = index is None
        self._poll()

    def _poll(self) -> None:
        if self._pending:
            if self._server.running and not self._is_settling:
                Deferred.fromCoroutine(self._try_to_settle())
        elif self._is_unsaved:
            self._is_unsaved = False
            saved = _Saved(_FORMAT, self._server.cluster_id, self._readers)
            self._marker.try_to_set(msgspec.json.encode(saved).decode())

    async def _try_to_settle(self) -> None:
        self._is_settling = True
        try:
            # A new member serves its first clients long before the next poll.
            while self._is_joining:
                await deferLater(self._clock, _JOINING_SECONDS)
            with suppress(Refusal):
                await self._settle()
        finally:
            self._is_settling = False

    @property
    def _is_joining(self) -> bool:
        server = self._server
        has_leader = server.consensus.leader_id is not None
        return bool(server.running) and has_leader and not server.health.is_member

    async def _settle(self) -> None:
        """Give the pending changes an index that is later than all writes so far."""
        changes = [*self._pending]
        await self._gateway.until_fresh(Consistency(ReadLevel.LINEARIZABLE))
        self._set_index(changes, self._gateway.applied_index)
        self._poll()

    def _set_index(self, changes: list[_Change], index: int) -> None:
        for change in changes:
            if change.index is None:
                change.index = index
        self._pending = [it for it in self._pending if it.index is None]

    def _load(self) -> dict[str, _Reader]:
        """Return the saved records, unless they are damaged or another cluster's."""
        with suppress(msgspec.DecodeError, UnicodeDecodeError):
            saved = msgspec.json.decode(self._marker.read() or b"", type=_Saved)
            if (saved.format, saved.cluster) == (_FORMAT, self._server.cluster_id):
                return saved.readers
        return {}


def _unchanged_names(before: Mapping[str, User], after: Mapping[str, User]) -> set[str]:
    """Return the users whose lines have not been added, removed or parsed again."""
    added = {it.name for digest, it in after.items() if before.get(digest) is not it}
    removed = {it.name for digest, it in before.items() if after.get(digest) is not it}
    return {it.name for it in after.values()} - added - removed - {ADMIN}


def _readers_of(
    users: Mapping[str, User], skipped: Container[str]
) -> dict[str, _Reader]:
    readers = defaultdict[str, _Reader](_Reader)
    for digest, user in users.items():
        if user.name != ADMIN and user.name not in skipped:
            rights = user.rights.own_api
            readers[user.name].digests.add(digest)
            readers[user.name].rights |= {_Prefixes(rights.read, rights.deny)}
    return dict(readers)
