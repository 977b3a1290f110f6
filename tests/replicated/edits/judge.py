"""
Says what an edit changes, by running both versions of a module and looking at them.

Nothing here uses hraftd. Where a value has to pass from one version to the other, the
judge uses msgspec directly, since the manual says that values are stored as MessagePack
and decoded according to their annotations.
"""

import dataclasses
import enum
import inspect
from collections import Counter
from contextlib import suppress
from typing import get_type_hints

import attrs
from msgspec import inspect as types
from msgspec.msgpack import decode, encode

from tests.replicated.edits.programs import Call


def fields(value):
    """Return the names of a record's fields, or ``None`` for any other value."""
    cls = type(value)
    if dataclasses.is_dataclass(cls):
        return [each.name for each in dataclasses.fields(cls)]
    if attrs.has(cls):
        return [each.name for each in attrs.fields(cls)]
    return getattr(cls, "__struct_fields__", getattr(cls, "_fields", None))


def _holds_default(record, name):
    parameters = inspect.signature(type(record)).parameters.values()
    required = [each.name for each in parameters if each.default is each.empty]
    blank = type(record)(**{each: getattr(record, each) for each in required})
    return name not in required and not changes(
        getattr(record, name), getattr(blank, name)
    )


def changes(old, new, path=""):
    """
    Return the places where a program would see something else in ``new``.

    Classes may be renamed and gain fields, and lose fields that hold their defaults.
    """
    if None not in (fields(old), fields(new)) and _bases(old) == _bases(new):
        kept = [name for name in fields(old) if name in fields(new)]
        lost = [n for n in fields(old) if n not in kept]
        found = [f"{path}.{n} is lost" for n in lost if not _holds_default(old, n)]
        inside = [(getattr(old, n), getattr(new, n), f"{path}.{n}") for n in kept]
    elif _surface(old) != _surface(new):
        return [f"{path}: {old!r} becomes {new!r}"]
    else:
        pairs = enumerate(zip(_items(old), _items(new), strict=True))
        found, inside = [], [(*pair, f"{path}[{n}]") for n, pair in pairs]
    for each in inside:
        found += changes(*each)
    return found


def _bases(value):
    """Return the built-in types as which a record or an enum member can be used."""
    return [base for base in (tuple, int, str, enum.Flag) if isinstance(value, base)]


def _surface(value):
    if isinstance(value, enum.Enum):
        return value.name, value.value, _bases(value)
    if type(value) in (list, tuple, dict):
        return type(value), len(value)
    return type(value), repr(value)


def _items(value):
    if type(value) is dict:
        return [*value, *value.values()]
    return value if type(value) in (list, tuple) else ()


def application(module):
    """Return a module's replicated class, which may have been renamed."""
    return getattr(module, "Shop", None) or module.App


def arguments(module, call):
    return {name: eval(text, vars(module)) for name, text in call.arguments.items()}


def _run(state, command, given):
    # A command that fails keeps the changes that it has made.
    with suppress(Exception):
        getattr(state, command)(**given)


def moments(calls):
    """Return each number of calls that a stored object may reflect, and ``None``."""
    return [None, *range(len(calls) + 1)]


class Unreadable(Exception):
    """A version of the module cannot accept a value or a call at all."""


def _decode(value, hint):
    try:
        return decode(encode(value), type=hint)
    except Exception as error:
        raise Unreadable(error) from None


def _kinds(info):
    """Yield the tag of each record in a type, and the name of each other part."""
    if isinstance(info, tuple):
        for each in info:
            yield from _kinds(each)
    elif isinstance(info, types.Type | types.Field):
        if hasattr(info, "fields"):
            yield "record", getattr(info, "tag", None)
        elif not isinstance(info, types.Field | types.UnionType | types.Metadata):
            yield type(info).__name__
        yield from _kinds(tuple(getattr(info, name) for name in fields(info)))


def _hints(module, command):
    return get_type_hints(getattr(application(module), command), include_extras=True)


class Judge:
    """
    Compares two versions of a module.

    MessagePack alone does not keep everything, such as time zones. So to predict the
    effect of an edit, the judge passes the same data to both versions, and compares
    them with each other.
    """

    def __init__(self, old, new, types):
        """:param types: by name, the type of each parameter in the old version."""
        self._old, self._new, self._types = old, new, types

    def state_after(self, calls):
        """Return the object that the old version builds, without a cluster."""
        state = application(self._old)()
        for call in calls:
            _run(state, call.command, arguments(self._old, call))
        return state

    def _receive(self, module, call):
        """Return the arguments that a version receives from an old member."""
        method = getattr(application(module), call.command, None)
        try:
            inspect.signature(method).bind(None, **call.arguments)
        except TypeError as error:
            raise Unreadable(error) from None
        hints = _hints(module, call.command)
        sent = arguments(self._old, call)
        return {name: _decode(value, hints[name]) for name, value in sent.items()}

    def _restart(self, module, calls, stored):
        """Yield a version's object once it is loaded, and after each later call."""
        cls = application(module)
        is_stored = stored is not None
        state = _decode(self.state_after(calls[:stored]), cls) if is_stored else cls()
        yield state
        for call in calls[stored:]:
            _run(state, call.command, self._receive(module, call))
            yield state

    def restart_changes(self, calls, stored):
        """
        Return what changes if the new version loads an object, and replays calls.

        :param stored: how many of the calls the object reflects. With ``None``, there
            is no stored object, and each version starts from its own defaults.
        """
        runs = [self._restart(m, calls, stored) for m in (self._old, self._new)]
        try:
            return [each for pair in zip(*runs, strict=True) for each in changes(*pair)]
        except Unreadable as error:
            return [str(error)]

    def depends_on_timing(self, calls):
        """Return whether the new version's object depends on when it takes over."""
        try:
            first, *others = (
                _decode(
                    [*self._restart(self._new, calls, n)][-1], application(self._new)
                )
                for n in moments(calls)
            )
        except Unreadable:
            return True
        return any(changes(first, other) for other in others)

    def call_changes(self, calls):
        """Return what changes in any call like these, whatever its values."""
        found = []
        for command, names in {(c.command, (*c.arguments,)): 0 for c in calls}:
            values = {name: self._types[name].values for name in names}
            for number in range(max(map(len, values.values()), default=1)):
                given = {n: each[number % len(each)] for n, each in values.items()}
                call = Call(command, given)
                try:
                    received = [self._receive(m, call) for m in (self._old, self._new)]
                except Unreadable as error:
                    return [str(error)]
                found += changes(*received, command)
        return found

    def has_retyped(self, calls):
        """
        Return whether part of a used parameter's type was replaced, or given a tag.

        The manual refuses that even if all values survive, as from ``int`` to ``Any``.
        """
        for call in calls:
            for name in call.arguments:
                old, new = (
                    Counter(_kinds(types.type_info(_hints(module, call.command)[name])))
                    for module in (self._old, self._new)
                )
                if old - new:
                    return True
        return False

    def means_the_same(self, call):
        """Return whether the text of a call does the same in both versions."""
        try:
            given = [arguments(module, call) for module in (self._old, self._new)]
        except Exception:
            return False
        return not (changes(*given) or self.restart_changes([call], None))
