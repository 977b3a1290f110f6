"""
A stored value in a template: text that refuses to be mistaken for anything else.

The store has no types, so ``false`` may have been a boolean or a string in the imported
file. An operation fails if that would matter. No message includes the value.
"""

from __future__ import annotations

import json
import operator
import re
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any, NoReturn, Self

from jinja2 import Undefined

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

_WORDS = {
    **dict.fromkeys(("true", "yes", "on"), True),
    **dict.fromkeys(("false", "no", "off"), False),
    **dict.fromkeys(("", "null"), None),
}

_FILTERS = {bool: "bool", int: "int", float: "float"}

#: A format specification that only aligns text in a column, such as ``>8``.
_ALIGNMENT = re.compile(r"(.?[<>^])?([1-9][0-9]*)?s?")


def meaning_of(text: str) -> Any:
    """Return what a text means without quotes in JSON, TOML or YAML, or the text."""
    word = text.strip().lower()
    if word.startswith(("[", "{")):
        with suppress(ValueError, RecursionError):
            return json.loads(text)
    if word in _WORDS:
        return _WORDS[word]
    for parse in int, partial(int, base=0), float:
        with suppress(ValueError):
            return parse(re.sub(r"\.(?=inf|nan)", "", word))
    return text


def describe(value: object) -> str:
    """Return the words for a value in an error message."""
    return value.source if isinstance(value, Value) else "a value"


class Value(str):
    """The text of a key or of an environment variable."""

    # A dictionary for each key would take several times the memory of its text.
    __slots__ = ("_meaning", "source")

    #: Where the text comes from, such as ``the key 'port'``.
    source: str
    #: Set at its first use.
    _meaning: Any

    def __new__(cls, text: str, source: str) -> Self:
        value = super().__new__(cls, text)
        value.source = source
        return value

    @property
    def meaning(self) -> Any:
        if not hasattr(self, "_meaning"):
            self._meaning = meaning_of(str(self))
        return self._meaning

    @property
    def is_only_text(self) -> bool:
        return self.meaning is None or isinstance(self.meaning, str)

    @property
    def is_collection(self) -> bool:
        return isinstance(self.meaning, list | dict)

    def refuse_guess(self) -> NoReturn:
        """Fail because the result depends on whether this is text."""
        if self.meaning is None:
            raise ValueError(
                f"{self.source} may be text or null; compare it with a text such as "
                '"", or use | string'
            )
        name = _FILTERS.get(type(self.meaning), "from_json")
        raise ValueError(
            f"{self.source} may or may not be meant as text; convert it with | {name}, "
            "or keep the text with | string"
        )

    def refuse_as_number(self, *_: object) -> NoReturn:
        raise ValueError(
            f"{self.source} is text, not a number; convert it with | int or | float"
        )

    def refuse_as_collection(self, *_: object) -> NoReturn:
        raise ValueError(
            f"{self.source} is text, not a list or a mapping; convert it with "
            '| from_json or .split(",")'
        )

    # As a condition.

    def __bool__(self) -> bool:
        if bool(self.meaning) != bool(str(self)):
            self.refuse_guess()
        return bool(self.meaning)

    # In a comparison. With a text from the template, it is one of texts.

    def _compare(self, relation: Callable[[Any, Any], bool], other: object) -> Any:
        if isinstance(other, Undefined):
            return NotImplemented
        if not isinstance(other, str):
            if relation is not operator.eq:
                self.refuse_as_number()
            could_match = (
                self.meaning is None if other is None else not self.is_only_text
            )
            return self.refuse_guess() if could_match else False
        result = relation(str(self), str(other))
        if not self._both_have_meanings(other):
            return result
        with suppress(TypeError):
            if relation(self.meaning, meaning_of(str(other))) != result:
                self.refuse_guess()
        return result

    def _both_have_meanings(self, other: object) -> bool:
        return isinstance(other, Value) and not (
            self.is_only_text or other.is_only_text
        )

    def __eq__(self, other: object) -> Any:
        return self._compare(operator.eq, other)

    def __ne__(self, other: object) -> bool:
        return not self == other

    def __lt__(self, other: object) -> Any:
        return self._compare(operator.lt, other)

    def __le__(self, other: object) -> Any:
        return self._compare(operator.le, other)

    def __gt__(self, other: object) -> Any:
        return self._compare(operator.gt, other)

    def __ge__(self, other: object) -> Any:
        return self._compare(operator.ge, other)

    __hash__ = str.__hash__

    def lower(self) -> Value:
        """Stay a value, because ``sort``, ``min`` and ``max`` compare the result."""
        return Value(str(self).lower(), self.source)

    # As a number.

    def __add__(self, other: object) -> str:
        if not isinstance(other, str | Undefined):
            return self.__radd__(other)
        if self._both_have_meanings(other):
            self.refuse_guess()
        return str(self) + str(other)

    def __radd__(self, other: object) -> str:
        if isinstance(other, list):
            self.refuse_as_collection()
        if not isinstance(other, str):
            self.refuse_as_number()
        return str(other) + str(self)

    def __mul__(self, times: Any) -> Any:
        return str(self) * times if self.is_only_text else self.refuse_guess()

    def __format__(self, specification: str) -> str:
        # For example, ``{:05}`` pads text on the right.
        is_number = type(self.meaning) in (int, float)
        if is_number and not _ALIGNMENT.fullmatch(specification):
            self.refuse_guess()
        return format(str(self), specification)

    __rmul__ = __mul__
    __index__ = __abs__ = __neg__ = __pos__ = __round__ = refuse_as_number
    __sub__ = __truediv__ = __floordiv__ = __mod__ = __pow__ = refuse_as_number
    __rsub__ = __rtruediv__ = __rfloordiv__ = __rmod__ = __rpow__ = refuse_as_number

    # As a list or a mapping.

    def _as_sequence(self) -> str:
        return self.refuse_guess() if self.is_collection else str(self)

    def __iter__(self) -> Iterator[str]:
        return self.refuse_as_collection() if str(self) else iter(())

    def __len__(self) -> int:
        return len(self._as_sequence())

    def __contains__(self, part: Any) -> bool:
        return part in self._as_sequence()

    def __getitem__(self, index: Any) -> str:
        if isinstance(index, str) and not isinstance(index, Value):
            self.refuse_as_collection()
        if not (isinstance(index, slice) and self.is_collection):
            return self._as_sequence()[index]
        # The slice can be printed, but must not pass for a shorter list.
        part = Value(str(self)[index], self.source)
        part._meaning = self.meaning
        return part

    def count(self, *arguments: Any) -> int:
        return self._as_sequence().count(*arguments)

    def index(self, *arguments: Any) -> int:
        return self._as_sequence().index(*arguments)

    __reversed__ = __iter__
    get = items = keys = values = refuse_as_collection


class LiteralMapping(dict[object, object]):
    """A mapping written in a template. In ``{80: "http"}``, no text could be found."""

    def _checked(self, name: object) -> object:
        may_be_missed = isinstance(name, Value) and not name.is_only_text
        if may_be_missed and not all(isinstance(each, str) for each in self):
            assert isinstance(name, Value)
            name.refuse_guess()
        return name

    def __contains__(self, name: object) -> bool:
        return super().__contains__(self._checked(name))

    def __getitem__(self, name: object) -> object:
        return super().__getitem__(self._checked(name))

    def get(self, name: object, default: object = None) -> object:
        return super().get(self._checked(name), default)
