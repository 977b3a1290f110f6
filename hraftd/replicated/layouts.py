"""
Checks that a type can be replicated, and describes it for other members.

A *layout* lists every kind of value that a type annotation allows, one per line, such
as ``put(job).priority: int``. Adding a field, an enum member or a member of a union
only adds lines. A class can therefore decode values written by another version of that
class if its own layout contains every line of the other version's layout.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from msgspec import inspect as types

if TYPE_CHECKING:
    from collections.abc import Iterator

_HOOKS = "__post_init__", "__attrs_post_init__"


def layout_of(annotation: object, path: str) -> frozenset[str]:
    """
    Return the layout of an annotation, with ``path`` at the start of each line.

    :raises TypeError: if values of this type cannot be stored and restored unchanged.
    """
    try:
        info = types.type_info(annotation)
    except (TypeError, NameError) as error:
        raise TypeError(f"{path}: {error}") from None
    return frozenset(_lines(info, path, ()))


def _lines(info: types.Type, path: str, parents: tuple[type, ...]) -> Iterator[str]:
    match info:
        case types.SetType() | types.FrozenSetType():
            raise TypeError(
                f"{path}: sets are not supported, because their order differs between "
                "processes; use a dict or a list"
            )
        case types.CustomType(cls=cls):
            raise TypeError(
                f"{path}: {cls.__name__} cannot be stored; use built-in types and "
                "dataclasses"
            )
        case types.Metadata(type=inner):
            yield from _lines(inner, path, parents)
        case types.UnionType(types=options):
            for option in options:
                yield from _lines(option, path, parents)
        case types.EnumType(cls=enum):
            yield from (f"{path}: {member.value!r}" for member in enum)
        case types.LiteralType(values=values):
            yield from (f"{path}: {value!r}" for value in values)
        case types.CollectionType(item_type=item):
            yield from _lines(item, f"{path}[]", parents)
        case types.TupleType(item_types=items):
            for number, item in enumerate(items):
                yield from _lines(item, f"{path}[{number}]", parents)
        case types.DictType(key_type=key, value_type=value):
            yield from _lines(key, f"{path}.keys()", parents)
            yield from _lines(value, f"{path}.values()", parents)
        case (
            types.DataclassType()
            | types.StructType()
            | types.TypedDictType()
            | types.NamedTupleType()
        ):
            if any(hasattr(info.cls, hook) for hook in _HOOKS):
                raise TypeError(
                    f"{path}: {info.cls.__name__} must not have a post-init method, "
                    "which would run again whenever a member decodes it"
                )
            if info.cls not in parents:
                for field in info.fields:
                    inner_path = f"{path}.{field.name}"
                    yield from _lines(field.type, inner_path, (*parents, info.cls))
        case _:
            yield f"{path}: {type(info).__name__.removesuffix('Type').lower()}"
