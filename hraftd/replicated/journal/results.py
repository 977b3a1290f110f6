"""
Copies the outcome of a command in small steps.

A result may refer to the replicated object, so it has to be copied before the next
command runs. That happens in the thread that sends heartbeats, where one call of
``deepcopy`` on a large result would cause an election.
"""

from __future__ import annotations

from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Generator, ItemsView, Iterator, KeysView, ValuesView
from contextlib import suppress
from copy import deepcopy
from typing import TYPE_CHECKING, Any

from hraftd.replicated.encoding.values import ATOMS, explain

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from hraftd.replicated.classes import Outcome

#: How many values one step copies.
STEP_VALUES = 200

type _Steps = Generator[None, None, Any]


def copy_outcome(name: str, outcome: Outcome) -> Generator[None, None, Outcome]:
    """
    Copy a call's outcome, so that it shares no data with the replicated object.

    Views and iterators become lists. The object must not change between the steps.
    """
    result, error = outcome
    if error is None:
        if type(result) in ATOMS:
            return outcome
        if isinstance(result, KeysView | ValuesView | ItemsView | Iterator):
            steps = _Copier().to_list(result)
        else:
            steps = _Copier().copy(result)
        try:
            return (yield from steps), None
        except BaseException as problem:
            message = f"{name} ran, but its result cannot be copied: {explain(problem)}"
            return None, TypeError(message)
    # The original exception has the traceback, so only its contents are replaced.
    with suppress(BaseException):
        error.args = yield from _Copier().copy(error.args)
        vars(error).update((yield from _Copier().copy(vars(error))))
    return None, error


def _fields_to_copy(cls: Any) -> Iterable[str]:
    """Return the fields of a record, unless it has its own way to be copied."""
    if hasattr(cls, "__deepcopy__"):
        return ()
    if hasattr(cls, "__attrs_attrs__"):
        return [field.name for field in cls.__attrs_attrs__]
    if issubclass(cls, tuple):
        return getattr(cls, "_fields", ())
    return getattr(cls, "__dataclass_fields__", getattr(cls, "__struct_fields__", ()))


class _Copier:
    """A ``deepcopy`` that yields while it copies containers, however deeply nested."""

    def __init__(self) -> None:
        #: The copy of each value by its id, shared with ``deepcopy``.
        self._memo: dict[int, Any] = {}
        #: The values that have been visited. While they live, their ids stay unique.
        self._visited: dict[int, object] = {}
        self._count = 0

    def to_list(self, items: Iterable[Any]) -> _Steps:
        copies: list[Any] = []
        yield from self._copy_each(items, copies.append)
        return copies

    def copy(self, value: Any) -> _Steps:
        cls: Any = type(value)
        key = id(value)
        if key in self._visited or key in self._memo:
            return deepcopy(value, self._memo)
        self._visited[key] = value
        copy: Any
        if cls in (list, deque):
            copy = self._memo[key] = [] if cls is list else deque(maxlen=value.maxlen)
            yield from self._copy_each(value, copy.append)
        elif cls in (dict, defaultdict, OrderedDict, Counter):
            copy = cls(value.default_factory) if cls is defaultdict else cls()
            self._memo[key] = copy
            yield from self._copy_items(value, copy)
        elif cls in (tuple, set, frozenset):
            copy = self._memo.setdefault(key, cls((yield from self.to_list(value))))
        else:
            # The class decides how it is copied, but finds its fields in the memo.
            for name in _fields_to_copy(cls):
                field = getattr(value, name, None)
                if type(field) not in ATOMS:
                    yield from self.copy(field)
            copy = deepcopy(value, self._memo)
        return copy

    def _copy_each(self, items: Iterable[Any], add: Callable[[Any], object]) -> _Steps:
        for item in items:
            add(item if type(item) in ATOMS else (yield from self.copy(item)))
            if self._ends_step():
                yield

    def _copy_items(self, source: dict[Any, Any], target: dict[Any, Any]) -> _Steps:
        for key, item in source.items():
            copy = item if type(item) in ATOMS else (yield from self.copy(item))
            target[key if type(key) in ATOMS else (yield from self.copy(key))] = copy
            if self._ends_step():
                yield

    def _ends_step(self) -> bool:
        self._count += 1
        return self._count % STEP_VALUES == 0
