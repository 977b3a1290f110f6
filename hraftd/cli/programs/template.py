"""
The Jinja2 templates of ``hraftd render``, in which nothing missing goes unnoticed.

A template is trusted like any program. The keys' values are only ever data.

A template may have a byte order mark or CRLF line endings. The output is UTF-8 with LF.
"""

from __future__ import annotations

import json
import traceback
from typing import TYPE_CHECKING

from jinja2 import (
    Environment,
    FunctionLoader,
    StrictUndefined,
    TemplateSyntaxError,
    Undefined,
)

from hraftd.cli.programs.settings import UnusableKeys
from hraftd.common.paths import read_text_file

if TYPE_CHECKING:
    from collections.abc import Mapping
    from pathlib import Path

#: The size limit of the result, in characters.
MAX_OUTPUT_CHARACTERS = 256 << 20


class InvalidTemplate(Exception):
    """A template cannot be read or compiled."""


class _Missing(StrictUndefined):
    """A missing value, which does not appear as ``Undefined`` in a list either."""

    __repr__ = StrictUndefined._fail_with_undefined_error


class _Optional(Undefined):
    """What ``keys.get`` finds for a missing key: a ``None`` that cannot become text."""

    __str__ = __repr__ = __iter__ = __len__ = Undefined._fail_with_undefined_error

    def __eq__(self, other: object) -> bool:
        return _is_none(other)

    def __hash__(self) -> int:
        return hash(None)


def _is_none(value: object) -> bool:
    return value is None or isinstance(value, _Optional)


class _Keys(dict[str, object]):
    """The variable ``keys``. Otherwise, ``keys["items"]`` could give a method."""

    def __missing__(self, name: str) -> object:
        return _Missing(f"there is no key {name!r}")

    def get(self, name: str, default: object = None) -> object:
        if default is None:
            default = _Optional(f"there is no key {name!r}")
        return super().get(name, default)


def _not_none(value: object) -> object:
    """Keep ``None`` and methods such as ``keys.values`` out of the output."""
    if value is None or (callable(value) and not isinstance(value, Undefined)):
        raise ValueError("an expression has no value; is a key missing?")
    return value


class Template:
    """A template file, and the files beside it that it includes."""

    def __init__(self, path: Path) -> None:
        """Read and compile the file, or raise :exc:`InvalidTemplate`."""
        self._path = path
        self._files: set[str] = set()
        environment = Environment(
            loader=FunctionLoader(self._read),
            undefined=_Missing,
            finalize=_not_none,
            keep_trailing_newline=True,
        )
        environment.tests["none"] = _is_none
        try:
            self._template = environment.get_template(path.name)
        except TemplateSyntaxError as error:
            raise InvalidTemplate(self._explain(error)) from error

    def _read(self, name: str) -> tuple[str, str, None]:
        path = self._path.parent / name
        try:
            data = read_text_file(path)
            # This is not specific to JSON: it only tells UTF-8, 16 and 32 apart.
            text = data.decode(json.detect_encoding(data))
        except OSError as error:
            raise InvalidTemplate(f"cannot read {path}: {error.strerror}") from error
        except UnicodeError as error:
            raise InvalidTemplate(f"{path} is not valid UTF-8") from error
        self._files.add(str(path))
        return text, str(path), None

    def render(self, keys: Mapping[str, str]) -> bytes:
        """Return the text in UTF-8, or raise :exc:`UnusableKeys`."""
        parts = []
        size = 0
        try:
            for part in self._template.generate(keys=_Keys(sorted(keys.items()))):
                size += len(part)
                if size > MAX_OUTPUT_CHARACTERS:
                    raise ValueError("the output is too large")
                parts.append(part)
            return "".join(parts).encode()
        except Exception as error:
            # An expression can raise anything.
            raise UnusableKeys(self._explain(error)) from error

    def _explain(self, error: Exception) -> str:
        """Return an error's message, after the template's line that caused it."""
        place = str(self._path)
        for frame in traceback.extract_tb(error.__traceback__):
            if frame.filename in self._files:
                place = f"{frame.filename}, line {frame.lineno}"
        return f"{place}: {getattr(error, 'message', error)}"
