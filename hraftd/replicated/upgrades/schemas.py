"""
Describes exactly how a type is encoded, so that two versions of it can be compared.

Values that exist are judged by their inventory
(:mod:`hraftd.replicated.encoding.inventories`). Types are compared only to predict
whether another member could read a value, and to check the arguments of calls. One walk
over a type gives two descriptions:

- A *layout* lists the kinds of values, one per line, such as ``put(job).owner: str``.
  It cannot change, because release 0.4.0 stores and compares it.
- A *schema* adds everything else that decides how a value is decoded: tags,
  constraints, required fields, the names of enum members, and the places of fields.

A call *uses* every member of the enums and unions in its arguments' types. It uses a
field if it gives that field a value other than the default. The fields of a named tuple
or of a struct with ``forbid_unknown_fields`` always count as used, as does the first
field of an argument's class that has no required field.

Validators and patterns cannot be compared, so while they differ between members, even
the calls of old members wait for the upgrade to finish.
"""

from __future__ import annotations

import operator
import re
import zlib
from collections import defaultdict
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from types import GenericAlias
from typing import TYPE_CHECKING, Annotated, Any, Literal, Union, get_origin
from uuid import UUID

import msgspec
from msgspec import NODEFAULT
from msgspec import inspect as types

from hraftd.replicated.code.fingerprints import fingerprint, is_different
from hraftd.replicated.encoding.audits import varying_defaults
from hraftd.replicated.encoding.columns import enum_family
from hraftd.replicated.upgrades.edits import root_of

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator

RECORDS = (
    *(types.DataclassType, types.StructType),
    *(types.TypedDictType, types.NamedTupleType),
)

_SCALARS = {
    type(types.type_info(cls)): cls
    for cls in (
        *(
            Any,
            None,
            bool,
            int,
            float,
            str,
            bytes,
            bytearray,
            memoryview,
            Decimal,
            UUID,
        ),
        *(datetime, date, time, timedelta, msgspec.Raw, msgspec.msgpack.Ext),
    )
}

_HOOKS = "__post_init__", "__attrs_post_init__"

#: What a path in a schema has in addition to the same path in a layout.
_TAG_OR_PLACE = re.compile(r"<.*?>| \(.*?\)")

#: For each constraint, whether a first limit is at least as strict as a second.
_IMPLIES: dict[str, Callable[..., Any]] = {
    **dict.fromkeys(("gt", "ge", "min_length"), operator.ge),
    **dict.fromkeys(("lt", "le", "max_length"), operator.le),
    **dict.fromkeys(("multiple_of", "pattern", "tz"), operator.eq),
}


class Option(msgspec.Struct, omit_defaults=True):
    """One kind of value that may appear at a path. A union has several options."""

    limits: dict[str, Any] = {}
    #: A label for each field of a class; see :func:`_label`.
    fields: list[str] = []
    required: list[str] = []
    #: The fields that an encoded value may lack.
    omitted: list[str] = []
    #: Whether decoding fails if a value has other fields.
    is_closed: bool = False
    #: The fingerprint of the class's attrs validators, which run during decoding.
    validators: str = ""
    #: The name of the enum member that this value stands for, if that is known.
    name: str = ""
    #: What the value is decoded as, such as a list or a tuple, if that is known.
    family: str = ""


#: By path and kind, the values that a type allows.
type Schema = dict[str, dict[str, Option]]

#: A field of a class at any depth: the class's path and kind in the schema, the field's
#: label, and whether any instance has a value other than the default.
type StoredField = tuple[str, str, str, bool]


