"""
Notices the rare :mod:`.situations` that arise inside a node.

The probes wrap methods of one simulated node's objects, so real nodes pay nothing for
them. They only count: no check depends on what they see.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from hraftd.raft.messages import InstallSnapshot
from hraftd.simulator.whole.situations import Situation
from hraftd.storage.log_table import insert_entries

if TYPE_CHECKING:
    from collections.abc import Callable, Generator, Sequence

    from hraftd.common.tuning import Tuning
    from hraftd.node.kv.store import KeyValueStore
    from hraftd.node.node import Node
    from hraftd.raft.messages import Entry
    from hraftd.testing.testbed.trace import Transcript


def before(target: object, method: str, probe: Callable[..., object]) -> None:
    """Call ``probe`` with the arguments of each call of one object's method."""
    original = getattr(target, method)

    def probed(*arguments: Any, **options: Any) -> Any:
        probe(*arguments, **options)
        return original(*arguments, **options)

    setattr(target, method, probed)


def after(target: object, method: str, probe: Callable[[Any], object]) -> None:
    """Pass each result of one object's method through ``probe``."""
    original = getattr(target, method)
    setattr(target, method, lambda *given, **named: probe(original(*given, **named)))


def alongside(target: object, method: str, probe: Callable[..., object]) -> None:
    """Call ``probe`` with the result and the arguments of each call of a method."""
    original = getattr(target, method)

    def probed(*arguments: Any, **options: Any) -> Any:
        result = original(*arguments, **options)
        probe(result, *arguments, **options)
        return result

    setattr(target, method, probed)


class Probes:
    """The probes of one run of a node."""

    def __init__(
        self,
        name: str,
        tuning: Tuning,
        transcript: Transcript,
        leaders: Callable[[], list[Node]],
    ) -> None:
        """
        Create the probes, without attaching them yet.

        :param leaders: returns the nodes that believe that they are the leader.
        """
        self._name = name
        self._transcript = transcript
        self._leaders = leaders
        self._row_bytes = tuning.row_bytes
        self._is_in_long_command = False
        #: For each entry saved in this run, whether it shares a row with the previous.
        self._shares_row: dict[int, bool] = {}

    def _count(self, situation: Situation, *, when: object = True) -> None:
        if when:
            situation.count(self._transcript, self._name)

    def attach_to_store(self, store: KeyValueStore) -> KeyValueStore:
        """Add probes to a new store, and return it."""
        history = store.history

        def applying(*_: object) -> None:
            self._count(Situation.WRITE_DURING_SNAPSHOT, when=store._has_view)

        def reading(*_: object) -> None:
            is_long = self._is_in_long_command
            self._count(Situation.READ_DURING_LONG_COMMAND, when=is_long)

        def watching(index: int) -> None:
            is_at_edge = history.first and index == history._complete_after
            self._count(Situation.WATCH_AT_EDGE, when=is_at_edge)
            is_long = self._is_in_long_command
            self._count(Situation.WATCH_DURING_LONG_COMMAND, when=is_long)

        def restoring() -> None:
            self._count(Situation.WATCHED_SNAPSHOT, when=history.prefixes.lengths)

        before(store, "apply", applying)
        after(store, "apply_in_steps", lambda steps: steps and self._long(steps))
        before(store, "page", reading)
        before(store, "restore", restoring)
        before(history, "position_after", watching)
        return store

    def _long[T](self, steps: Generator[None, None, T]) -> Generator[None, None, T]:
        self._is_in_long_command = True
        try:
            return (yield from steps)
        finally:
            self._is_in_long_command = False

    def attach_to_node(self, node: Node, storage: object) -> None:
        """Add probes to a node that has just started."""
        before(node.server, "handle", self._handling)
        before(node.server, "read_barrier", lambda _: self._confirming_read(node))
        before(storage, "save", self._saving)
        too_old = Situation.ATTEMPT_TOO_OLD
        before(node.gateway, "_check_again", lambda *_: self._count(too_old))

    def _handling(self, request: object) -> None:
        if isinstance(request, InstallSnapshot) and self._is_in_long_command:
            self._count(Situation.SNAPSHOT_DURING_LONG_COMMAND)

    def _confirming_read(self, node: Node) -> None:
        term = node.server.consensus.current_term
        is_deposed = node.server.leads and any(
            other.server.consensus.current_term > term for other in self._leaders()
        )
        self._count(Situation.READ_AT_DEPOSED_LEADER, when=is_deposed)

    def _saving(
        self, _: object, entries: Sequence[Entry], *__: object, **___: object
    ) -> None:
        if not entries:
            return
        first = entries[0].index
        shares_row = self._shares_row
        if first in shares_row:
            self._count(Situation.TRUNCATION)
            self._count(Situation.TRUNCATION_INSIDE_ROW, when=shares_row[first])
            for index in [index for index in shares_row if index > first]:
                del shares_row[index]
        starts = {row[0] for _, row in insert_entries(entries, self._row_bytes)}
        for entry in entries:
            shares_row[entry.index] = entry.index not in starts
