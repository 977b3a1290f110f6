"""
Reads and replaces the users of a secure cluster.

The first change *adopts* the nodes' ``users`` file (:mod:`hraftd.security.adoption`),
because only a change could make their copies differ. Copies are never merged, since
that would revive removed users.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from hraftd.node.gateway.forwarding import OnFollower
from hraftd.node.gateway.reads import Consistency, ReadLevel
from hraftd.node.kv.commands import SetUsers
from hraftd.node.kv.users import StoredUsers
from hraftd.security.adoption import digest_of, password_digests
from hraftd.security.errors import SecurityError
from hraftd.security.users import ADMIN, Users
from hraftd.server.requests.error_codes import ErrorCode
from hraftd.server.requests.refusals import Refusal, invalid, unavailable

if TYPE_CHECKING:
    from hraftd.node.web.context import SiteContext
    from hraftd.security.users import User

#: The limit on the text. Every change puts all of it into the log.
MAX_USERS_BYTES = 4 << 20

_LINEARIZABLE = Consistency(ReadLevel.LINEARIZABLE)
_TOKEN_SECRET_BYTES = 32


class UsersText(NamedTuple):
    """The users of a node; see :class:`~hraftd.node.kv.users.StoredUsers`."""

    revision: int
    text: str
    file_text: str

    @property
    def version(self) -> str:
        """Identifies the text. Revision 0 alone would not, since files can change."""
        return f"{self.revision}-{digest_of(self.text)}"


class UserChanges:
    """Changes the users through one node."""

    def __init__(self, context: SiteContext) -> None:
        self._context = context
        self._gateway = context.gateway

    def check_secure(self) -> None:
        """Raise a refusal unless this node has such users. Call this first."""
        if self._context.file_users is None:
            raise Refusal(
                ErrorCode.PATH_NOT_FOUND, "this node has no security directory"
            )

    @property
    def current(self) -> UsersText:
        """The users that this node has applied, or else those of its file."""
        file_users = self._context.file_users
        assert file_users is not None
        if (stored := self._gateway.store.users) is not None:
            return UsersText(stored.revision, stored.text, stored.file_text)
        text = file_users.security.current.file.text or ""
        return UsersText(0, text, text)

    async def prepare(self, version: str, text: str) -> UsersText:
        """
        Check a new text, and return the users that it would replace.

        :raises Refusal: a 412 if they do not have this version.
        """
        if len(text.encode()) > MAX_USERS_BYTES:
            limit = f"{MAX_USERS_BYTES >> 20} MiB"
            raise Refusal(ErrorCode.TOO_LARGE, f"the users may take at most {limit}")
        file_users = self._context.file_users
        assert file_users is not None
        try:
            Users.parse(text, (), file_users.security.current.users)
        except SecurityError as error:
            raise invalid(str(error)) from None
        await self._gateway.until_fresh(_LINEARIZABLE)
        before = self.current
        if before.version != version:
            raise _conflict()
        return before

    async def replace(self, before: UsersText, text: str, author: User) -> None:
        """Make a change that :meth:`prepare` has checked, or raise a refusal."""
        if before.revision:
            users = StoredUsers(before.revision + 1, text, author.name)
        else:
            await self._check_same_files(before.text)
            users = self._first(text, author.name, before.text)
        if not await self._write(users, author):
            raise _conflict()

    async def _check_same_files(self, text: str) -> None:
        """Raise a refusal unless every member that responds reads this text."""
        server = self._context.server
        members = server.configuration.servers
        others = [it.http for it in members if it.http and it.id != server.server_id]
        differing = [
            status.me.id
            for status in await self._context.members.statuses_of(others)
            # A member that has applied a rival change reports a higher revision.
            if status.users_revision in (0, None)
            and status.users not in (None, digest_of(text))
        ]
        if differing:
            raise unavailable(
                ErrorCode.NOT_READY,
                f"the users file of {', '.join(differing)} differs from that of "
                f"{server.server_id}; copy the right one to every node, so that the "
                "cluster can take it over",
            )

    async def restore(self, theirs: StoredUsers, author: User | None) -> str | None:
        """
        Adopt a backup's users, unless this cluster has its own; return any warning.

        Call this before the backup's keys become visible: the nodes' files may still
        have users who were removed later.
        """
        if self._context.file_users is None:
            return (
                "the backup's users were not restored, since the cluster is not secure"
            )
        ours = self.current
        in_file = password_digests(ours.text)
        in_backup = password_digests(theirs.text) | password_digests(theirs.file_text)
        is_unrelated = bool(in_file) and in_file.isdisjoint(in_backup)
        if not (ours.revision or is_unrelated):
            name = ADMIN if author is None else author.name
            if await self._write(
                self._first(theirs.text, name, theirs.file_text), author
            ):
                return (
                    "the users are now those of the backup, so repeat any later "
                    "removal or change of rights"
                )
        if self.current.text == theirs.text:
            return None
        return "the cluster has kept its own users, which differ from the backup's"

    def _first(self, text: str, author: str, file_text: str) -> StoredUsers:
        secret = self._gateway.rng.randbytes(_TOKEN_SECRET_BYTES).hex()
        return StoredUsers(1, text, author, file_text, secret)

    async def _write(self, users: StoredUsers, author: User | None) -> bool:
        """Return whether the users have been replaced."""
        command = SetUsers(users)
        written = await self._gateway.write(command, OnFollower.FORWARD, user=author)
        return written.result is True


def _conflict() -> Refusal:
    return Refusal(
        ErrorCode.PRECONDITION_FAILED,
        "the users have changed since they were read; read them again",
        # Clients expect these fields in every 412.
        value=None,
        index=None,
    )
