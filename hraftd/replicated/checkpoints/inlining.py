"""
Reads the blocks of a checkpoint into which releases up to 1.4.0 merged several parts.

Those releases *inlined* a container behind an annotation such as a ``NewType``: they
wrote its bytes in place of the empty container in the enclosing part. The checkpoint's
header has a *recipe* for each part that went into such a block, so that the block can
be taken apart again, and decoded in steps.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from hraftd.replicated.checkpoints.codec import Part, Path

if TYPE_CHECKING:
    from collections.abc import Iterator

#: A part's path, and the pieces of its data: bytes, or a range of the block's data.
type Recipe = tuple[Path, list[bytes | tuple[int, int]]]


def take_apart(part: Part, recipes: list[Recipe]) -> Iterator[Part]:
    """Yield the parts that a block was made from."""
    if not recipes:
        yield part
    _, data = part
    for path, pieces in recipes:
        found = (each if type(each) is bytes else data[slice(*each)] for each in pieces)
        yield path, b"".join(found)
