"""
Builds the transaction that reverts one write, or says why there is none.

The client sends that transaction like any other, so rights, retries, the quota, the
audit log and the history itself apply to it.
"""

from __future__ import annotations

import json
from typing import TYPE_CHECKING

from hraftd.common.parsing import quote_briefly
from hraftd.node.kv.lasting.reading import (
    is_complete_from,
    is_in_force,
    write_id,
    writes_at,
)
from hraftd.node.web.parsing.operations import value_and_index
from hraftd.server.requests.error_codes import ErrorCode
from hraftd.server.requests.refusals import Refusal

if TYPE_CHECKING:
    from collections.abc import Sequence

    from hraftd.node.kv.lasting.table import Change
    from hraftd.node.kv.store import KeyValueStore
    from hraftd.security.users import User

#: How many of the writes that share an index an error names.
_NAMED_WRITES = 10


def undoable_write(
    store: KeyValueStore, name: str, index: int, user: User | None
) -> list[Change]:
    """Return the changes of a write, or raise a ``Refusal`` if it cannot be undone."""
    writes = {
        found: changes
        for found, changes in writes_at(store, index).items()
        if user is None or all(user.may_read(it.key) for it in changes)
    }

    def refusal(reason: str) -> Refusal:
        return Refusal(ErrorCode.HISTORY_CONFLICT, f"cannot undo {name}: {reason}")

    if not writes:
        raise refusal(
            "the lasting history has no such write; it changed no key under a kept "
            "prefix, or was too large, or is too old, or you may not read all its keys"
        )
    if (changes := writes.get(name)) is None:
        names = ", ".join(
            f"{found} ({quote_briefly(some[0].key)})"
            for found, some in [*writes.items()][:_NAMED_WRITES]
        )
        raise refusal(
            "writes that share an index are numbered, so name the one that you mean; "
            f"the history has {names}"
        )
    if not changes[0].total:
        raise refusal(
            "the write also changed what the history does not keep: keys outside the "
            "kept prefixes, or values with a TTL"
        )
    for change in changes:
        if not is_in_force(store, change):
            raise Refusal(
                ErrorCode.PRECONDITION_FAILED,
                f"cannot undo {name}: {quote_briefly(change.key)} has changed since",
                **value_and_index(store.get(change.key)),  # type: ignore[arg-type]
            )
    if not is_complete_from(store, changes):
        raise refusal(
            "the history of its keys is incomplete from then on, because of its "
            "limits, an erasure, a restore or a recovery"
        )
    return changes


def reverting(
    store: KeyValueStore, changes: Sequence[Change], max_body_bytes: int
) -> dict[str, object]:
    """
    Return the body for ``POST /txn`` that reverts changes that are in force.

    :raises Refusal: if that route would refuse the body for its size.
    """
    conditions: list[object] = []
    operations: list[object] = []
    for change in changes:
        key = change.key
        found = store.get(key)
        conditions.append(
            {"key": key, "index": found.index}
            if found
            else {"key": key, "exists": False}
        )
        operations.append(
            {"delete": key}
            if change.old is None
            else {"set": key, "value": change.old.decode()}
        )
    body: dict[str, object] = {"if": conditions, "then": operations}
    # JSON's escapes make a value up to six times as long as it is in the history.
    if len(json.dumps(body, ensure_ascii=False).encode()) > max_body_bytes:
        raise Refusal(
            ErrorCode.HISTORY_CONFLICT,
            f"cannot undo {write_id(changes[0])}: its old values exceed the "
            f"{max_body_bytes} bytes of one transaction; `hraftd export PREFIX --at "
            f"{changes[0].index - 1}` shows them",
        )
    return body
