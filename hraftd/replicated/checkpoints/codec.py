"""
Encodes a whole object as many small parts, and decodes it again.

Encoding a million records in one call would block the reactor long enough to cause an
election. So a large list or dict is stored empty at first, and later parts fill it.
Nested containers are split in the same way at any depth, unless they have a limited
length, or are inside a tuple, a ``TypedDict``, ``Any`` or a union of several such
types.

A part consists of a path and a MessagePack value. The first part is the object itself.
Each later part holds items to add to the container at its path. Each step of a path is
either a field name or an empty string, which refers to the most recently added item of
a container.

In the journal, a checkpoint is a list of chunks (:func:`to_chunks`).

An integer in a ``float`` field stays an integer. Every field is stored, even if its
struct has ``omit_defaults``.
"""

from __future__ import annotations

from contextlib import contextmanager
from copy import deepcopy
from functools import cached_property
from itertools import chain, islice
from typing import (
    TYPE_CHECKING,
    Any,
    get_origin,
)

import msgspec
from attrs import define
from msgspec import inspect as types
from msgspec.msgpack import Decoder

from hraftd.common.tuning import DEFAULT_TUNING
from hraftd.replicated.encoding.audits import ClassAttributes
from hraftd.replicated.encoding.columns import first_change
from hraftd.replicated.encoding.datetimes import (
    body_of,
    decode_value,
    encode_zoned,
    is_zoned,
)
from hraftd.replicated.encoding.integers import restore_integers
from hraftd.replicated.encoding.inventories import take_inventory
from hraftd.replicated.encoding.values import (
    assign,
    encoder_for,
    explain,
    field_names,
    fill_defaults,
)
from hraftd.replicated.encoding.zones import UnknownZone
from hraftd.replicated.upgrades.schemas import (
    StoredField,
    TypeDescription,
    annotation_of,
    name_in,
    options_of,
)

if TYPE_CHECKING:
    from collections.abc import Generator, Iterable, Iterator

    from hraftd.replicated.encoding.audits import Audit
    from hraftd.replicated.encoding.columns import OnGroup


type Path = tuple[str, ...]
type Part = tuple[Path, bytes]


_OTHER_TYPE = "it was stored as another type"

#: The step of a path that leads to the most recently added item of a container.
LAST_ITEM = ""

#: The first byte of a chunk if its block continues in the next one.
_MORE = b"+"
#: The first byte of a block's last chunk.
_END = b"."
_RECORDS = types.DataclassType, types.StructType


@define(eq=False, slots=False)
class _Shape:
    """
    Describes how to split values of a given type into checkpoint parts.

    The argument ``most`` is about how many items of lists and dicts a part holds.
    """

    info: types.Type
    #: ``list``, ``dict``, or a class with fields. A value of any other type is not
    #: split, so that decoding reports it.
    cls: Any
    #: By step, the types of all values inside, and the shapes of those that are split.
    steps: dict[str, types.Type]
    inner: dict[str, _Shape]
    #: Whether even a small value is split, so that errors can name its field.
    is_eager: bool = False

    @cached_property
    def decoder(self) -> Decoder[Any]:
        return Decoder(annotation_of(self.info))

    @property
    def is_container(self) -> bool:
        return self.cls is list or self.cls is dict

    def weight(self, value: Any, most: int) -> int:
        """
        Count the list and dict items in a value, including nested ones.

        Counting stops early once the total exceeds ``most``.
        """
        if type(value) is not self.cls:
            return 0
        if not self.is_container:
            return sum(
                s.weight(getattr(value, name), most) for name, s in self.inner.items()
            )
        total = len(value)
        if item_shape := self.inner.get(LAST_ITEM):
            for item in value.values() if self.cls is dict else value:
                if total > most:
                    break
                total += item_shape.weight(item, most)
        return total

    def _is_split(self, value: Any, most: int) -> bool:
        is_eager = self.is_eager and type(value) is self.cls
        return is_eager or self.weight(value, most) > most

    def skeleton(self, value: Any, most: int) -> Any:
        """
        Return a copy of a value with its large containers emptied.

        :meth:`contents` yields the items that were left out.
        """
        if not self._is_split(value, most):
            return value
        return self.cls() if self.is_container else self._hollow(value, most)

    def _hollow(self, record: Any, most: int) -> Any:
        emptied = {
            n: s.skeleton(getattr(record, n), most) for n, s in self.inner.items()
        }
        if isinstance(record, msgspec.Struct):
            return msgspec.structs.replace(record, **emptied)
        # ``copy`` would use the class's pickling methods, which may drop fields.
        hollow = object.__new__(self.cls)
        for name in field_names(self.cls):
            object.__setattr__(hollow, name, emptied.get(name, getattr(record, name)))
        return hollow

    def contents(self, value: Any, path: Path, most: int) -> Iterator[tuple[Path, Any]]:
        """
        Yield the items that :meth:`skeleton` leaves out, in groups.

        Each group is paired with the path of the container that it belongs to.
        """
        if not self._is_split(value, most):
            return
        if not self.is_container:
            for name, shape in self.inner.items():
                yield from shape.contents(getattr(value, name), (*path, name), most)
            return
        pairs = iter(value.items() if self.cls is dict else enumerate(value))
        item_shape = self.inner.get(LAST_ITEM)
        if item_shape is None:
            while some := dict(islice(pairs, most)):
                yield self._part(path, some)
            return
        some = {}
        total = 0
        for key, item in pairs:
            weight = item_shape.weight(item, most)
            is_large = weight > most
            some[key] = item_shape.skeleton(item, most) if is_large else item
            total += 1 + weight
            if total >= most:
                yield self._part(path, some)
                some = {}
                total = 0
            if is_large:
                yield from item_shape.contents(item, (*path, LAST_ITEM), most)
        if some:
            yield self._part(path, some)

    def _part(self, path: Path, items: dict[Any, Any]) -> tuple[Path, Any]:
        return path, items if self.cls is dict else [*items.values()]