class TypeDescription:
    """
    The layout and the schema of an annotation, and the classes that it mentions.

    :ivar records: the class at each path and kind of the schema that has fields.
    :ivar needs: the lines of the layout, by the optional fields that they lie in. A
        value needs them only if it sets all of those fields.
    """

    def __init__(self, annotation: object, path: str, name: str = "") -> None:
        """
        Describe an annotation.

        :param name: stands for ``path`` in the layout and in error messages.
        :raises TypeError: if values of this type cannot be stored.
        """
        self.schema: Schema = {}
        self.needs = defaultdict[frozenset[tuple[type, str]], set[str]](set)
        self._within = frozenset[tuple[type, str]]()
        self.records: dict[tuple[str, str], type] = {}
        self._prefix = f"{name}." if name else ""
        #: Each option, with its path in the layout, its kind and its type's family.
        self._options: list[tuple[str, str, str, Option]] = []
        try:
            info = types.type_info(annotation)
        except (TypeError, NameError) as error:
            raise TypeError(f"{name or path}: {error}") from None
        self._add(info, path, name or path, {})
        self.layout = set[str]().union(*self.needs.values())

    @property
    def classes(self) -> list[type]:
        return [*dict.fromkeys(self.records.values())]

    def checksums(self) -> dict[str, int]:
        """
        Return a checksum of the type of each top-level field, or of the parameter.

        It covers whatever decides which value is decoded, and so neither constraints
        nor validators. It is stored, and must not depend on the version of Python.
        """
        lines = defaultdict(list)
        for plain, kind, family, option in self._options:
            if plain.startswith(self._prefix):
                path = plain.removeprefix(self._prefix)
                line = ascii((path, kind, family, option.name, option.fields))
                lines[root_of(path)].append(line)
        return {
            root: zlib.crc32("".join(sorted(each)).encode())
            for root, each in lines.items()
        }

    def _put(self, path: str, plain: str, kind: str, info: types.Type) -> Option:
        option = Option(_limits(info), family=_family(info))
        self.schema.setdefault(path, {})[kind] = option
        family = type(info).__name__
        if isinstance(info, types.EnumType):
            family = enum_family(info.cls)
        self._options.append((plain, kind, family, option))
        return option

    def _add(
        self, info: types.Type, path: str, plain: str, parents: dict[type, str]
    ) -> None:
        """
        Add a type at a path, and the types inside it, to the layout and the schema.

        :param plain: the path in the layout, which has no tags or positions.
        """

        def add(inner: types.Type, step: str = "") -> None:
            self._add(inner, path + step, plain + step, parents)

        def put(kind: str) -> Option:
            self.needs[self._within].add(f"{plain}: {kind}")
            return self._put(path, plain, kind, info)

        match info:
            case types.SetType() | types.FrozenSetType():
                raise TypeError(
                    f"{plain}: sets are not supported, because their order differs "
                    "between processes; use a dict or a list"
                )
            case types.CustomType(cls=cls):
                raise TypeError(
                    f"{plain}: {cls.__name__} cannot be stored; use built-in types and "
                    "dataclasses"
                )
            case types.Metadata() | types.UnionType():
                for option in options_of(info):
                    add(option)
            case types.EnumType(cls=enum):
                for member in enum:
                    put(repr(member.value)).name = member.name
            case types.LiteralType(values=values):
                for value in values:
                    put(repr(value))
            case types.CollectionType(item_type=item):
                self._put(path, plain, "list", info)
                add(item, "[]")
            case types.TupleType(item_types=items):
                self._put(path, plain, f"tuple of {len(items)}", info)
                for number, item in enumerate(items):
                    add(item, f"[{number}]")
            case types.DictType(key_type=key, value_type=value):
                self._put(path, plain, "dict", info)
                add(key, ".keys()")
                add(value, ".values()")
            case _ if isinstance(info, RECORDS):
                self._add_record(info, path, plain, parents)
            case _:
                put(type(info).__name__.removesuffix("Type").lower())

    def _add_record(
        self, info: Any, path: str, plain: str, parents: dict[type, str]
    ) -> None:
        if any(hasattr(info.cls, hook) for hook in _HOOKS):
            raise TypeError(
                f"{plain}: {info.cls.__name__} must not have a post-init method, "
                "which would run again whenever a member decodes it"
            )
        is_tuple = isinstance(info, types.NamedTupleType)
        is_array = is_tuple or getattr(info, "array_like", False)
        kind = "array class" if is_array else "class"
        inner = path
        if getattr(info, "tag", None) is not None:
            kind += f" with {info.tag_field}={info.tag!r}"
            inner += f"<{info.tag!r}>"
        if info.cls in parents:
            self._put(path, plain, f"{kind}, as at {parents[info.cls]}", info)
            return
        cls = self.records[path, kind] = get_origin(info.cls) or info.cls
        option = self._put(path, plain, kind, info)
        option.is_closed = is_tuple or getattr(info, "forbid_unknown_fields", False)
        option.validators = _validators_of(cls)
        outer = self._within
        owner = dict if issubclass(cls, dict) else cls
        has_required = any(field.required for field in info.fields)
        for number, field in enumerate(info.fields):
            label = _label(field, number if is_array else None)
            option.fields.append(label)
            # Each member would make up another value for a field that a call lacks.
            if field.required or field.name in varying_defaults(cls):
                option.required.append(label)
            elif field.default is field.default_factory is NODEFAULT:
                option.omitted.append(label)
            paths = f"{inner}.{label}", f"{plain}.{field.name}"
            # A record has no line of its own, so one field must show that it was used.
            is_indicator = number == 0 and not has_required
            if not (label in option.required or option.is_closed or is_indicator):
                self._within = outer | {(owner, field.name)}
            self._add(field.type, *paths, {**parents, info.cls: path})
            self._within = outer


