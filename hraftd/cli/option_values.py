"""
Reads the values of options and arguments, for :mod:`argparse`.

Each function returns the value, or raises an error that says what is wrong with it.
"""

from __future__ import annotations

import re
from argparse import ArgumentTypeError
from functools import partial
from math import inf
from os.path import expanduser
from pathlib import Path
from typing import TYPE_CHECKING, TypeVar

from hraftd.common.parsing import parse_duration, parse_whole

if TYPE_CHECKING:
    from collections.abc import Callable


_T = TypeVar("_T")


def _read(parse: Callable[[str], _T], text: str) -> _T:
    """Read a value with a function that raises a ``ValueError`` for a wrong one."""
    try:
        return parse(text)
    except ValueError as error:
        raise ArgumentTypeError(str(error)) from error


def endpoints(text: str) -> list[str]:
    # Imported here with all of Twisted, which the help of a command does not need.
    from hraftd.common.addresses import parse_addresses

    return list(_read(partial(parse_addresses, https=True), text))


def seconds(text: str) -> float:
    """Read a duration above 0."""
    read = float(_read(parse_duration, text))
    if not read:
        raise ArgumentTypeError(f"{text!r} is not a time above 0")
    return read


def seconds_or_zero(text: str) -> float:
    """Read a duration."""
    return float(_read(parse_duration, text))


def new_ttl(text: str) -> float:
    """Read a duration above 0, or ``none``, which is returned as infinity."""
    return inf if text.lower() == "none" else seconds(text)


def count(text: str) -> int:
    """Read a number above 0."""
    number = _read(parse_whole, text)
    if not number:
        raise ArgumentTypeError(f"{text!r} is not a number above 0")
    return number


def index(text: str) -> int:
    # People copy it from an answer, or from an ETag with its quotes.
    if not re.fullmatch('[0-9]{1,18}|"[0-9]{1,18}"', text.strip()):
        raise ArgumentTypeError(f"{text!r} is not an index, as hraftd shows it")
    return int(text.strip().strip('"'))


def path(text: str) -> Path:
    if not text:
        # Probably an unset variable in a script.
        raise ArgumentTypeError("it is empty")
    return Path(expanduser(text))


def text(text: str) -> str:
    try:
        text.encode()
    except UnicodeEncodeError:
        # Python marks bytes of the command line that it could not decode like this.
        raise ArgumentTypeError("it is not UTF-8") from None
    return text