def _shape_of(info: types.Type, parents: tuple[type, ...] = ()) -> _Shape | None:
    """Return the shape of a list, a dict or a class with fields, or else ``None``."""
    cls: Any
    if isinstance(info, types.ListType):
        cls = list
        steps = {LAST_ITEM: info.item_type}
    elif isinstance(info, types.DictType):
        cls = dict
        steps = {LAST_ITEM: info.value_type}
    elif isinstance(info, _RECORDS) and info.cls not in parents:
        cls = get_origin(info.cls) or info.cls
        parents = (*parents, info.cls)
        steps = {field.name: field.type for field in info.fields}
    else:
        return None
    inner = {}
    for step, step_type in steps.items():
        shapes = [*_splittable(step_type, parents)]
        if len(shapes) == 1:
            inner[step] = shapes[0]
    return _Shape(info, cls, steps, inner)


def _splittable(info: types.Type, parents: tuple[type, ...]) -> Iterator[_Shape]:
    """Yield the shape of each option of a type that has a container to split."""
    for option in options_of(info):
        # A part of such a container might break the limit that the whole keeps.
        limits = getattr(option, "min_length", 0), getattr(option, "max_length", 0)
        shape = None if any(limits) else _shape_of(option, parents)
        if shape and (shape.is_container or shape.inner):
            yield shape


def _shape_within(info: types.Type, cls: type) -> _Shape:
    """
    Return the shape of a value that only another version of the class would split.

    For example, ``list[Job]`` may have become ``list[Job] | dict[str, Job]``.
    """
    for option in options_of(types.type_info(cls) if info == types.AnyType() else info):
        if (shape := _shape_of(option)) and shape.cls is cls:
            return shape
    raise TypeError(_OTHER_TYPE)


def _dotted(path: Path) -> str:
    return ".".join(step or "[]" for step in path)


