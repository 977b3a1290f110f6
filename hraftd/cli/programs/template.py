"""
The template files of ``hraftd render``; :mod:`hraftd.cli.templating` has their dialect.

A template is trusted like any program. The keys' values are only ever data.

A template may have a byte order mark. The output is UTF-8 without one.
"""

from __future__ import annotations

import json
import traceback
from typing import TYPE_CHECKING

from jinja2 import FunctionLoader, TemplateNotFound, TemplateSyntaxError

from hraftd.cli.programs.settings import UnusableKeys
from hraftd.cli.templating.environment import StrictEnvironment
from hraftd.cli.templating.keys import Keys
from hraftd.cli.templating.printing import Buffer
from hraftd.common.paths import read_text_file

if TYPE_CHECKING:
    from collections.abc import Mapping
    from pathlib import Path


class InvalidTemplate(Exception):
    """A template cannot be read or compiled."""


class Template:
    """A template file, and the files beside it that it includes."""

    def __init__(self, path: Path) -> None:
        """Read and compile the file, or raise :exc:`InvalidTemplate`."""
        self._path = path
        self._files: set[str] = set()
        environment = StrictEnvironment(FunctionLoader(self._read))
        try:
            self._template = environment.get_template(path.name)
        except TemplateNotFound as error:
            raise InvalidTemplate(error.message) from error
        except (TemplateSyntaxError, SyntaxError, RecursionError) as error:
            # Python itself refuses a template that is nested too deeply.
            raise InvalidTemplate(self._explain(error)) from error

    def _read(self, name: str) -> tuple[str, str, None]:
        path = self._path.parent / str(name)
        try:
            data = read_text_file(path)
            # This is not specific to JSON: it only tells UTF-8, 16 and 32 apart.
            text = data.decode(json.detect_encoding(data))
        except OSError as error:
            line = f"cannot read {path}: {error.strerror}"
            # Only a file that is absent may be skipped by ``ignore missing``.
            if isinstance(error, FileNotFoundError):
                raise TemplateNotFound(name, line) from error
            raise InvalidTemplate(line) from error
        except UnicodeError as error:
            raise InvalidTemplate(f"{path} is not valid UTF-8") from error
        self._files.add(str(path))
        return text, str(path), None

    def render(self, variables: Mapping[str, Mapping[str, str]]) -> bytes:
        """
        Return the text in UTF-8, or raise :exc:`UnusableKeys`.

        :param variables: the keys and values in each variable, such as ``keys``.
        """
        context = {name: Keys(texts) for name, texts in variables.items()}
        try:
            return bytes(Buffer(self._template.generate(context)))
        except Exception as error:
            # An expression can raise anything.
            raise UnusableKeys(self._explain(error)) from error

    def _explain(self, error: Exception) -> str:
        """Return an error's message, after the template's line that caused it."""
        place = str(self._path)
        for frame in traceback.extract_tb(error.__traceback__):
            if frame.filename in self._files:
                place = f"{frame.filename}, line {frame.lineno}"
        if isinstance(error, MemoryError):
            return f"{place}: a value is too large for the available memory"
        return f"{place}: {getattr(error, 'message', error)}"
