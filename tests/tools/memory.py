"""Measures memory by following references, without the product's own accounting."""

import gc
import sys
from types import FunctionType, ModuleType
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable, Iterator


def reachable(root: object, ignored: Iterable[object] = ()) -> Iterator[object]:
    """Yield all that an object keeps alive, except for classes and modules."""
    seen, level = set(map(id, ignored)), [root]
    while level:
        new = {id(it): it for it in level if not isinstance(it, type | ModuleType)}
        found = [new[key] for key in new.keys() - seen]
        seen.update(new)
        yield from found
        level = gc.get_referents(*(it for it in found if type(it) is not FunctionType))
        for it in found:
            if type(it) is FunctionType:
                level += it.__closure__ or ()
            elif isinstance(it, dict):
                # The collector does not list the keys of a dictionary of strings.
                level += it


def reachable_bytes(root: object, ignored: Iterable[object] = ()) -> int:
    return sum(map(sys.getsizeof, reachable(root, ignored)))


def growth_per_round(
    root: object,
    churn: Callable[[int], object],
    size: int,
    ignored: Collection[object] = (),
) -> float:
    """
    Churn ten times a table's size, and return the bytes that each round leaves behind.

    Tables are resized and trimmed in batches, so this compares the highest of several
    measurements near the start with the highest near the end.

    :param churn: makes one round of changes, given its number.
    :param size: the number of rounds that fill the table.
    :param ignored: objects at which the measurement stops.
    """
    sizes = []
    for number in range(12 * size):
        churn(number)
        if (number + 1) % size == 0 and number // size in (1, 2, 3, 9, 10, 11):
            sizes.append(reachable_bytes(root, ignored))
    return (max(sizes[3:]) - max(sizes[:3])) / (8 * size)