def options_of(info: types.Type) -> list[types.Type]:
    """Return the members of a union, or else the type itself, without metadata."""
    if isinstance(info, types.UnionType):
        return [option for each in info.types for option in options_of(each)]
    return options_of(info.type) if isinstance(info, types.Metadata) else [info]


def annotation_of(info: Any) -> Any:
    """Return an annotation for a type, since msgspec cannot make a decoder of it."""
    hint: Any = getattr(info, "cls", _SCALARS.get(type(info)))
    match info:
        case types.Metadata() | types.UnionType():
            return Union[tuple(map(annotation_of, options_of(info)))]  # noqa: UP007
        case types.LiteralType(values=values):
            return Literal[values]
        case types.TupleType(item_types=items):
            return GenericAlias(tuple, tuple(map(annotation_of, items)))
        case types.ListType(item_type=item):
            hint = GenericAlias(list, annotation_of(item))
        case types.VarTupleType(item_type=item):
            hint = GenericAlias(tuple, (annotation_of(item), ...))
        case types.DictType(key_type=key, value_type=value):
            hint = GenericAlias(dict, (annotation_of(key), annotation_of(value)))
    limits = _limits(info)
    return Annotated[hint, msgspec.Meta(**limits)] if limits else hint


def _family(info: types.Type) -> str:
    """
    Return what a type is decoded as, such as ``list`` or ``tuple``; else ``""``.

    This distinguishes the types that share a kind, but look different to a program.
    """
    match info:
        case types.TypedDictType():
            return "dict"
        case types.DataclassType() | types.StructType():
            return "record"
        case types.NamedTupleType():
            return "named tuple"
        case types.ListType():
            return "list"
        case types.VarTupleType():
            return "tuple"
        case types.EnumType(cls=cls):
            return enum_family(cls)
        case types.LiteralType():
            return "literal"
    return ""


def _limits(info: types.Type) -> dict[str, Any]:
    return {n: x for n in _IMPLIES if (x := getattr(info, n, None)) is not None}


def _label(field: types.Field, position: int | None) -> str:
    """Return a field's name, and where it is encoded if that is not under its name."""
    if position is not None:
        return f"{field.name} (position {position})"
    if field.encode_name != field.name:
        return f"{field.name} (named {field.encode_name!r})"
    return field.name


def name_in(label: str) -> str:
    return label.partition(" ")[0]


def is_displaced(label: str, labels: list[str]) -> bool:
    """Return whether a field would be decoded as another of a class's fields."""
    place = _place(label)
    return any(other != label and _place(other) == place for other in labels)


def _place(label: str) -> str:
    return label.partition(" ")[2] or f"(named {label!r})"


def _validators_of(cls: type) -> str:
    validators = {
        field.name: field.validator
        for field in getattr(cls, "__attrs_attrs__", ())
        if field.validator is not None
    }
    return fingerprint(validators, [cls]) if validators else ""


