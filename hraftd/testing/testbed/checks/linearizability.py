"""
Checks that clients' responses fit the order in which the cluster made its changes.

A simulation knows that order. Unlike a general linearizability checker, this module
therefore does not have to search for one that explains the history. Each response
carries an index: for a write, the index of its entry; for a read, the index of the last
change that it saw. So it is enough to check that if a request began after an earlier
response had arrived, its index is not lower than that response's.

Both levels of the simulator use this check.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from attrs import define, frozen

from hraftd.interfaces import Applied
from hraftd.node.gateway.reads import ReadLevel
from hraftd.node.kv.commands import Idempotent
from hraftd.raft.invariants import InvariantViolated
from hraftd.server.requests.refusals import Refusal

if TYPE_CHECKING:
    from collections.abc import Iterable

    from hraftd.node.kv.commands import Command, DeletePrefix, Write
    from hraftd.node.kv.records import Versioned
    from hraftd.testing.testbed.checks.model import Model

#: The read levels that must be linearizable.
FRESH = (ReadLevel.LEASE, ReadLevel.LINEARIZABLE, ReadLevel.STRONG)


@frozen
class Read:
    """The result of a read: the key's value, or ``None`` if the key is absent."""

    found: Versioned | None


@frozen
class Listed:
    """The result of reading several keys: the index at which they were read."""

    index: int
    #: If ``index`` is an etcd revision, the last index that has the same revision.
    until: float = 0


@define(eq=False)
class Operation:
    """A client's request and its response."""

    #: The client's name; each client has one request at a time.
    client: str
    key: str
    #: The command, or the level at which the key is to be read.
    request: Write | DeletePrefix | ReadLevel
    #: When the request began: in seconds, and as a position in the sequence of all
    #: requests and responses.
    invoked: float
    invoked_as: int
    #: The same for the response; ``None`` if there was none.
    returned: float | None = None
    returned_as: int | None = None
    outcome: Applied | Read | Listed | Refusal | None = None
    #: The server that it was first sent to.
    server: str = ""
    #: The idempotency key that makes a write safe to retry.
    idempotency_key: str | None = None
    #: Whether any attempt had an unknown outcome. If so, a later error does not prove
    #: that the request had no effect.
    is_unsure: bool = False
    #: The request that was pipelined just before this one, and so must run first.
    previous: Operation | None = None
    #: An index that this read must have reached, although it is not linearizable.
    at_least: int = 0

    def __str__(self) -> str:
        """Describe the request and its response for error messages."""
        request = repr(self.request)
        if len(request) >= 99:
            request = request[:99] + "..."
        return (
            f"the request by {self.client} at {self.invoked:.4f} s for {self.key}, "
            f"{request}, {self.outcome!r:.120}"
        )

    @property
    def command(self) -> Command | None:
        """The command that this write sends, or ``None`` if the operation is a read."""
        if isinstance(self.request, ReadLevel):
            return None
        return (
            self.request
            if self.idempotency_key is None
            else Idempotent(self.idempotency_key, self.request)
        )

    @property
    def is_fresh_read(self) -> bool:
        """Whether this is a read that must be linearizable."""
        return isinstance(self.request, ReadLevel) and self.request in FRESH


def check_order(operations: Iterable[Operation], model: Model) -> None:
    """
    Check that no operation took effect before one that had already completed.

    :param model: holds every change that the cluster has made.
    :raises InvariantViolated: if one did, or a read returned a made-up value.
    """
    moments: list[tuple[int, bool, Operation]] = []
    for operation in operations:
        moments.append((operation.invoked_as, False, operation))
        if operation.returned_as is not None:
            moments.append((operation.returned_as, True, operation))
    moments.sort(key=lambda moment: moment[0])
    #: The highest index in any response so far, and its value when each request began.
    known = 0
    known_before: dict[Operation, int] = {}
    #: The index at which each operation took effect; for reads, the lowest possible.
    reached: dict[Operation | None, int] = {}
    for _, is_return, operation in moments:
        if not is_return:
            known_before[operation] = known
            continue
        since = max(reached.get(operation.previous, 0), operation.at_least)
        is_write = not isinstance(operation.request, ReadLevel)
        has_index = isinstance(operation.outcome, Applied | Read | Listed)
        is_ordered = has_index and (is_write or operation.is_fresh_read)
        if is_ordered:
            since = max(since, known_before[operation])
        reached[operation] = _position(operation, since, model)
        if is_ordered:
            known = max(known, reached[operation])


def _position(operation: Operation, since: int, model: Model) -> int:
    """Return the first index from ``since`` on that explains an operation's outcome."""
    match operation.outcome:
        case Applied(index=index) if index <= since:
            raise InvariantViolated(
                f"{operation} is not linearizable: it took effect before entry "
                f"{since}, which a client had already observed when the operation began"
            )
        case Applied(index=index):
            return index
        case Listed(index, until) if max(index, until) >= since:
            return max(index, since)
        case Read(found):
            seen = model.first_index_with(operation.key, found, since)
            if seen is not None:
                return seen
            if model.first_index_with(operation.key, found, 0) is None:
                raise InvariantViolated(
                    f"{operation} read a value that was never written"
                )
        case Refusal() | None:
            return since
    raise InvariantViolated(
        f"{operation} returned data older than entry {since}, which had already been "
        "observed"
    )