class CheckpointCodec[State]:
    """Splits objects of one class into checkpoint parts, and reassembles them."""

    def __init__(self, cls: type[State]) -> None:
        """
        Create a codec for a class.

        :raises TypeError: if the class's default values cannot be stored, or differ
            between instances.
        """
        self._cls = cls
        self._name = cls.__name__
        self.description = TypeDescription(cls, "", self._name)
        shape = _shape_of(types.type_info(cls))
        assert shape is not None
        self._shape = shape
        for each in shape, *shape.inner.values():
            each.is_eager = True
        self.fields = frozenset(shape.steps)
        self._encode = encoder_for(self.description.classes)
        self._has_floats = any("float" in at for at in self.description.schema.values())
        self._class_attributes = ClassAttributes(self.description.classes)
        if [*self.split(self.new())] != [*self.split(self.new())]:
            raise TypeError(
                f"the default values of {self._name} differ between instances; use "
                "constant defaults, and set random or time-based values in a command"
            )

    @staticmethod
    def check_root(cls: type) -> None:
        """
        Check that a class is a dataclass, an attrs class or a ``msgspec.Struct``.

        :raises TypeError: if it is not, or if one of its fields has no default.
        """
        info = types.type_info(cls)
        if not isinstance(info, _RECORDS):
            raise TypeError(
                f"{cls.__name__} must be a dataclass, an attrs class or a "
                "msgspec.Struct"
            )
        for field in info.fields:
            if field.required:
                raise TypeError(f"{cls.__name__}.{field.name} needs a default")

    def new(self) -> State:
        """Return an object with the default values, which no other object shares."""
        state = self._cls()
        with self._reporting(()):
            defaults = {name: getattr(state, name) for name in self._shape.steps}
            for name, value in deepcopy(defaults).items():
                assign(state, name, value)
        return state

    def split(
        self, state: State, part_items: int = DEFAULT_TUNING.part_items
    ) -> Iterator[Part]:
        """
        Yield an object's parts. The object must not change during iteration.

        :raises TypeError: if a part would not be restored exactly.
        """
        self._class_attributes.check()
        with self._reporting(()):
            root = (), self._shape.skeleton(state, part_items)
        values = chain([root], self._shape.contents(state, (), part_items))
        while True:
            with self._reporting(()):
                path, value = next(values, ((), None))
            if value is None:
                return
            with self._reporting(path):
                data = self._encode_part(path, value)
            yield path, data

    def _encode_part(self, path: Path, value: Any) -> bytes:
        """Encode a part; use the zoned encoding only if the plain one is inexact."""
        try:
            return self._checked(path, value, self._encode(value))
        except Exception:
            if (data := encode_zoned(value)) is None:
                raise
        return self._checked(path, value, data)

    def _checked(self, path: Path, value: Any, data: bytes) -> bytes:
        copy = decode_value(self._shape_at(path).decoder, data)
        if change := first_change([value], [copy], _dotted(path)):
            raise TypeError(change)
        return data

    def inventory(
        self, state: State, on_group: OnGroup | None = None
    ) -> Generator[None, None, dict[str, int]]:
        """Take an object's inventory in steps; raise :exc:`TypeError` if that fails."""
        steps = take_inventory(state, on_group)
        while True:
            with self._reporting(()):
                try:
                    next(steps)
                except StopIteration as end:
                    checksums: dict[str, int] = end.value
                    return checksums
            yield

    def _decode(self, shape: _Shape, data: bytes) -> Any:
        value = fill_defaults(decode_value(shape.decoder, data))
        if self._has_floats and (is_zoned(data) or self._encode(value) != data):
            return restore_integers(value, body_of(data))
        return value

    def fields_in_use(self, audit: Audit) -> list[str]:
        """Return the top-level fields whose values differ from the defaults."""
        return sorted(audit.in_use.keys() & self.fields)

    def stored_fields(self, audit: Audit) -> list[StoredField]:
        """Describe an object's fields in the terms of a schema."""
        in_use = set(audit.in_use.values())
        return [
            (path, kind, label, (cls, name_in(label)) in in_use)
            for (path, kind), cls in self.description.records.items()
            for label in self.description.schema[path][kind].fields
        ]

    def _shape_at(self, path: Path) -> _Shape:
        shape = self._shape
        for step in path:
            shape = shape.inner[step]
        return shape

    @contextmanager
    def _reporting(self, path: Path) -> Iterator[None]:
        """
        Convert errors to a :exc:`TypeError` that names the path.

        Validators and ``__hash__`` may raise anything.
        """
        try:
            yield
        except KeyboardInterrupt, UnknownZone:
            raise
        except BaseException as error:
            where = _dotted((self._name, *path))
            raise TypeError(
                f"{where} does not match its annotation: {explain(error)}"
            ) from None

    def merge(self, state: Any, part: Part) -> Any:
        """
        Merge a checkpoint part into the object being rebuilt, and return the object.

        The first part creates the object.

        :raises TypeError: if the part does not match this version of the class.
        """
        path, data = part
        with self._reporting(path):
            if not path:
                return self._decode(self._shape, data)
            if found := self._container_at(state, path):
                shape, target = found
                add = target.update if shape.cls is dict else target.extend
                add(self._decode(shape, data))
            return state

    def _container_at(self, state: Any, path: Path) -> tuple[_Shape, Any] | None:
        """
        Return the shape of the container at a path, and the container itself.

        The result is ``None`` if only another version of the class has this container.
        """
        shape = self._shape
        target = state
        for step in path:
            if step not in shape.steps:
                if shape.is_container or step == LAST_ITEM:
                    raise TypeError(_OTHER_TYPE)
                return None
            if step != LAST_ITEM:
                target = getattr(target, step)
            elif shape.cls is dict:
                target = next(reversed(target.values()))
            else:
                target = target[-1]
            inner = shape.inner.get(step)
            if inner is None or inner.cls is not type(target):
                inner = _shape_within(shape.steps[step], type(target))
            shape = inner
        return shape, target


def to_chunks(block: bytes, chunk_bytes: int) -> Iterator[bytes]:
    """Split a block into chunks; each chunk's first byte says whether more follow."""
    for start in range(0, len(block), chunk_bytes):
        end = start + chunk_bytes
        yield (_MORE if end < len(block) else _END) + block[start:end]


def from_chunks(chunks: Iterable[bytes]) -> Iterator[bytes]:
    """Reassemble and yield the blocks that were split by :func:`to_chunks`."""
    pending: list[bytes] = []
    for chunk in chunks:
        pending.append(chunk[1:])
        if chunk[:1] == _END:
            yield b"".join(pending)
            pending = []
