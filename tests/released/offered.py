"""
Collects the public interface of a version, using only public means.

``make.py`` runs this in a checkout of a released version, and keeps the result in
``VERSION/offered.json``. :mod:`tests.released.test_offered` compares that with today's
code.

A release promises only what its manual shows: see :func:`promised`.
"""

from __future__ import annotations

import importlib
import inspect
import re
import subprocess
import sys
from enum import Enum
from pathlib import Path
from typing import TYPE_CHECKING, Any

from attrs import NOTHING
from zope.interface.interface import InterfaceClass, Method

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable
    from types import ModuleType

_DIRECTIVE = re.compile(r"^\.\. (?:auto\w+|interface):: (hraftd[\w.]*)", re.MULTILINE)
_CLASS = re.compile(r"^\.\. autoclass:: ([\w.]+).*\n((?: +.*\n|\n)*)", re.MULTILINE)
_MEMBERS = re.compile(r":members: ([\w,\s]+)|\.\. auto\w+:: (\w+)")
_IMPORT = re.compile(r"^ +from (hraftd[\w.]*) import ([\w, ]+)$", re.MULTILINE)
_INLINE = re.compile(r"``(hraftd\.[\w.]+\.[A-Z]\w+)``")
_OPTION = re.compile(r" +(?:-\w, )?(--[a-z][a-z-]*)(=| \S+|)(?=\s)")
_VALUE = re.compile(
    r'(?<=default: )[^\]]+|(?<=\[)\w*\d\w*(?=\])|localhost:\d+|HRAFTD_\w+|"\w+"'
)

#: The pages for application programmers. Other pages also name internals.
_FOR_PROGRAMS = (
    *("client*.rst", "embedding.rst", "recipes.rst", "remote-calls.rst"),
    *("python-api.rst", "replicated-classes.rst", "simulator.rst"),
)

#: Classes for which the manual refers to the members of another class.
_SAME_MEMBERS = {
    "hraftd.client.aio.Client": "hraftd.client.Client",
    "hraftd.client.blocking.Client": "hraftd.client.Client",
}


def _pages(docs: Path) -> dict[str, str]:
    """Return the text of each page for application programmers, by its file name."""
    pages = (page for pattern in _FOR_PROGRAMS for page in docs.rglob(pattern))
    return {page.name: page.read_text("utf-8") for page in pages}


def listed_members(docs: Path) -> dict[str, list[str] | None]:
    """
    Return the members that each ``autoclass`` directive lists.

    They are in its ``:members:`` option, or in directives nested in it. The value is
    ``None`` for a bare directive, which shows every public member.
    """
    listed: dict[str, list[str] | None] = {}
    for name, body in _CLASS.findall("\n".join(_pages(docs).values())):
        members = re.findall(r"\w+", " ".join(map("".join, _MEMBERS.findall(body))))
        listed[name] = members if members or ":no-members:" in body else None
    same = {
        name: listed[like] for name, like in _SAME_MEMBERS.items() if name in listed
    }
    return listed | same


def promised(docs: Path, more: Iterable[str] = ()) -> dict[str, dict[str, Any]]:
    """
    Describe each documented name, with only the members that the manual shows.

    Those are the members that a class's directive lists. For a class without a
    directive, they are the members that are used on the pages that name the class.

    :param more: full names that the manual mentions only in prose.
    """
    pages, listed = _pages(docs), listed_members(docs)
    modules = _DIRECTIVE.findall("\n".join(pages.values()))
    described = {}
    for name in sorted(documented_names(docs).union(more)):
        thing, (module, _, last) = look_up(name), name.rpartition(".")
        members = describe(thing, listed.get(name) or ())
        shown: Collection[str] | None
        if name in listed:
            shown = listed[name]
        elif module in modules or not _is_plain_class(thing):
            shown = None
        else:
            naming = (
                text for text in pages.values() if re.search(rf"\b{last}\b", text)
            )
            shown = re.findall(r"\w\.(\w+)", "\n".join(naming))
        described[name] = {
            member: arguments
            for member, arguments in members.items()
            if shown is None or member == "()" or member in shown
        }
    return described


def _is_plain_class(thing: Any) -> bool:
    """Whether this is a class, other than an exception or an enumeration."""
    return inspect.isclass(thing) and not issubclass(thing, Exception | Enum)


def documented_names(docs: Path) -> set[str]:
    """Return the full names that the documents tell programs to import."""
    names: set[str] = set()
    for page, text in _pages(docs).items():
        for name in _DIRECTIVE.findall(text):
            try:
                module = importlib.import_module(name)
            except ImportError:
                names.add(name)
            else:
                names.update(f"{name}.{public}" for public in _public_names(module))
        for module_name, imported in _IMPORT.findall(text):
            names.update(
                f"{module_name}.{each.strip()}" for each in imported.split(",")
            )
        if page != "simulator.rst":
            names.update(_INLINE.findall(text))
    return names


def _public_names(module: ModuleType) -> list[str]:
    """Return the names that Sphinx shows for a module."""
    if hasattr(module, "__all__"):
        return module.__all__
    return [
        name
        for name, value in vars(module).items()
        if not name.startswith("_")
        and getattr(value, "__module__", None) == module.__name__
    ]


def look_up(name: str) -> Any:
    """Import the object of that full name, as a program does."""
    module, _, last = name.rpartition(".")
    return getattr(importlib.import_module(module), last)


def _default(value: object) -> str:
    """Return a default as text, or an empty string if that is not informative."""
    if isinstance(value, Enum) and value is not NOTHING:
        value = value.value
    return repr(value) if isinstance(value, str | int | float | tuple | None) else ""


