"""Evaluates range, put, delete and transaction requests, with etcd 3.4 semantics."""

from __future__ import annotations

from itertools import compress
from math import inf
from operator import attrgetter, eq, gt, lt, ne
from typing import TYPE_CHECKING, Any

from attrs import define, field

from hraftd.node.kv.etcd.errors import (
    EtcdError,
    future_revision,
    lease_not_found,
    revision_compacted,
)
from hraftd.node.kv.etcd.layout import (
    COMPACTED,
    LEASES,
    KeyValue,
    compacted_revision,
    name_of,
    omit_defaults,
    revisions_in,
    span_of,
)
from hraftd.node.kv.etcd.leases import check_attached
from hraftd.node.kv.etcd.requests import DeleteRange, Put, Range, Txn

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from hraftd.node.kv.etcd.layout import Response
    from hraftd.node.kv.etcd.leases import Prefixes
    from hraftd.node.kv.etcd.requests import Compare, KeyRequest
    from hraftd.node.kv.etcd.view import BulkState, Steps, View

#: How many keys may be sorted by a field other than the name. Sorting cannot yield.
MAX_SORTED = 50_000

#: The fields used for sorting and comparing. Keys and comparisons have the same
#: attribute names.
_TARGETS = {
    "KEY": attrgetter("key"),
    "VERSION": attrgetter("version"),
    "CREATE": attrgetter("create_revision"),
    "MOD": attrgetter("mod_revision"),
    "VALUE": attrgetter("value"),
    "LEASE": attrgetter("lease"),
}
_RELATIONS = {"EQUAL": eq, "GREATER": gt, "LESS": lt, "NOT_EQUAL": ne}

#: A key that does not exist, as comparisons see it.
MISSING = KeyValue(b"", b"", 0, 0, 0)