def value_conflicts(
    writer: Schema, reader: Schema, *, validators: bool = True
) -> Iterator[str]:
    """
    Yield each reason why a reader might refuse a writer's value.

    :param validators: whether a difference in validators is a reason.
    """
    for path, options in writer.items():
        for kind, written in options.items():
            read = reader.get(path, {}).get(kind)
            where = path.removeprefix(".")
            if read is None:
                yield f"does not have {where}: {kind}"
                continue
            for name, limit in read.limits.items():
                own = written.limits.get(name)
                implies: Callable[..., Any] = _IMPLIES.get(name, operator.eq)
                if own is None or not implies(own, limit):
                    yield f"limits {where} to {name}={limit!r}"
            is_unchecked = read.validators and not written.validators
            differs = is_unchecked or is_different(written.validators, read.validators)
            if validators and differs:
                yield f"has other validators for {where}"
            yield from _missing_fields(where, written, read)


def without_unset(writer: Schema, reader: Schema, needs: Iterable[str]) -> Schema:
    """Omit the fields that a reader would ignore, unless a layout's lines use them."""
    ignored: list[str] = []
    for path, options in writer.items():
        for kind in options.keys() & reader.get(path, {}).keys():
            read = reader[path][kind]
            tag = kind.partition("=")[2]
            for label in {*options[kind].fields} - {*read.fields}:
                field = f"{path}<{tag}>.{label}" if tag else f"{path}.{label}"
                plain = _inside(_TAG_OR_PLACE.sub("", field))
                is_set = any(line.startswith(plain) for line in needs)
                if not (is_set or read.is_closed or is_displaced(label, read.fields)):
                    ignored += _inside(field)
    return {p: writer[p] for p in writer if not f"{p}:".startswith(tuple(ignored))}


def _inside(path: str) -> tuple[str, ...]:
    """Return how the lines for a path, and for whatever is inside it, may begin."""
    return tuple(path + mark for mark in ":.[<")


def lost_fields(stored: Iterable[StoredField], reader: Schema) -> Iterator[str]:
    """Yield each stored field whose values a reader would drop or misplace."""
    for path, kind, label, is_in_use in stored:
        read = reader.get(path, {}).get(kind)
        if read is None or label in read.fields:
            continue
        if is_in_use or is_displaced(label, read.fields):
            yield f"{path}.{label}".removeprefix(".")


def structure_conflicts(writer: Schema, reader: Schema) -> Iterator[str]:
    """
    Yield each reason why a reader could not decode a writer's copy of the same data.

    Unlike :func:`value_conflicts`, this allows the writer more fields, which readers
    ignore.
    """
    for path, options in writer.items():
        for kind, written in options.items():
            if (read := reader.get(path, {}).get(kind)) is None:
                continue
            for label in written.fields:
                is_refused = read.is_closed or is_displaced(label, read.fields)
                if is_refused and label not in read.fields:
                    yield f"does not accept {path}.{label}"
    shared = {path: options for path, options in writer.items() if path in reader}
    yield from (f"does not have {each}" for each in moved_fields(shared, reader))
    yield from value_conflicts(shared, reader)


def moved_fields(writer: Schema, reader: Schema) -> Iterator[str]:
    """Yield each field or kind of value that a reader would take for another."""
    for path, options in writer.items():
        for kind, written in options.items():
            read = reader.get(path, {}).get(kind, Option())
            if written.name and read.name not in ("", written.name):
                yield f"{path}: {written.name} = {kind}".removeprefix(".")
            if written.family and read.family not in ("", written.family):
                yield f"{path}: {written.family}".removeprefix(".")
            labels = {name_in(label): label for label in read.fields}
            for label in written.fields:
                if labels.get(name_in(label), label) != label:
                    yield f"{path}.{label}"


def _missing_fields(path: str, written: Option, read: Option) -> Iterator[str]:
    for label in read.required:
        if label not in written.fields or label in written.omitted:
            yield f"requires {path}.{label}"
