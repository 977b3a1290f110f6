"""What a user may do, in terms of the names under which keys are stored."""

from __future__ import annotations

from typing import TYPE_CHECKING, Protocol

from attrs import frozen

if TYPE_CHECKING:
    from hraftd.security.key_ranges import KeyRange

#: Where etcd's data is stored. Clients import this module, but not the etcd package.
ETCD_KEYS = "etcd/key/"
_ETCD_LEASES = "etcd/lease/"


class Rights(Protocol):
    """The questions that are asked of any user's rights."""

    @property
    def own_api(self) -> PrefixRights:
        """The rights in hraftd's own API. All other members concern etcd's API."""

    @property
    def may_use_etcd(self) -> bool:
        """Whether any request can be allowed."""

    @property
    def may_maintain(self) -> bool:
        """Whether to allow compactions, ``defrag`` and other maintenance calls."""

    def covers_leases(self, *, is_write: bool) -> bool:
        """Return whether leases may be inspected (or managed), whatever their keys."""

    def covers_name(self, name: str, *, is_write: bool) -> bool:
        """Return whether a key may be read (or written)."""

    def covers_range(self, keys: KeyRange, prefix: str, *, is_write: bool) -> bool:
        """Like :meth:`covers_name`, for a range and the prefix that its keys share."""

    def scope(self, *, is_write: bool) -> tuple[str, ...] | None:
        """Return the covered keys as the state machine needs them; ``None`` for all."""


@frozen
class PrefixRights:
    """:class:`Rights` to prefixes, one of which must cover all of a request's range."""

    #: The key prefixes that may be read, including all writable ones.
    read: tuple[str, ...] = ()
    write: tuple[str, ...] = ()
    #: The methods of a replicated class that may be called; an empty name for all.
    call: tuple[str, ...] = ()

    may_maintain = True

    @property
    def own_api(self) -> PrefixRights:
        return self

    @property
    def may_use_etcd(self) -> bool:
        return bool(self.read)

    def covers_leases(self, *, is_write: bool) -> bool:
        return self.covers_name(_ETCD_LEASES, is_write=is_write)

    def covers_name(self, name: str, *, is_write: bool) -> bool:
        return name.startswith(self.write if is_write else self.read)

    def covers_range(self, keys: KeyRange, prefix: str, *, is_write: bool) -> bool:
        return self.covers_name(prefix, is_write=is_write)

    def scope(self, *, is_write: bool) -> tuple[str, ...] | None:
        prefixes = self.write if is_write else self.read
        if ETCD_KEYS.startswith(prefixes):
            return None
        return tuple(prefix for prefix in prefixes if prefix.startswith(ETCD_KEYS))


NO_RIGHTS = PrefixRights()
ALL_RIGHTS = PrefixRights(("",), ("",), ("",))
