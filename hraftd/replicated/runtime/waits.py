"""
Runs the queries of pending ``wait`` calls in the event loop that made them.

Waking a task costs far more than a typical query. So the waits of one event loop share
a single notification (:mod:`hraftd.replicated.runtime.changes`), their queries run in
one pass, and a task is woken only when its wait is over.
"""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import Future
from contextlib import suppress
from contextvars import copy_context
from functools import partial
from typing import Any

from hraftd.client.errors import Unavailable

#: Schedules a function in an event loop, from any thread.
type CallSoon = Callable[[Callable[[], object]], object]


def settle(future: Future[Any], result: object, error: BaseException | None) -> None:
    """Give a future its result or its exception, unless it was cancelled."""
    if future.set_running_or_notify_cancel():
        if error is None:
            future.set_result(result)
        else:
            future.set_exception(error)


def last_attempt[State, T](
    peek: Callable[[Callable[[State], T]], T], query: Callable[[State], T]
) -> T:
    """
    Run the query of a wait once more, after its timeout has expired.

    The latest change may not have been announced yet.

    :return: the query's result, if it is true.
    :raises TimeoutError: otherwise.
    """
    with suppress(Unavailable):
        if found := peek(query):
            return found
    raise TimeoutError("timed out waiting for the condition to become true")


class WaitGroup:
    """The pending waits of one event loop. Its methods run in that loop."""

    def __init__(
        self,
        until_changed: Callable[[int, int], Future[Any]],
        call_soon: CallSoon,
        on_empty: Callable[[], object],
    ) -> None:
        """
        Create an empty group.

        :param until_changed: takes a version and the number of queries, and returns a
            future for the next version.
        :param on_empty: called when the last wait has ended.
        """
        self._until_changed = until_changed
        self._call_soon = call_soon
        self._on_empty = on_empty
        self._queries: dict[Future[Any], Callable[[], object]] = {}
        self._change: Future[Any] | None = None

    def add(
        self, query: Callable[[], object], version: int, timer: Future[None] | None
    ) -> Future[Any]:
        """
        Run a query after each change, until its result is true.

        :param version: a version from before the query was last run.
        :param timer: ends the wait with the result ``None``.
        :return: the query's result or exception. Cancel it to end the wait.
        """
        outcome: Future[Any] = Future()
        self._queries[outcome] = partial(copy_context().run, query)
        outcome.add_done_callback(self._remove)
        if timer is not None:
            expire = partial(self._finish, outcome, None, None)
            timer.add_done_callback(lambda _: self._call_soon(expire))
            outcome.add_done_callback(lambda _: timer.cancel())
        if self._change is None:
            self._subscribe(version)
        return outcome

    def _subscribe(self, version: int) -> None:
        try:
            change = self._change = self._until_changed(version, len(self._queries))
        except Exception as error:
            self._fail(error)
        else:
            run = partial(self._run_queries, change)
            change.add_done_callback(lambda _: self._call_soon(run))

    def _run_queries(self, change: Future[Any]) -> None:
        if change is not self._change:
            return
        if (stopped := change.exception()) is not None:
            self._fail(stopped)
            return
        for outcome, query in list(self._queries.items()):
            try:
                if found := query():
                    self._finish(outcome, found, None)
            except BaseException as error:
                self._finish(outcome, None, error)
        if self._queries:
            self._subscribe(change.result())

    def _fail(self, error: BaseException) -> None:
        # A shared exception would collect the tracebacks of all tasks.
        for outcome in list(self._queries):
            self._finish(outcome, None, type(error)(*error.args))

    def _finish(
        self, outcome: Future[Any], result: object, error: BaseException | None
    ) -> None:
        if outcome in self._queries:
            settle(outcome, result, error)

    def _remove(self, outcome: Future[Any]) -> None:
        del self._queries[outcome]
        if not self._queries:
            change, self._change = self._change, None
            if change is not None:
                change.cancel()
            self._on_empty()
