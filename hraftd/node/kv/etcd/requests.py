"""
The requests of etcd's API, using etcd's field names.

They are decoded from a client's JSON and stored in the log as MessagePack, so no field
may ever change its name or meaning.
"""

from __future__ import annotations

from typing import Annotated

import msgspec

Int64 = Annotated[int, msgspec.Meta(ge=-(2**63), le=2**63 - 1)]

#: Once the state requires this wire version, leases can have negative ids, and a
#: request can delete any number of keys.
FULL_ETCD_VERSION = 5

#: An enumeration member. etcd accepts its name or its number; see :func:`name_in`.
_Member = str | int


def name_in(member: _Member, *names: str) -> str:
    """
    Return the name of an enum value that is given by name or by number.

    :raises ValueError: if it is neither a valid name nor a valid number.
    """
    if isinstance(member, str) and member in names:
        return member
    if isinstance(member, int) and 0 <= member < len(names):
        return names[member]
    raise ValueError(f"{member!r:.40} is not one of {', '.join(names)}")


class Fields(msgspec.Struct, forbid_unknown_fields=True, omit_defaults=True):
    """The base class of all requests. On its own, it is a request with no fields."""


class Keys(Fields):
    """One key, or the keys from ``key`` up to but not including ``range_end``."""

    key: bytes = b""
    range_end: bytes = b""


class Range(Keys):
    """Read a key or a range of keys."""

    limit: Int64 = 0
    revision: Int64 = 0
    sort_order: _Member = "NONE"
    sort_target: _Member = "KEY"
    serializable: bool = False
    keys_only: bool = False
    count_only: bool = False
    min_mod_revision: Int64 = 0
    max_mod_revision: Int64 = 0
    min_create_revision: Int64 = 0
    max_create_revision: Int64 = 0

    def __post_init__(self) -> None:
        if self.sort_order != "NONE" or self.sort_target != "KEY":
            self.sort_order = name_in(self.sort_order, "NONE", "ASCEND", "DESCEND")
            self.sort_target = name_in(
                self.sort_target, "KEY", "VERSION", "CREATE", "MOD", "VALUE"
            )


class Put(Fields):
    """Set a key."""

    key: bytes = b""
    value: bytes = b""
    lease: Int64 = 0
    prev_kv: bool = False
    ignore_value: bool = False
    ignore_lease: bool = False


class DeleteRange(Keys):
    """Delete a key or a range of keys."""

    prev_kv: bool = False


_TARGETS = "VERSION", "CREATE", "MOD", "VALUE", "LEASE"
_RESULTS = "EQUAL", "GREATER", "LESS", "NOT_EQUAL"


class Compare(Keys):
    """A condition of a transaction."""

    target: _Member = "VERSION"
    result: _Member = "EQUAL"
    version: Int64 = 0
    create_revision: Int64 = 0
    mod_revision: Int64 = 0
    value: bytes = b""
    lease: Int64 = 0

    def __post_init__(self) -> None:
        # Every node decodes every transaction, whose members are names by then.
        if self.target not in _TARGETS or self.result not in _RESULTS:
            self.target = name_in(self.target, *_TARGETS)
            self.result = name_in(self.result, *_RESULTS)


class Operation(Fields):
    """One operation in a transaction. Exactly one of the requests is set."""

    request_range: Range | None = None
    request_put: Put | None = None
    request_delete_range: DeleteRange | None = None
    request_txn: Txn | None = None

    def __post_init__(self) -> None:
        missing = (
            (self.request_range is None)
            + (self.request_put is None)
            + (self.request_delete_range is None)
            + (self.request_txn is None)
        )
        if missing != 3:
            raise ValueError("each operation must contain exactly one request")

    @property
    def request(self) -> KeyRequest:
        found = (
            self.request_put
            or self.request_range
            or self.request_delete_range
            or self.request_txn
        )
        assert found is not None
        return found


class Txn(Fields):
    """Run ``success`` if every comparison holds, and ``failure`` otherwise."""

    compare: list[Compare] = []
    success: list[Operation] = []
    failure: list[Operation] = []


KeyRequest = Range | Put | DeleteRange | Txn


class Grant(Fields):
    """Create a lease with a TTL in seconds."""

    ID: Int64 = 0
    TTL: Int64 = 0


class KeepAlive(Fields):
    """Renew a lease."""

    ID: Int64 = 0


class Revoke(Fields):
    """Delete a lease and its keys."""

    ID: Int64 = 0


class TimeToLive(Fields):
    """Read a lease's remaining TTL, and optionally its keys."""

    ID: Int64 = 0
    keys: bool = False


class ListLeases(Fields):
    pass


class Sweep(Fields):
    """Delete the keys left behind by an expired lease. This is specific to hraftd."""

    #: The lease id, as it appears in key names.
    lease: str


WriteRequest = Put | DeleteRange | Txn | Grant | KeepAlive | Revoke | Sweep
Request = WriteRequest | Range | TimeToLive | ListLeases
