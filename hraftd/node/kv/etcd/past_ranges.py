"""
Ranges at an earlier revision, inside a transaction that may write.

Such a transaction is a command in the log, and a command cannot read earlier values,
because nodes remember different amounts. But a revision never changes. So the node that
serves the request reads these ranges first, submits the transaction with a stand-in for
each, and puts their results into the response.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

import msgspec
from attrs import frozen
from msgspec.structs import replace

from hraftd.node.kv.etcd.checks import parts_of
from hraftd.node.kv.etcd.errors import EtcdError, RevisionCompacted, future_revision
from hraftd.node.kv.etcd.keys import KeyEvaluation
from hraftd.node.kv.etcd.requests import Operation, Range, Txn

if TYPE_CHECKING:
    from hraftd.node.kv.etcd.commands import Evaluated
    from hraftd.node.kv.etcd.layout import Response
    from hraftd.node.kv.etcd.view import Steps, View

#: The result of each range, by the range's :func:`id`.
type _Results = "dict[int, Response | EtcdError]"

#: No cluster ever reaches this revision, so reading it fails alike on every node.
_NEVER = 2**63 - 1

#: A command finds this revision compacted, unless no etcd key was ever created.
_LONG_AGO = 1


def _is_compacted(error: EtcdError) -> bool:
    return isinstance(error, RevisionCompacted)


def past_ranges(txn: Txn) -> list[Range]:
    """Return the ranges that name a revision, in both branches and at any depth."""
    return [it for it in parts_of(txn) if isinstance(it, Range) and it.revision > 0]


def read_ahead(txn: Txn, view: View) -> Steps[ReadAhead]:
    """Read all of a transaction's :func:`past_ranges`, within one request's limits."""
    results: _Results = {}
    for each in past_ranges(txn):
        try:
            results[id(each)] = yield from KeyEvaluation(view, None).run(each)
        except EtcdError as error:
            # This matters only if the range's branch is chosen.
            results[id(each)] = error.with_traceback(None)
        if view.should_yield():
            yield
    return ReadAhead(txn, results)


@frozen
class ReadAhead:
    """A transaction, and the results of its ranges at earlier revisions."""

    _txn: Txn
    _results: _Results

    def for_log(self) -> Txn:
        """Return the transaction to submit, which depends on no earlier revision."""
        return self._with_stand_ins(self._txn)

    def _with_stand_ins(self, txn: Txn) -> Txn:
        return Txn(
            txn.compare,
            [self._stand_in(each) for each in txn.success],
            [self._stand_in(each) for each in txn.failure],
        )

    def _stand_in(self, operation: Operation) -> Operation:
        request = operation.request
        if isinstance(request, Txn):
            return Operation(request_txn=self._with_stand_ins(request))
        if id(request) not in self._results:
            return operation

        def at(revision: int) -> Operation:
            stand_in = Range(request.key, count_only=True, revision=revision)
            return Operation(request_range=stand_in)

        result = self._results[id(request)]
        if not isinstance(result, EtcdError):
            return at(0)
        # A range that could not be read makes the transaction fail before it writes.
        # Clients recover from a compaction, so it must not look like another error.
        if _is_compacted(result):
            return Operation(request_txn=Txn(success=[at(_LONG_AGO), at(_NEVER)]))
        return at(_NEVER)

    def complete(self, result: Evaluated) -> Evaluated:
        """Replace the stand-ins in the result of the submitted transaction."""
        if result.status == 200:
            response = msgspec.json.decode(result.text)
            self._fill_in(self._txn, response)
            return replace(result, text=msgspec.json.encode(response).decode())
        if result.text != str(future_revision()):
            return result
        # The error does not say which stand-in failed, so report the likeliest one.
        errors = (it for it in self._results.values() if isinstance(it, EtcdError))
        error = min(errors, key=_is_compacted)
        return replace(
            result, status=error.status, code_or_revision=error.grpc, text=str(error)
        )

    def _fill_in(self, txn: Txn, response: Response) -> None:
        branch = txn.success if response.get("succeeded") else txn.failure
        for operation, part in zip(branch, response.get("responses", ()), strict=True):
            request = operation.request
            if isinstance(request, Txn):
                self._fill_in(request, part["response_txn"])
            elif isinstance(found := self._results.get(id(request)), dict):
                header = part["response_range"]["header"]
                part["response_range"] = {**found, "header": header}
