"""
Parsers for the values of options and arguments, for use with :mod:`argparse`.

Each function returns the value, or raises :exc:`~argparse.ArgumentTypeError`.
"""

from __future__ import annotations

import re
import shlex
from argparse import ArgumentTypeError
from math import inf
from os.path import expanduser
from pathlib import Path
from typing import TYPE_CHECKING

from hraftd.common.parsing import parse_duration, parse_whole_number

if TYPE_CHECKING:
    from collections.abc import Callable

#: A part of a command that is quoted or escaped.
_QUOTED = re.compile(r"""\\.|'[^']*'|"(?:\\.|[^"\\])*\"""", re.DOTALL)

#: A shell's operator at the edge of a word, such as ``&&``, ``>log`` or ``done;``.
_OPERATOR = re.compile(r"(?<!\S)\d?[|&;<>]+|&&|\|\||;(?!\S)")


def _read[T](parse: Callable[[str], T], text: str) -> T:
    """Call ``parse``, and convert its ``ValueError`` to an argparse error."""
    try:
        return parse(text)
    except ValueError as error:
        raise ArgumentTypeError(str(error)) from error


def endpoints(text: str) -> list[str]:
    """Parse a comma-separated list of HTTP addresses."""
    # Imported here because it loads Twisted, which ``--help`` does not need.
    from hraftd.common.addresses import parse_endpoints

    return _read(parse_endpoints, text)


def seconds(text: str) -> float:
    """Parse a positive duration, and return it in seconds."""
    read = float(_read(parse_duration, text))
    if not read:
        raise ArgumentTypeError(f"{text!r} is not a positive duration")
    return read


def seconds_or_zero(text: str) -> float:
    """Parse a duration, which may be zero."""
    return float(_read(parse_duration, text))


def new_ttl(text: str) -> float:
    """Parse a TTL: a positive duration, or ``none``, which is returned as infinity."""
    return inf if text.lower() == "none" else seconds(text)


def whole_number(text: str) -> int:
    """Parse an integer that is not negative."""
    return _read(parse_whole_number, text)


def count(text: str) -> int:
    """Parse a positive integer."""
    number = whole_number(text)
    if not number:
        raise ArgumentTypeError(f"{text!r} is not a positive integer")
    return number


def index(text: str) -> int:
    """Parse a log index, with or without double quotes."""
    # Users copy an index from a response, or from an ETag along with its quotes.
    if not re.fullmatch('[0-9]{1,18}|"[0-9]{1,18}"', text.strip()):
        raise ArgumentTypeError(f"{text!r} is not a valid index")
    return int(text.strip().strip('"'))


def write_name(text: str) -> str:
    """Parse the name of a write: its index, and its number if it shares that."""
    number, dot, place = text.strip().partition(".")
    return f"{index(number)}.{count(place)}" if dot else str(index(number))


def path(text: str) -> Path:
    """Parse a non-empty path, and expand a leading ``~``."""
    if not text:
        # Probably an unset variable in a script.
        raise ArgumentTypeError("the path must not be empty")
    return Path(expanduser(text))


def command_words(text: str) -> list[str]:
    """Split a command as a POSIX shell does, unless it would need a shell to run."""
    words = _read(shlex.split, text)
    if not words or not words[0]:
        raise ArgumentTypeError("the command must not be empty")
    # In ``a && b``, the first check could ignore its arguments, and pass alone.
    if operator := _OPERATOR.search(_QUOTED.sub("x", text)):
        raise ArgumentTypeError(
            f"the command runs without a shell, so {operator[0]} has no effect; wrap "
            "the command in sh -c '...', or quote that argument"
        )
    return words


def check_command(text: str) -> list[str]:
    """Split a command that must name its file as ``{}``."""
    words = command_words(text)
    if not any("{}" in word for word in words[1:]):
        raise ArgumentTypeError("the command needs {} in place of the new file's path")
    return words


def text(text: str) -> str:
    """Check that an argument is valid UTF-8, and return it."""
    try:
        text.encode()
    except UnicodeEncodeError:
        # Python represents undecodable bytes in the command line as surrogates.
        raise ArgumentTypeError("the text is not valid UTF-8") from None
    return text
