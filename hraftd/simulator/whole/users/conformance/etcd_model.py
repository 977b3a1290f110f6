"""
A plain model of etcd's keys and leases.

Requests and responses are dictionaries with etcd's field names, in which numbers are
numbers and bytes are bytes. As in a protocol buffer, empty fields are left out.
"""

from __future__ import annotations

import operator
from typing import Any

type Message = dict[str, Any]

#: gRPC's status codes.
INVALID_ARGUMENT = 3
NOT_FOUND = 5
FAILED_PRECONDITION = 9
OUT_OF_RANGE = 11

COMPACTED = OUT_OF_RANGE, "mvcc: required revision has been compacted"

_FIELDS = {
    "KEY": "key",
    "VERSION": "version",
    "CREATE": "create_revision",
    "MOD": "mod_revision",
    "VALUE": "value",
    "LEASE": "lease",
}
_RELATIONS = {
    "EQUAL": operator.eq,
    "GREATER": operator.gt,
    "LESS": operator.lt,
    "NOT_EQUAL": operator.ne,
}


class Refused(Exception):
    """A request fails with a gRPC code and a message, and changes nothing."""


def sparse(**fields: object) -> Message:
    return {name: value for name, value in fields.items() if value}


def covers(request: Message, key: bytes) -> bool:
    """Return whether a request's key or range includes a key."""
    first = request["key"]
    end = request.get("range_end")
    return bool(first <= key and (end == b"\0" or key < end) if end else key == first)


def field_of(message: Message, target: str) -> Any:
    return message.get(_FIELDS[target], b"" if target == "VALUE" else 0)


def _check_valid(kind: str, request: Message) -> None:
    """Raise ``Refused`` if a request is invalid regardless of the stored keys."""
    if kind != "txn" and not request.get("key"):
        raise Refused(INVALID_ARGUMENT, "key is not provided")
    if request.get("ignore_value") and request.get("value"):
        raise Refused(INVALID_ARGUMENT, "value is provided")
    if request.get("ignore_lease") and request.get("lease"):
        raise Refused(INVALID_ARGUMENT, "lease is provided")
    for branch in ("success", "failure"):
        for inner in _operations(request, branch):
            _check_valid(*inner)


def _operations(txn: Message, branch: str) -> list[tuple[str, Message]]:
    operations = (each.items() for each in txn.get(branch, ()))
    return [(name.removeprefix("request_"), inner) for [(name, inner)] in operations]


def _writes(kind: str, request: Message) -> list[tuple[str, Message]]:
    """
    Return the puts and deletes that a request may make.

    :raises Refused: if one branch puts a key twice, or both puts and deletes it.
    """
    if kind != "txn":
        return [] if kind == "range" else [(kind, request)]
    writes: list[tuple[str, Message]] = []
    for branch in ("success", "failure"):
        earlier: list[tuple[str, Message]] = []
        for operation in _operations(request, branch):
            later = _writes(*operation)
            for a, b in ((a, b) for a in earlier for b in later):
                (kind, put), (_, other) = (a, b) if a[0] == "put" else (b, a)
                if kind == "put" and covers(other, put["key"]):
                    raise Refused(
                        INVALID_ARGUMENT, "duplicate key given in txn request"
                    )
            earlier += later
        writes += earlier
    return writes