@define(eq=False)
class KeyEvaluation:
    """The evaluation of one etcd range, put, delete or transaction request."""

    _view: View
    #: The prefixes that the user may write; ``None`` if unrestricted.
    _writable: Prefixes
    #: Whether each transaction's comparisons hold, keyed by its :func:`id`.
    _succeeds: dict[int, bool] = field(factory=dict)

    def run(self, request: KeyRequest) -> Steps[Response]:
        """Evaluate a request, and return its response without the header."""
        if isinstance(request, Put):
            # etcd checks the lease before the key, but only outside a transaction.
            self._check_lease(request.lease)
            self._check_put(request)
            return self._put(request)
        # Like etcd, choose all branches first. A nested comparison therefore does not
        # see earlier writes, and a missing lease is reported before a wrong revision.
        chosen = yield from self._choose(request)
        for each in chosen:
            if isinstance(each, Put):
                self._check_put(each)
            if self._view.should_yield():
                yield
        for each in chosen:
            if isinstance(each, Range) and each.revision > 0:
                self._check_revision(each.revision)
        response = yield from self._execute(request)
        del response["header"]
        return response

    def _choose(self, request: KeyRequest) -> Steps[list[KeyRequest]]:
        """
        Choose the branch of each transaction, including nested ones.

        :return: the range, put and delete requests that will run, as a flat list.
        """
        if not isinstance(request, Txn):
            return [request]
        succeeds = True
        for compare in request.compare:
            succeeds = yield from self._holds(compare)
            if not succeeds:
                break
        self._succeeds[id(request)] = succeeds
        chosen: list[KeyRequest] = []
        for operation in request.success if succeeds else request.failure:
            chosen += yield from self._choose(operation.request)
            self._view.count(1)
            if self._view.should_yield():
                yield
        return chosen

    def _holds(self, compare: Compare) -> Steps[bool]:
        view = self._view
        names = yield from view.names(span_of(compare.key, compare.range_end))
        if view.should_yield():
            yield
        if not names:
            return satisfies(None, compare)
        for name in names:
            if not satisfies(view.key_value(name), compare):
                return False
            if view.should_yield():
                yield
        return True

    def _check_put(self, put: Put) -> None:
        view = self._view
        view.count(1)
        if (put.ignore_value or put.ignore_lease) and not view.get(name_of(put.key)):
            raise EtcdError(400, "key not found")
        if put.lease:
            self._check_lease(put.lease)
            # Otherwise the key would expire with a lease that this user cannot revoke.
            check_attached(view, str(put.lease), self._writable)

    def _check_lease(self, lease: int) -> None:
        if lease and self._view.get(f"{LEASES}{lease}") is None:
            raise lease_not_found()

    def _check_revision(self, revision: int) -> None:
        view = self._view
        if revision > view.revision:
            raise future_revision()
        if view.past is None:
            is_compacted = not view.is_unchanged_since(revision)
        else:
            is_compacted = revision < compacted_revision(view.state.get(COMPACTED))
        if is_compacted:
            raise revision_compacted()

    def _execute(self, request: KeyRequest) -> Steps[Response]:
        if isinstance(request, Txn):
            return (yield from self._txn(request))
        if isinstance(request, Put):
            response = self._put(request)
        elif isinstance(request, Range):
            response = yield from self._range(request)
        else:
            response = yield from self._delete_range(request)
        response["header"] = {"revision": str(self._view.header_revision)}
        return response

    def _txn(self, txn: Txn) -> Steps[Response]:
        succeeded = self._succeeds[id(txn)]
        responses = []
        for operation in txn.success if succeeded else txn.failure:
            request = operation.request
            response = yield from self._execute(request)
            responses.append({_RESPONSES[type(request)]: response})
            self._view.count(1)
            if self._view.should_yield():
                yield
        return {"header": {}, **omit_defaults(succeeded=succeeded, responses=responses)}

    def _put(self, put: Put) -> Response:
        view = self._view
        name = name_of(put.key)
        before = view.key_value(name)
        after = after_put(put, before, view.index)
        if put.ignore_value:
            # A small request must not fill memory with copies of large values.
            view.count_bytes(len(after.value))
        view.replace(name, before, after)
        return {"prev_kv": view.show(before)} if put.prev_kv and before else {}

    def _delete_range(self, delete: DeleteRange) -> Steps[Response]:
        span = span_of(delete.key, delete.range_end)
        count, previous = yield from self._view.delete_all(
            span, shows_previous=delete.prev_kv
        )
        return omit_defaults(deleted=count, prev_kvs=previous)

    def _range(self, fields: Range) -> Steps[Response]:
        view = self._view
        span = span_of(fields.key, fields.range_end)
        at = None
        # A command in the log must reach the same limits as in earlier releases.
        is_local = view.past is not None
        if fields.revision > 0 and view.past is not None:
            at = yield from view.past.rewind(view, fields.revision, span)
        is_by_key = fields.sort_target == "KEY" and not _has_filters(fields)
        is_descending = is_by_key and fields.sort_order == "DESCEND"
        wanted = _names_needed(fields)
        names, count = yield from view.first_names(span, wanted, at, is_descending)
        if fields.count_only:
            return omit_defaults(count=count)
        limit = fields.limit if fields.limit > 0 else count
        if is_local and _has_filters(fields) and fields.sort_target == "KEY":
            names = yield from self._filtered(names, fields, at, limit + 1)
        elif not is_by_key:
            names = yield from self._selected(names, fields, at)
        kvs, shown = yield from view.show_all(names[:limit], fields, at)
        return omit_defaults(kvs=kvs, more=len(names) > shown, count=count)

    def _filtered(
        self, names: list[str], fields: Range, at: BulkState | None, wanted: int
    ) -> Steps[list[str]]:
        """Return the first ``wanted`` names that pass the filters, in key order."""
        view = self._view
        passes = _filter_of(fields)
        passed = []
        for name in reversed(names) if fields.sort_order == "DESCEND" else names:
            each = view.key_value(name, at=at)
            assert each is not None
            if passes(each.create_revision, each.mod_revision):
                passed.append(name)
            if len(passed) == wanted:
                break
            if view.should_yield():
                yield
        return passed

    def _selected(
        self, names: list[str], fields: Range, at: BulkState | None
    ) -> Steps[list[str]]:
        """Filter key names, and sort at least those that the range ``fields`` shows."""
        view = self._view
        size = 1
        select = self._with_fields
        if fields.sort_target in ("CREATE", "MOD"):
            # Every waiter for a lock goes through the whole queue in this way.
            size = view.bulk_step
            select = self._with_revisions
        passed: list[str] = []
        targets: list[Any] = []
        for start in range(0, len(names), size):
            some, their_targets = select(names[start : start + size], fields, at)
            passed += some
            targets += their_targets
            if len(passed) > MAX_SORTED:
                raise EtcdError(
                    413, f"cannot sort more than {MAX_SORTED} keys in one request"
                )
            if view.should_yield():
                yield
        reverse = fields.sort_order == "DESCEND"
        if fields.limit == 1 and passed:
            first = targets.index(max(targets) if reverse else min(targets))
            passed.insert(0, passed.pop(first))
            return passed
        order = sorted(range(len(passed)), key=targets.__getitem__, reverse=reverse)
        return [*map(passed.__getitem__, order)]

    def _with_fields(
        self, names: list[str], fields: Range, at: BulkState | None
    ) -> tuple[Iterable[str], Iterable[Any]]:
        """Return a single name if it passes the filters, and its field to sort by."""
        [name] = names
        found = self._view.key_value(name, at=at)
        assert found is not None
        if not _filter_of(fields)(found.create_revision, found.mod_revision):
            return [], []
        if fields.sort_target == "VALUE":
            self._view.count_bytes(len(found.value))
        return names, [_TARGETS[str(fields.sort_target)](found)]

    def _with_revisions(
        self, names: list[str], fields: Range, at: BulkState | None
    ) -> tuple[Iterable[str], Iterable[Any]]:
        """Like :meth:`_with_fields`, for many names and a sort by revision."""
        records = self._view.records(names, at)
        created, changed = revisions_in(records, signed=self._view.is_full_etcd)
        targets = created if fields.sort_target == "CREATE" else changed
        if not _has_filters(fields):
            return names, targets
        passes = [*map(_filter_of(fields), created, changed, strict=False)]
        return compress(names, passes), compress(targets, passes)