def _arguments(function: Any) -> list[str]:
    """
    Return how each argument is written: ``name``, or ``name=10.0`` with its default.

    A keyword-only argument is prefixed with ``*``.
    """
    return [
        ("*" if each.kind is each.KEYWORD_ONLY else "")
        + each.name
        + (f"={_default(each.default)}" if _is_optional(each) else "")
        for each in inspect.signature(function).parameters.values()
    ]


def _is_optional(parameter: inspect.Parameter) -> bool:
    is_variadic = parameter.kind in (parameter.VAR_POSITIONAL, parameter.VAR_KEYWORD)
    return is_variadic or parameter.default is not parameter.empty


def describe(thing: Any, expected: Collection[str] = ()) -> dict[str, Any]:
    """
    Return the arguments of a function (under ``()``) or of a class's members.

    A member that is not callable has none. The names of an exception's bases are under
    ``except``.

    :param expected: names to look for among the attributes that instances set, which
        are otherwise left out.
    """
    if isinstance(thing, InterfaceClass):
        return {
            name: list(member.positional)
            for name, member in thing.namesAndDescriptions()
            if isinstance(member, Method)
        }
    if not inspect.isclass(thing):
        return {"()": _arguments(thing)} if callable(thing) else {}
    ours = [each for each in thing.__mro__ if each.__module__.startswith("hraftd")]
    members: dict[str, Any] = {}
    if any("__init__" in vars(each) for each in ours):
        members["()"] = _arguments(thing)
    names = [field.name for field in getattr(thing, "__attrs_attrs__", ())]
    names += [name for each in ours for name in vars(each)]
    if unseen := set(expected) - {"()", "except", *names}:
        source = "".join(map(inspect.getsource, ours))
        assigned = re.findall(r"self\.(\w+)(?::| =) ", source)
        names += [name for name in assigned if name in unseen]
    if issubclass(thing, Exception):
        members["except"] = [each.__name__ for each in thing.__mro__[:-2]]
        # Exceptions set their attributes in __init__, and document them in the
        # docstring.
        names += re.findall(r":ivar (\w+):", "".join(map(inspect.getdoc, ours)))
    for name in names:
        if name.startswith("_"):
            continue
        member = getattr(thing, name, None)
        is_called = inspect.isfunction(member) or inspect.ismethod(member)
        members[name] = _arguments(member) if is_called else None
    return members


def _help(*command: str) -> str:
    """Return what ``python -m COMMAND --help`` prints."""
    line = [sys.executable, "-m", *command, "--help"]
    return subprocess.check_output(line, text=True, timeout=60)


def options(command: str) -> dict[str, list[str]]:
    """
    Return the options of a command, and the names of its other arguments.

    Each option comes with its choices, its default, its environment variables, and the
    fields of its JSON output.

    :param command: an empty string for the options of a node.
    """
    usage = _help("hraftd", *filter(None, [command]))
    found = {}
    if given := re.search(r"^positional arguments:\n((?:  .+\n)+)", usage, re.M):
        found["()"] = re.findall(r"^  (\w\S*)", given[1], re.M)
    for part in re.split(r"\n(?= +(?:-\w, )?--\w)", usage.split("\n\nexit")[0]):
        if option := _OPTION.match(part):
            text = " ".join(part.split())
            found[option[1]] = re.findall(r"=|[\w:]+", option[2]) + _VALUE.findall(text)
    return found


def etcd_flags() -> dict[str, list[str]]:
    """Return the flags that ``hraftd-etcd`` honours, and those that it ignores."""
    line = [Path(sys.executable).with_name("hraftd-etcd"), "--help"]
    text = subprocess.check_output(line, text=True, timeout=60)
    lists = re.findall(r"^(Honoured|Ignored):\n((?:  --.+\n)+)", text, re.M)
    return {heading.lower(): flags.split() for heading, flags in lists}


def tool_options(tool: str) -> dict[str, list[str]]:
    """
    Return the options of the simulator, or of a command of the course.

    An option that takes a value has ``=`` and any choices.

    :param tool: what follows ``python -m``, such as ``hraftd.course mark``.
    """
    synopsis = _help(*tool.split()).partition("\n\n")[0]
    found = re.findall(r"(--[a-z-]+)(\s+[A-Z]|\s+\{[^}]+|)", synopsis)
    return {
        option: ["=", *re.findall(r"[{,](\w+)", value)] if value else []
        for option, value in found
    }


def tools(docs: Path) -> dict[str, dict[str, list[str]]]:
    """Return the options of the simulator, and of the course if there is one."""
    names = ["hraftd.simulator"]
    if any(docs.rglob("course.rst")):
        [commands] = set(re.findall(r"\{([\w,]+)\}", _help("hraftd.course")))
        names += [f"hraftd.course {command}" for command in commands.split(",")]
    return {name: tool_options(name) for name in names}


def simulator_kinds(docs: Path) -> dict[str, list[str]]:
    """Return the values of ``--only`` that the manual names, by their level."""
    page = _pages(docs)["simulator.rst"]
    values = re.findall(r"--only ('.+?'|[a-z,]+)|only=\[(.+?)\]", page)
    shown = re.findall(r"\w[\w ]*", ",".join(map("".join, values)))
    # The page names themes in its prose, and uses the other kinds in examples.
    listed = re.findall(r"^themes.*?: (.+)", _help("hraftd.simulator"), re.M)
    prose = " ".join(page.split())
    themes = [each for each in "".join(listed).split(", ") if f"``{each}``" in prose]
    return {"core": sorted(set(shown)), "whole": themes if listed else []}
