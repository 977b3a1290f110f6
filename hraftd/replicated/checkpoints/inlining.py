"""
Stores the parts of a checkpoint in a form that earlier releases can load.

Releases up to 0.5.0 find a container only if every annotation on the way to it is a
bare ``list``, ``dict`` or class. They expect any other container, such as one behind a
``NewType``, to be stored whole. Encoding it in one call would block the reactor, so its
parts are encoded as usual, and their bytes are then *inlined*: written in place of the
empty container in the part that encloses it. The result is what those releases would
have written.

The checkpoint's header has a *recipe* for each part that went into such a block, with
which this release takes the block apart again, and decodes it in steps.
"""

from __future__ import annotations

from functools import lru_cache
from typing import TYPE_CHECKING, Any, get_args, get_origin, get_type_hints

import msgspec
from attrs import Factory, define

from hraftd.replicated.checkpoints.codec import LAST_ITEM, Part, Path
from hraftd.replicated.encoding.msgpack_items import (
    decode_header,
    encode_header,
    items_of,
)

if TYPE_CHECKING:
    from collections.abc import Generator, Iterable, Iterator

    from hraftd.replicated.checkpoints.codec import CheckpointCodec

#: A part's path, and the pieces of its data: bytes, or a range of the block's data.
type Recipe = tuple[Path, list[bytes | tuple[int, int]]]


@define(eq=False)
class Block:
    """A part, and the parts that will be inlined in it."""

    path: Path
    data: bytes
    #: By path, the parts that fill each of this part's empty containers.
    inner: dict[Path, list[Block]] = Factory(dict)


def group(parts: Iterable[Part], cls: type) -> list[Block]:
    """Return the parts that earlier releases can find, with the others inside them."""
    blocks = []
    latest: dict[Path, Block] = {}
    for path, data in parts:
        block = latest[path] = Block(path, data)
        if _is_bare(cls, path):
            blocks.append(block)
        else:
            latest[_enclosing(path)].inner.setdefault(path, []).append(block)
    return blocks


def _enclosing(path: Path) -> Path:
    """Return the path of the nearest enclosing container, or else of the object."""
    ends = (number for number, step in enumerate(path) if step == LAST_ITEM)
    return path[: max(ends, default=0)]


@lru_cache(maxsize=1024)
def _is_bare(cls: type, path: Path) -> bool:
    """Return whether each annotation along a path is a bare class or container."""
    hint: Any = cls
    for step in path:
        if step == LAST_ITEM:
            hint = (get_args(hint) or (Any,))[-1]
        else:
            hint = get_type_hints(hint, include_extras=True)[step]
        origin = get_origin(hint)
        is_class = isinstance(hint, type) and origin is None
        # A field that is inherited from a generic class still has its type variables.
        is_open = not is_class and bool(getattr(hint, "__parameters__", None))
        if is_open or not (is_class or origin in (list, dict)):
            return False
    return True


def inline(
    block: Block, codec: CheckpointCodec[Any]
) -> Generator[None, None, tuple[Part, list[Recipe]]]:
    """Return a block as one part, and the recipes of the parts in it, in steps."""
    if not block.inner:
        return (block.path, block.data), []
    writer = _Writer(codec)
    yield from writer.write(block, 0)
    return (block.path, b"".join(writer.pieces)), writer.recipes


def take_apart(part: Part, recipes: list[Recipe]) -> Iterator[Part]:
    """Yield the parts that :func:`inline` has made into one."""
    if not recipes:
        yield part
    _, data = part
    for path, pieces in recipes:
        found = (each if type(each) is bytes else data[slice(*each)] for each in pieces)
        yield path, b"".join(found)


@define(eq=False)
class _Writer:
    """Collects the bytes of one block, and the recipes of its parts."""

    _codec: CheckpointCodec[Any]
    pieces: list[bytes] = Factory(list)
    recipes: list[Recipe] = Factory(list)
    _size: int = 0

    def write(self, block: Block, start: int) -> Iterator[None]:
        """Write a part's data from an offset on, with its empty containers filled."""
        data = block.data
        pieces: list[bytes | tuple[int, int]] = [data[:start]]
        self.recipes.append((block.path, pieces))
        holes = {self._offset(block, path): it for path, it in block.inner.items()}
        for offset, contents in sorted(holes.items()):
            # An empty container takes up one byte.
            pieces += self._add(data[start:offset]), data[offset : offset + 1]
            start = offset + 1
            headers = [decode_header(each.data) for each in contents]
            count = sum(header.length for header in headers)
            self._add(encode_header(count, is_map=headers[0].is_map))
            for each, header in zip(contents, headers, strict=True):
                yield from self.write(each, header.size)
        pieces.append(self._add(data[start:]))
        yield

    def _add(self, data: bytes) -> tuple[int, int]:
        self.pieces.append(data)
        self._size += len(data)
        return self._size - len(data), self._size

    def _offset(self, block: Block, path: Path) -> int:
        """Return where the empty container at a path is in a part's data."""
        value: bytes | msgspec.Raw = block.data
        end = len(value)
        for depth in range(len(block.path), len(path)):
            items = items_of(value)
            cls = self._codec.class_at(path[:depth])
            index = _index_of(path[depth], cls, items)
            end -= sum(map(len, items[index + 1 :]))
            value = items[index]
        return end - len(value)


def _index_of(step: str, cls: Any, items: list[msgspec.Raw]) -> int:
    """Return which of the items of an encoded container or record a step leads to."""
    if step == LAST_ITEM:
        return len(items) - 1
    if issubclass(cls, msgspec.Struct):
        position: int = cls.__struct_fields__.index(step)
        if cls.__struct_config__.array_like:
            has_tag = cls.__struct_config__.tag is not None
            return position + 1 if has_tag else position
        step = cls.__struct_encode_fields__[position]
    keys = [msgspec.msgpack.decode(key) for key in items[::2]]
    return 2 * keys.index(step) + 1
