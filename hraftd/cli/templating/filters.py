"""Jinja2's filters and tests made strict, and additions with Ansible's names."""

from __future__ import annotations

import os
import platform
import posixpath
import re
import shlex
from base64 import b64decode, b64encode
from collections.abc import Iterable
from functools import partial, wraps
from typing import TYPE_CHECKING, Any

from jinja2 import pass_environment, pass_eval_context
from jinja2.filters import (
    do_indent,
    do_items,
    do_urlencode,
    do_xmlattr,
    make_attrgetter,
)

from hraftd.cli.templating import conversions
from hraftd.cli.templating.keys import Keys, is_none
from hraftd.cli.templating.printing import as_text, concatenate, modulo, printable
from hraftd.cli.templating.values import Value, describe

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from jinja2 import Environment
    from jinja2.nodes import EvalContext

type Function = Callable[..., Any]

#: Jinja2's filters that would turn any object into text.
_TEXT_FILTERS = (
    *("capitalize", "center", "e", "escape", "forceescape", "lower", "pprint", "safe"),
    *("string", "striptags", "title", "trim", "truncate", "upper", "urlize"),
    *("wordcount", "wordwrap"),
)

#: Jinja2's tests that ask for a type.
_TYPE_TESTS = (
    *("boolean", "false", "float", "integer", "iterable", "mapping", "number"),
    *("sameas", "sequence", "string", "true"),
)


class _Escaped(str):
    """Text that needs no escaping. Jinja2's ``Markup`` escapes what is added to it."""

    def __html__(self) -> str:
        return self


def _for_text(function: Function) -> Function:
    """Make a filter accept only what is printable, and never return ``Markup``."""
    position = 1 if hasattr(function, "jinja_pass_arg") else 0

    @wraps(function)
    def strict(*given: Any, **options: Any) -> Any:
        arguments = list(given)
        if not hasattr(given[position], "__html__"):
            arguments[position] = as_text(given[position])
        result = function(*arguments, **options)
        return _Escaped(result) if hasattr(result, "__html__") else result

    return strict


def _for_types(test: Function) -> Function:
    """Make a test fail if its result depends on whether a value is text."""

    def strict(value: object, *arguments: object) -> Any:
        if not isinstance(value, Value):
            return test(value, *arguments)
        result = test(str(value), *arguments)
        if test(value.meaning, *arguments) != result:
            value.refuse_guess()
        return result

    return strict


@pass_environment
def _join(
    environment: Environment, items: Iterable[Any], d: str = "", attribute: Any = None
) -> str:
    def parts() -> Iterator[str]:
        member = make_attrgetter(environment, attribute)
        for position, item in enumerate(items):
            yield (as_text(d) if position else "") + as_text(member(item))

    return concatenate(parts())


def _format(text: str, *arguments: object, **named: object) -> Any:
    return modulo(text, named or arguments)


def _replace(text: str, old: object, new: object, count: int | None = None) -> str:
    return text.replace(as_text(old), as_text(new), -1 if count is None else count)


def _indent(text: str, width: int | str = 4, *flags: bool, **named: bool) -> str:
    # A text is used as the indentation itself.
    if isinstance(width, Value) and not width.is_only_text:
        width.refuse_guess()
    indented = do_indent(text, width, *flags, **named)
    return indented.replace("\n", "\r\n") if "\r\n" in text else indented


def _items(value: Any) -> object:
    return value.items() if isinstance(value, Value) else do_items(value)


def _urlencode(value: Any) -> str:
    if isinstance(value, str) or not isinstance(value, Iterable):
        return do_urlencode(as_text(value))
    pairs = value.items() if isinstance(value, dict) else value
    return do_urlencode((as_text(name), as_text(item)) for name, item in pairs)


@pass_eval_context
def _xmlattr(context: EvalContext, members: Any, autospace: bool = True) -> str:
    present = {name: printable(it) for name, it in members.items() if it is not None}
    return do_xmlattr(context, present, autospace)


def _b64decode(value: object, encoding: str = "utf-8") -> str:
    text = "".join(as_text(value).split())
    try:
        return b64decode(text, validate=True).decode(encoding)
    except ValueError:
        raise ValueError(f"{describe(value)} is not text in base64") from None


def _b64encode(text: str, encoding: str = "utf-8") -> str:
    return b64encode(text.encode(encoding)).decode()


def _compile(
    pattern: str, ignorecase: bool = False, multiline: bool = False
) -> re.Pattern[str]:
    flags = re.IGNORECASE if ignorecase else re.NOFLAG
    return re.compile(as_text(pattern), flags | re.MULTILINE if multiline else flags)


def _regex_replace(
    text: str, pattern: str, replacement: str = "", *, count: int = 0, **flags: bool
) -> str:
    return _compile(pattern, **flags).sub(as_text(replacement), text, count)


def _regex_search(text: str, pattern: str, *groups: str, **flags: bool) -> object:
    r"""Return the match, or a list of groups such as ``\1``; ``None`` without one."""
    if (match := _compile(pattern, **flags).search(text)) is None:
        return None
    return [match.expand(group) for group in groups] if groups else match[0]


def _regex_findall(text: str, pattern: str, **flags: bool) -> list[Any]:
    return _compile(pattern, **flags).findall(text)


def _is_match(text: str, pattern: str, **flags: bool) -> bool:
    return _compile(pattern, **flags).match(text) is not None


def _is_found(text: str, pattern: str, **flags: bool) -> bool:
    return _compile(pattern, **flags).search(text) is not None


def _lookup(plugin: str, name: str, default: object = None) -> object:
    if plugin not in ("env", "ansible.builtin.env"):
        raise ValueError('the only lookup is lookup("env", NAME)')
    return _environment().get(name, default)


def _environment() -> Keys:
    return Keys(os.environ, "environment variable")


def install(environment: Environment) -> None:
    """Add the filters, the tests and the global variables."""
    for_text: dict[str, Function] = {
        **{name: environment.filters[name] for name in _TEXT_FILTERS},
        "b64encode": _b64encode,
        "basename": posixpath.basename,
        "dirname": posixpath.dirname,
        "format": _format,
        "indent": _indent,
        "quote": shlex.quote,
        "regex_escape": re.escape,
        "regex_findall": _regex_findall,
        "regex_replace": _regex_replace,
        "regex_search": _regex_search,
        "replace": _replace,
        "split": str.split,
    }
    environment.filters |= {name: _for_text(each) for name, each in for_text.items()}
    environment.filters |= {
        "b64decode": _b64decode,
        "bool": conversions.to_bool,
        "float": conversions.to_float,
        "from_json": conversions.from_json,
        "int": conversions.to_int,
        "items": _items,
        "join": _join,
        "to_json": conversions.to_json,
        "to_nice_json": partial(conversions.to_json, indent=4, sort_keys=True),
        "tojson": partial(conversions.to_json, sort_keys=True),
        "urlencode": _urlencode,
        "xmlattr": _xmlattr,
    }
    tests: dict[str, Any] = environment.tests
    environment.tests |= {name: _for_types(tests[name]) for name in _TYPE_TESTS}
    environment.tests |= {
        "match": _for_text(_is_match),
        "none": _for_types(is_none),
        "regex": _for_text(_is_found),
        "search": _for_text(_is_found),
    }
    environment.globals |= {
        "ansible_env": _environment(),
        "ansible_hostname": platform.node().partition(".")[0],
        "ansible_nodename": platform.node(),
        "lookup": _lookup,
    }
