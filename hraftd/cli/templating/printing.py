"""What may become text in a template, and how much of it."""

from __future__ import annotations

from io import BytesIO
from typing import TYPE_CHECKING, Any, NoReturn

from jinja2 import Undefined

from hraftd.cli.templating.values import Value

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

#: The size limit of the result, and of any text that is collected for it.
MAX_OUTPUT_BYTES = 256 << 20

#: An undefined value raises its own error, unless it is an ``if`` without an ``else``.
_PRINTABLE = str, int, float, Undefined


def _refuse(value: object) -> NoReturn:
    if value is None:
        raise ValueError("an expression has no value; use | default(..., true)")
    if callable(value):
        raise ValueError("a function cannot be written; call it with ()")
    raise ValueError(
        "only text, numbers and booleans can be written; use | join or | to_json for "
        "a list or a mapping"
    )


def printable(value: object) -> object:
    """Return a value unless it would appear in Python's notation."""
    return value if isinstance(value, _PRINTABLE) else _refuse(value)


def as_text(value: object) -> str:
    """Return a printable value as plain text."""
    return str(printable(value))


class _Unprintable:
    """An argument of a format string, which may print only the argument's members."""

    def __init__(self, value: Any) -> None:
        self._value = value

    def __getitem__(self, name: object) -> object:
        return format_argument(self._value[name])

    def __getattr__(self, name: str) -> object:
        return format_argument(getattr(self._value, name))

    def __repr__(self) -> str:
        _refuse(self._value)


def format_argument(value: object) -> object:
    return value if isinstance(value, _PRINTABLE) else _Unprintable(value)


def modulo(left: Any, right: Any) -> Any:
    """Evaluate ``%``, which formats if there is text on its left."""
    if not isinstance(left, str) or (isinstance(left, Value) and "%" not in str(left)):
        return left % right
    if isinstance(right, tuple):
        return str.__mod__(left, tuple(map(format_argument, right)))
    return str.__mod__(left, format_argument(right))


class Buffer:
    """Collects text up to the limit. A list would need an object for each part."""

    def __init__(self, parts: Iterable[str] = ()) -> None:
        self._stream = BytesIO()
        self.extend(parts)

    def append(self, part: str) -> None:
        self.extend((part,))

    def extend(self, parts: Iterable[str]) -> None:
        stream = self._stream
        for part in parts:
            data = part.encode()
            if stream.tell() + len(data) > MAX_OUTPUT_BYTES:
                limit = MAX_OUTPUT_BYTES >> 20
                raise ValueError(f"the output is too large; the limit is {limit} MiB")
            stream.write(data)

    def __bytes__(self) -> bytes:
        return self._stream.getvalue()

    def __iter__(self) -> Iterator[str]:
        yield bytes(self).decode()


def concatenate(parts: Iterable[str]) -> str:
    """Join texts, up to the limit."""
    return "".join(parts if isinstance(parts, Buffer) else Buffer(parts))
