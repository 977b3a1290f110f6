"""
Describes exactly how a type is encoded, so that two versions of it can be compared.

A layout (:mod:`hraftd.replicated.layouts`) has only names and types, and cannot change,
because release 0.4.0 stores and compares it. A *schema* adds everything else that
decides whether a value can be decoded: tags, constraints, required fields, and the
encoded names or positions of fields.
"""

from __future__ import annotations

import operator
from typing import TYPE_CHECKING, Any, TypeAlias, get_origin

import msgspec
from msgspec import NODEFAULT
from msgspec import inspect as types

from hraftd.replicated.fingerprints import fingerprint, is_different

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator

_RECORDS = (
    *(types.DataclassType, types.StructType),
    *(types.TypedDictType, types.NamedTupleType),
)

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


#: By path and kind, the values that a type allows.
Schema: TypeAlias = dict[str, dict[str, Option]]

#: A field of a class at any depth: the class's path and kind in the schema, the field's
#: label, and whether any instance has a value other than the default.
StoredField: TypeAlias = tuple[str, str, str, bool]


class TypeDescription:
    """
    The schema of an annotation, and the classes that it mentions.

    :ivar records: the class at each path and kind of the schema that has fields.
    """

    def __init__(self, annotation: object, path: str) -> None:
        self.schema: Schema = {}
        self.records: dict[tuple[str, str], type] = {}
        self._add(types.type_info(annotation), path, {})

    @property
    def classes(self) -> list[type]:
        return [*dict.fromkeys(self.records.values())]

    def _put(self, path: str, kind: str, info: types.Type) -> Option:
        limits = {
            name: limit
            for name in _IMPLIES
            if (limit := getattr(info, name, None)) is not None
        }
        option = self.schema.setdefault(path, {})[kind] = Option(limits)
        return option

    def _add(self, info: types.Type, path: str, parents: dict[type, str]) -> None:
        match info:
            case types.Metadata(type=inner):
                self._add(inner, path, parents)
            case types.UnionType(types=options):
                for option in options:
                    self._add(option, path, parents)
            case types.EnumType(cls=enum):
                for member in enum:
                    self._put(path, repr(member.value), info)
            case types.LiteralType(values=values):
                for value in values:
                    self._put(path, repr(value), info)
            case types.CollectionType(item_type=item):
                self._put(path, "list", info)
                self._add(item, f"{path}[]", parents)
            case types.TupleType(item_types=items):
                self._put(path, f"tuple of {len(items)}", info)
                for number, item in enumerate(items):
                    self._add(item, f"{path}[{number}]", parents)
            case types.DictType(key_type=key, value_type=value):
                self._put(path, "dict", info)
                self._add(key, f"{path}.keys()", parents)
                self._add(value, f"{path}.values()", parents)
            case _ if isinstance(info, _RECORDS):
                self._add_record(info, path, parents)
            case _:
                self._put(path, type(info).__name__.removesuffix("Type").lower(), info)

    def _add_record(self, info: Any, path: str, parents: dict[type, str]) -> None:
        is_tuple = isinstance(info, types.NamedTupleType)
        is_array = is_tuple or getattr(info, "array_like", False)
        kind, inner = "array class" if is_array else "class", path
        if getattr(info, "tag", None) is not None:
            kind += f" with {info.tag_field}={info.tag!r}"
            inner += f"<{info.tag!r}>"
        if info.cls in parents:
            self._put(path, f"{kind}, as at {parents[info.cls]}", info)
            return
        cls = self.records[path, kind] = get_origin(info.cls) or info.cls
        option = self._put(path, kind, info)
        option.is_closed = is_tuple or getattr(info, "forbid_unknown_fields", False)
        option.validators = _validators_of(cls)
        for number, field in enumerate(info.fields):
            label = _label(field, number if is_array else None)
            option.fields.append(label)
            if field.required:
                option.required.append(label)
            elif field.default is field.default_factory is NODEFAULT:
                option.omitted.append(label)
            self._add(field.type, f"{inner}.{label}", {**parents, info.cls: path})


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
    return fingerprint(sorted(validators.items()), [cls]) if validators else ""


def value_conflicts(writer: Schema, reader: Schema) -> Iterator[str]:
    """Yield each reason why a reader might refuse, or misread, a writer's value."""
    for path, options in writer.items():
        for kind, written in options.items():
            read, where = reader.get(path, {}).get(kind), path.removeprefix(".")
            if read is None:
                yield f"does not have {where}: {kind}"
                continue
            for name, limit in read.limits.items():
                own = written.limits.get(name)
                implies: Callable[..., Any] = _IMPLIES.get(name, operator.eq)
                if own is None or not implies(own, limit):
                    yield f"limits {where} to {name}={limit!r}"
            is_unchecked = read.validators and not written.validators
            if is_unchecked or is_different(written.validators, read.validators):
                yield f"has other validators for {where}"
            yield from _missing_fields(where, written, read)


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
    for field in moved_fields(writer, reader):
        yield f"does not have {field}"
    for path, options in writer.items():
        for kind, written in options.items():
            if (read := reader.get(path, {}).get(kind)) is None:
                continue
            for label in written.fields:
                is_refused = read.is_closed or is_displaced(label, read.fields)
                if is_refused and label not in read.fields:
                    yield f"does not accept {path}.{label}"
    shared = {path: options for path, options in writer.items() if path in reader}
    yield from value_conflicts(shared, reader)


def moved_fields(writer: Schema, reader: Schema) -> Iterator[str]:
    """Yield each field that a reader has too, but looks for in another place."""
    for path, options in writer.items():
        for kind, written in options.items():
            read = reader.get(path, {}).get(kind, Option())
            labels = {name_in(label): label for label in read.fields}
            for label in written.fields:
                if labels.get(name_in(label), label) != label:
                    yield f"{path}.{label}"


def _missing_fields(path: str, written: Option, read: Option) -> Iterator[str]:
    for label in read.required:
        if label not in written.fields or label in written.omitted:
            yield f"requires {path}.{label}"
