"""
The users and roles of a secure cluster, which the store keeps beside its keys.

They are the text of a ``users`` file (:mod:`hraftd.security.users`), which the store
does not parse. Only :class:`~hraftd.node.kv.commands.SetUsers` replaces them, and
nothing removes them, not even a restore.

The class is stored as MessagePack, in the log and in snapshots. That is format 1 of the
users, so no field may ever change its name or meaning.
"""

from __future__ import annotations

from typing import Annotated

import msgspec

from hraftd.common.encoding.entries import CodecError


class StoredUsers(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """One revision of the users."""

    #: Rises by one with each change. A cluster whose nodes read their files is at 0.
    revision: Annotated[int, msgspec.Meta(ge=1, le=2**62)]
    text: str
    #: The name of the user who made this change.
    author: str
    #: The text of the nodes' files when the cluster took the users over.
    file_text: str = ""
    #: Protects tokens if the administrator's password cannot; empty in a backup.
    token_secret: str = ""

    def __repr__(self) -> str:
        return f"<users at revision {self.revision}>"

    def encode(self) -> bytes:
        return msgspec.msgpack.encode(self)

    @classmethod
    def decode(cls, data: bytes) -> StoredUsers:
        """Return the users in a snapshot's item, or raise ``CodecError``."""
        try:
            return msgspec.msgpack.decode(data, type=cls)
        except (msgspec.DecodeError, UnicodeDecodeError) as error:
            raise CodecError("the users are malformed") from error

    def following(self, earlier: StoredUsers | None) -> StoredUsers:
        """Return these users with the fields that only the first revision sets."""
        if earlier is None:
            return self
        return msgspec.structs.replace(
            self, file_text=earlier.file_text, token_secret=earlier.token_secret
        )
