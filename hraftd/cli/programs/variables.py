"""Turns keys into environment variables: ``app/db/host`` becomes ``DB_HOST``."""

from __future__ import annotations

import os
import re
import sys
from typing import TYPE_CHECKING

from hraftd.cli.programs.settings import UnusableKeys

if TYPE_CHECKING:
    from collections.abc import Collection, Mapping, Sequence

#: Variables that decide which code a program runs, or which cluster it talks to.
_PROTECTED = re.compile(
    r"(LD|DYLD|HRAFTD)_.*|PATH|PATHEXT|COMSPEC|SYSTEMROOT|GCONV_PATH"
    r"|BASH_ENV|IFS|PS4|SHELLOPTS|PYTHONHOME|PYTHONPATH|NODE_OPTIONS|NODE_PATH"
    r"|PERL5LIB|PERL5OPT|RUBYLIB|RUBYOPT|CLASSPATH|JAVA_TOOL_OPTIONS"
)

#: The longest ``NAME=value``: bytes on Linux, and UTF-16 code units on Windows.
_MAX_VARIABLE = {"linux": 131_071, "win32": 32_766}

#: Bytes that each string costs besides its text: a terminator and a pointer.
_OVERHEAD = 9

#: Bytes to leave for what the system adds, such as the path of the program.
_HEADROOM = 4096


def variable_name(key: str, prefix: str) -> str:
    """Return the variable name for a key, or raise :exc:`UnusableKeys`."""
    name = re.sub("[-/.: ]", "_", key.removeprefix(prefix))
    if not re.fullmatch("[A-Za-z_][A-Za-z0-9_]*", name):
        raise UnusableKeys(
            f"the key {key!r} would become {name!r}, which is not a valid variable "
            "name; use ASCII letters, digits and underscores, and do not begin with "
            "a digit"
        )
    return name.upper()


def to_variables(
    values: Mapping[str, str], prefix: str, allowed: Collection[str] = ()
) -> dict[str, str]:
    """
    Return the environment variables for the keys under ``prefix``.

    :param allowed: the names given with ``--allow``. Keys may not set a protected
        variable, such as ``PATH``, unless it is listed here.
    :raises UnusableKeys: if a key cannot be used. The message names the first such key.
    """
    keys: dict[str, str] = {}
    for key in sorted(values):
        name = variable_name(key, prefix)
        if name in keys:
            raise UnusableKeys(
                f"the keys {keys[name]!r} and {key!r} both map to the environment "
                f"variable {name}"
            )
        if _PROTECTED.fullmatch(name) and name not in allowed:
            raise UnusableKeys(
                f"the key {key!r} would set the protected environment variable "
                f"{name}; rename the key or add --allow {name}"
            )
        _check_value(key, name, values[key])
        keys[name] = key
    return {name: _native(values[key]) for name, key in keys.items()}


def _check_value(key: str, name: str, value: str) -> None:
    if "\0" in value:
        raise UnusableKeys(
            f"the value of {key!r} contains a NUL character, which is not allowed"
        )
    entry = f"{name}={value}"
    if sys.platform == "win32":
        size = len(entry.encode("utf-16-le")) // 2
        unit = "characters"
    else:
        size = len(entry.encode())
        unit = "bytes"
    if size > (limit := _MAX_VARIABLE.get(sys.platform, size)):
        raise UnusableKeys(
            f"the value of {key!r} is too large for an environment variable ({size} "
            f"{unit} including its name; the limit is {limit})"
        )


def _native(value: str) -> str:
    """Convert a value so that the program receives it as UTF-8 in any locale."""
    return os.fsdecode(value.encode())


def check_total_size(arguments: Sequence[str], environment: Mapping[str, str]) -> None:
    """Raise :exc:`UnusableKeys` if the arguments and environment are too large."""
    if sys.platform == "win32":
        return
    strings = [*arguments, *map("=".join, environment.items())]
    size = sum(len(os.fsencode(one)) + _OVERHEAD for one in strings)
    if size > (limit := os.sysconf("SC_ARG_MAX") - _HEADROOM):
        raise UnusableKeys(
            f"the keys are too large for the environment ({size} bytes in total; the "
            f"limit is {limit})"
        )
