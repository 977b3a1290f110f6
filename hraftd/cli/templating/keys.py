"""The variables that hold keys, in which nothing missing goes unnoticed."""

from __future__ import annotations

from functools import cached_property
from typing import TYPE_CHECKING

from jinja2 import StrictUndefined, Undefined

from hraftd.cli.config_files.tree import MAX_DEPTH
from hraftd.cli.templating.values import Value

if TYPE_CHECKING:
    from collections.abc import Mapping


class Missing(StrictUndefined):
    """A missing value, which does not appear as ``Undefined`` in a list either."""

    __repr__ = StrictUndefined._fail_with_undefined_error


class _Optional(Undefined):
    """What ``keys.get`` finds for a missing key: a ``None`` that cannot become text."""

    __str__ = __repr__ = __iter__ = __len__ = Undefined._fail_with_undefined_error

    def __eq__(self, other: object) -> bool:
        return is_none(other)

    def __hash__(self) -> int:
        return hash(None)


def is_none(value: object) -> bool:
    return value is None or isinstance(value, _Optional)


class Keys(dict[str, object]):
    """
    Keys by their names, in order.

    A lookup also finds a *section*: the keys ``db/host`` and ``db/port`` are the
    mapping ``db`` that they were imported from.
    """

    def __init__(
        self, texts: Mapping[str, str], noun: str = "key", path: str = ""
    ) -> None:
        """:param path: the name of the section with its slash, if this is one."""
        self._texts = texts
        self._noun = noun
        self._path = path
        self._sections: dict[str, Keys] = {}
        is_nested = self._is_nested
        members: dict[str, object] = {
            name: Value(text, f"the {noun} {path + name!r}")
            for name, text in texts.items()
            if not (is_nested and "/" in name)
        }
        if is_nested:
            members = {name: self._section(name) for name in self._groups} | members
        super().__init__(sorted(members.items()))

    @property
    def is_section(self) -> bool:
        return bool(self._path)

    @property
    def _is_nested(self) -> bool:
        """Whether this is a section, and no deeper than an imported one can be."""
        return 0 < self._path.count("/") <= MAX_DEPTH

    @cached_property
    def _groups(self) -> dict[str, dict[str, str]]:
        """The texts in each section, by the rest of their names."""
        groups: dict[str, dict[str, str]] = {}
        for name, text in self._texts.items():
            first, slash, rest = name.partition("/")
            if slash:
                groups.setdefault(first, {})[rest] = text
        return groups

    def _section(self, name: str) -> Keys | None:
        if name in self._groups and name not in self._sections:
            path = f"{self._path}{name}/"
            self._sections[name] = Keys(self._groups[name], self._noun, path)
        return self._sections.get(name)

    @cached_property
    def _has_empty_names(self) -> bool:
        """Whether a name in the file must have had a slash, as ``/api`` has."""
        return any("" in name.split("/") for name in self._texts)

    def _find(self, name: object) -> object:
        # A number is a name in YAML.
        text = str(name)
        found = super().get(text)
        if found is None:
            first, slash, rest = text.partition("/")
            found = self._section(first)
            if found is not None and slash:
                return found._find(rest)
        if isinstance(found, Keys) and found._has_empty_names:
            raise ValueError(
                f"the names under {found._path!r} contain slashes, so their nesting is "
                "unknown; use their full names"
            )
        return found

    def _lacks(self, name: object) -> str:
        return f"there is no {self._noun} {f'{self._path}{name}'!r}"

    def __contains__(self, name: object) -> bool:
        return self._find(name) is not None

    def __getitem__(self, name: str) -> object:
        found = self._find(name)
        return Missing(self._lacks(name)) if found is None else found

    def get(self, name: str, default: object = None) -> object:
        found = self._find(name)
        if found is None:
            return _Optional(self._lacks(name)) if default is None else default
        # After ``get``, ``is none`` asks whether the key exists, not if it is null.
        return "" if found == "" else found