class EtcdModel:
    """
    The keys and leases of one round.

    :ivar revision: the latest revision that a response has shown.
    :ivar compacted: the revision of the round's latest compaction.
    :ivar past: the keys as they were at each such revision.
    :ivar events: all changes, as a watch with ``prev_kv`` reports them.
    """

    def __init__(self) -> None:
        self.keys: dict[bytes, Message] = {}
        self.leases: dict[int, int] = {}
        self.revision = self.compacted = 0
        self.past: dict[int, dict[bytes, Message]] = {}
        self.events: list[Message] = []

    def settle(self) -> None:
        self.past[self.revision] = dict(self.keys)

    def evaluate(self, kind: str, request: Message) -> Message:
        """Return the response to a range, a put, a delete or a transaction."""
        _check_valid(kind, request)
        _writes(kind, request)
        if kind == "put":
            self._check_lease(request)
        before = dict(self.keys)
        chosen = self._chosen(kind, request, before)
        for put in (each for kind, each in chosen if kind == "put"):
            keeps = put.get("ignore_value") or put.get("ignore_lease")
            if keeps and put["key"] not in self.keys:
                raise Refused(INVALID_ARGUMENT, "key not found")
            self._check_lease(put)
        if any(
            each.get("revision", 0) > max(self.past, default=0) for _, each in chosen
        ):
            raise Refused(OUT_OF_RANGE, "mvcc: required revision is a future revision")
        if any(0 < each.get("revision", 0) < self.compacted for _, each in chosen):
            raise Refused(*COMPACTED)
        return self._run(kind, request, before)

    def _check_lease(self, put: Message) -> None:
        if put.get("lease") and put["lease"] not in self.leases:
            raise Refused(NOT_FOUND, "requested lease not found")

    def _chosen(
        self, kind: str, request: Message, before: dict[bytes, Message]
    ) -> list[tuple[str, Message]]:
        if kind != "txn":
            return [(kind, request)]
        operations = _operations(request, _branch(request, before))
        return [each for inner in operations for each in self._chosen(*inner, before)]

    def _run(
        self, kind: str, request: Message, before: dict[bytes, Message]
    ) -> Message:
        if kind == "range":
            return self._range(request)
        if kind == "put":
            return self._put(request)
        if kind == "delete_range":
            gone = [self._delete(k) for k in sorted(self.keys) if covers(request, k)]
            return sparse(deleted=len(gone), prev_kvs=request.get("prev_kv") and gone)
        branch = _branch(request, before)
        responses = [
            {f"response_{kind}": self._run(kind, inner, before)}
            for kind, inner in _operations(request, branch)
        ]
        return sparse(succeeded=branch == "success", responses=responses)

    def _put(self, put: Message) -> Message:
        old = self.keys.get(put["key"], {})
        new = self.keys[put["key"]] = sparse(
            key=put["key"],
            create_revision=old.get("create_revision", self.revision),
            mod_revision=self.revision,
            version=old.get("version", 0) + 1,
            value=(old if put.get("ignore_value") else put).get("value"),
            lease=(old if put.get("ignore_lease") else put).get("lease"),
        )
        self.events.append(sparse(kv=new, prev_kv=old))
        return sparse(prev_kv=put.get("prev_kv") and old)

    def _delete(self, key: bytes) -> Message:
        old = self.keys.pop(key)
        gone = {"key": key, "mod_revision": self.revision}
        self.events.append({"type": "DELETE", "kv": gone, "prev_kv": old})
        return old

    def _range(self, request: Message) -> Message:
        keys = self.past[request["revision"]] if request.get("revision") else self.keys
        found = [keys[key] for key in sorted(keys) if covers(request, key)]
        count = len(found)
        limit = request.get("limit") or len(found)
        if request.get("count_only"):
            return sparse(count=count)
        bounds = {k: v for k, v in request.items() if k.startswith(("min_", "max_"))}
        for name, bound in bounds.items():
            holds = operator.ge if name.startswith("min_") else operator.le
            found = [each for each in found if holds(each[name[4:]], bound)]
        order = request.get("sort_order")
        target = request.get("sort_target", "KEY")
        if order is None and not bounds:
            # etcd then sorts only the keys that it has fetched to fill the limit.
            found = found[: limit + 1]
        found.sort(key=lambda each: field_of(each, target), reverse=order == "DESCEND")
        if request.get("keys_only"):
            found = [sparse(**(each | {"value": b""})) for each in found]
        return sparse(kvs=found[:limit], more=len(found) > limit, count=count)

    def attached(self, lease: int) -> list[bytes]:
        return sorted(k for k, each in self.keys.items() if each.get("lease") == lease)

    def revoke(self, lease: int) -> Message:
        if self.leases.pop(lease, None) is None:
            raise Refused(NOT_FOUND, "requested lease not found")
        for key in self.attached(lease):
            self._delete(key)
        return {}


def _branch(txn: Message, keys: dict[bytes, Message]) -> str:
    """
    Return the branch that a transaction takes: ``success`` or ``failure``.

    :param keys: the keys before any write, which even a nested transaction compares.
    """
    for compare in txn.get("compare", ()):
        target = compare["target"]
        relation = _RELATIONS[compare["result"]]
        found = [each for key, each in keys.items() if covers(compare, key)]
        if not found and target == "VALUE":
            return "failure"
        for each in found or [{}]:
            if not relation(field_of(each, target), field_of(compare, target)):
                return "failure"
    return "success"
