"""
Parses the operations of a transaction, and formats their results.

Only ``set`` is written out here. Every other operation follows from its class and from
its :class:`~hraftd.node.kv.declarations.Syntax`.
"""

from __future__ import annotations

from decimal import Decimal
from functools import lru_cache
from types import NoneType
from typing import TYPE_CHECKING, Any, get_args

import msgspec

from hraftd.node.kv.commands import Set, SetKeepingTTL
from hraftd.node.kv.declarations import SYNTAXES
from hraftd.node.kv.records import Versioned
from hraftd.node.web.parsing.bodies import check_value
from hraftd.node.web.parsing.target import milliseconds, quote_briefly
from hraftd.server.requests.refusals import invalid

if TYPE_CHECKING:
    from collections.abc import Mapping

    from hraftd.node.gateway.limits import Limits
    from hraftd.node.kv.commands import Operation
    from hraftd.node.kv.declarations import Syntax


class Form(msgspec.Struct, frozen=True):
    """The JSON object of one class of operation."""

    kind: Any
    syntax: Syntax
    #: The fields that follow the key, with their types.
    fields: dict[str, Any]

    @property
    def names(self) -> tuple[str, ...]:
        """The names of all members of the object."""
        return self.syntax.name, *self.fields


def _form(kind: type[msgspec.Struct], syntax: Syntax) -> Form:
    _key, *fields = msgspec.structs.fields(kind)
    return Form(kind, syntax, {field.name: field.type for field in fields})


FORMS = tuple(_form(kind, syntax) for kind, syntax in SYNTAXES.items())

_BY_NAMES = {frozenset(form.names): form for form in FORMS}

_EXPECTED = ", or ".join(
    [
        "'set' and 'value' (both strings, optionally with 'ttl' or 'keep_ttl')",
        *(" and ".join(map(repr, form.names)) for form in FORMS),
    ]
)


def is_optional(field_type: object) -> bool:
    """Return whether a field of this type may be ``null``."""
    return NoneType in get_args(field_type)


def parse_operation(members: object, limits: Limits) -> tuple[str, Operation]:
    """
    Parse one operation of a transaction; return its key and the operation.

    :raises Refusal: if the operation is malformed, or its value is too large.
    """
    if not isinstance(members, dict):
        raise invalid("each operation must be a JSON object")
    if isinstance(key := members.get("set"), str) and "value" in members:
        value = parse_value(key, members["value"], limits)
        pairs = ((key, value),)
        if len(members) == 2:
            return key, Set(pairs)
        if len(members) == 3 and "ttl" in members:
            return key, Set(pairs, _ttl(members["ttl"]))
        if len(members) == 3 and isinstance(keeps := members.get("keep_ttl"), bool):
            return key, SetKeepingTTL(key, value) if keeps else Set(pairs)
    form = _BY_NAMES.get(frozenset(members))
    if form is not None and isinstance(key := members[form.syntax.name], str):
        values = [
            _field(key, name, field_type, members[name], limits)
            for name, field_type in form.fields.items()
        ]
        return key, form.kind(key, *values)
    raise invalid(
        f"invalid operation; expected the fields {_EXPECTED}; got {names_of(members)}"
    )


def _field(key: str, name: str, kind: Any, given: object, limits: Limits) -> object:
    """Parse a field. A ``value`` or a ``ttl`` means the same in every operation."""
    if given is None and is_optional(kind):
        return None
    if name == "value":
        return parse_value(key, given, limits)
    if name == "ttl":
        return _ttl(given)
    try:
        return msgspec.convert(given, kind)
    except msgspec.ValidationError as error:
        raise invalid(f"invalid {name} for {quote_briefly(key)}: {error}") from None


def parse_value(key: str, value: object, limits: Limits) -> str:
    """Return the value for a key, which must be a string within the limits."""
    if not isinstance(value, str):
        raise invalid(f"the value for {quote_briefly(key)} must be a string")
    check_value(key, value, limits)
    return value


def _ttl(value: object) -> int:
    """Return the TTL of a key in milliseconds."""
    if isinstance(value, str):
        return milliseconds(value)
    if isinstance(value, bool) or not isinstance(value, int | float):
        raise invalid('ttl must be a number of seconds or a duration such as "30m"')
    return _milliseconds(value)


@lru_cache(maxsize=256)
def _milliseconds(seconds: float) -> int:
    # Cached because most operations in a transaction have the same TTL. The number is
    # formatted without an exponent, as a person would write it.
    return milliseconds(f"{Decimal(repr(seconds)):f}")


def names_of(members: Mapping[str, object]) -> str:
    """List the field names of a JSON object, for an error message."""
    return ", ".join(map(quote_briefly, [*members][:5])) or "nothing"


def format_operation(
    operation: Operation, index: int, result: object
) -> dict[str, object]:
    """Return what the response says about one operation that ran at ``index``."""
    if isinstance(operation, Set):
        # An operation from a request has exactly one pair.
        return {"set": operation.pairs[0][0], "index": index}
    if isinstance(operation, SetKeepingTTL):
        return {"set": operation.key, "index": index}
    syntax = SYNTAXES[type(operation)]
    if syntax.result_type is Versioned:
        found = result if isinstance(result, Versioned) else None
        return {syntax.name: operation.key, **value_and_index(found)}
    return {syntax.name: operation.key, syntax.result_field: result}


def value_and_index(found: Versioned | None) -> dict[str, object]:
    """Return a key's ``value`` and ``index`` fields, both null if the key is absent."""
    if found is None:
        return {"value": None, "index": None}
    if found.index < 0:
        # The response to a retry, from a backup that has withheld the value.
        return {"index": -found.index}
    return {"value": found.value, "index": found.index}