_RESPONSES = {
    Range: "response_range",
    Put: "response_put",
    DeleteRange: "response_delete_range",
    Txn: "response_txn",
}


def after_put(put: Put, before: KeyValue | None, index: int) -> KeyValue:
    """Return what a put makes of a key. Every way of applying a put calls this."""
    old = before or MISSING
    return KeyValue(
        put.key,
        old.value if put.ignore_value else put.value,
        old.create_revision or index,
        index,
        old.version + 1,
        old.lease if put.ignore_lease else put.lease,
    )


def satisfies(found: KeyValue | None, compare: Compare) -> bool:
    """Return whether a comparison holds for a key; ``None`` is a missing key."""
    # A key that does not exist has no value, not even an empty one.
    if found is None and compare.target == "VALUE":
        return False
    target = _TARGETS[str(compare.target)]
    relation = _RELATIONS[str(compare.result)]
    return bool(relation(target(found or MISSING), target(compare)))


def _has_filters(fields: Range) -> bool:
    return bool(
        fields.min_mod_revision
        or fields.max_mod_revision
        or fields.min_create_revision
        or fields.max_create_revision
    )


def _names_needed(fields: Range) -> int | None:
    """Return how many of its first names decide a range's response; ``None`` if all."""
    if fields.count_only:
        return 0
    # Without an order, etcd sorts only the keys that it has fetched for the limit.
    is_in_order = fields.sort_order == "NONE" or fields.sort_target == "KEY"
    is_page = fields.limit > 0 and is_in_order and not _has_filters(fields)
    return fields.limit + 1 if is_page else None


def _filter_of(fields: Range) -> Callable[[int, int], bool]:
    """Return a test of a key's create and mod revisions; a limit of 0 means none."""
    min_create = fields.min_create_revision
    min_mod = fields.min_mod_revision
    max_create = fields.max_create_revision or inf
    max_mod = fields.max_mod_revision or inf
    return lambda create, mod: (
        min_create <= create <= max_create and min_mod <= mod <= max_mod
    )
