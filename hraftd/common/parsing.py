"""
Parses user-supplied values: durations, sizes, booleans, integers and read levels.

Options, queries, commands, files and clients all use these parsers, so that ``30s``
means the same everywhere. Addresses are parsed in :mod:`hraftd.common.addresses`.

humanfriendly is not used, because it rejects ``1m30s`` and reads ``2Ki`` as 2000.
"""

from __future__ import annotations

import re
from decimal import Decimal
from enum import Enum


class ReadLevel(Enum):
    """The consistency level of a read, which determines how stale it may be."""

    #: May miss any write: the node returns what it knows, even right after starting.
    NONE = "none"
    #: May miss the latest writes. After starting, the node answers once it has caught
    #: up.
    LOCAL = "local"
    #: May miss writes to a new leader, while the old one does not yet know that it was
    #: deposed.
    WEAK = "weak"
    #: Misses no write acknowledged before the read began, if clocks behave as assumed.
    LEASE = "lease"
    #: Misses no write acknowledged before the read began.
    LINEARIZABLE = "linearizable"
    #: The same guarantee, obtained by waiting for a log entry.
    STRONG = "strong"
    #: Like ``weak`` where this node is a voter, and like ``local`` elsewhere.
    AUTO = "auto"


#: The read levels as people write them.
READ_LEVELS = tuple(level.value for level in ReadLevel)

#: The longest TTL of a key: ten years.
MAX_TTL_SECONDS = 10 * 365 * 24 * 60 * 60

#: An unsigned decimal number. The exponent is short, so that no input becomes a number
#: with millions of digits.
_NUMBER = r"(?:[0-9]{1,30}(?:\.[0-9]{0,30})?|\.[0-9]{1,30})(?:[eE][+-]?[0-9]{1,2})?"
_WHOLE = re.compile(_NUMBER)
_DURATION = re.compile(rf"({_NUMBER}) ?(ms|s|min|m|h|d|)")
#: Several units from the largest to the smallest, as ``hraftd ttl`` writes them.
_MIXED = re.compile("".join(rf"(?:([0-9]{{1,9}}){unit})?" for unit in "dhms"))

#: The units of a duration, in seconds.
_UNITS = {
    "ms": Decimal("0.001"),
    "": Decimal(1),
    "s": Decimal(1),
    "m": Decimal(60),
    "min": Decimal(60),
    "h": Decimal(3600),
    "d": Decimal(86_400),
}

_SIZE = re.compile(rf"({_NUMBER}) ?(?:([kmgt])(i?))?b?", re.IGNORECASE | re.ASCII)

_YES = frozenset({"1", "true", "yes", "on"})
_NO = frozenset({"0", "false", "no", "off"})


def parse_duration(text: str) -> Decimal:
    """
    Return a duration in seconds: 0.5 for ``500ms``, 90 for ``1.5m`` or ``1m30s``.

    The result has 28 digits of precision, so that the caller can round it as needed. It
    may be 0, or longer than the caller can use.

    :raises ValueError: if the text is not a duration.
    """
    parsed = _DURATION.fullmatch(text.strip())
    if parsed is None and text.strip() and (mixed := _MIXED.fullmatch(text.strip())):
        counts = zip(mixed.groups("0"), "dhms", strict=True)
        return sum((int(count) * _UNITS[unit] for count, unit in counts), Decimal(0))
    if parsed is None:
        raise ValueError(
            f"{quote_briefly(text)} is not a valid duration; expected a value such as "
            "500ms, 30s or 10m"
        )
    return Decimal(parsed[1]) * _UNITS[parsed[2]]


def parse_size(text: str) -> int:
    """
    Return a size in bytes: 2000 for ``2kB`` or ``2k``, 2048 for ``2KiB`` or ``2Ki``.

    :raises ValueError: if the text is not a size.
    """
    if (parsed := _SIZE.fullmatch(text.strip())) is None:
        raise ValueError(
            f"{quote_briefly(text)} is not a valid size; expected a value such as "
            "200MB or 2GiB"
        )
    power = " kmgt".index((parsed[2] or " ").lower())
    return int(Decimal(parsed[1]) * (1024 if parsed[3] else 1000) ** power)


def format_size(size: float) -> str:
    """Format a number of bytes for people, as in ``216.0 MB``."""
    for unit, factor in ("GB", 1e9), ("MB", 1e6), ("kB", 1e3):
        if size >= factor:
            return f"{size / factor:.1f} {unit}"
    return f"{size:.0f} bytes"


def parse_boolean(text: str) -> bool:
    """
    Parse a boolean, such as ``true``, ``yes``, ``on`` or ``1``.

    An empty string is neither true nor false: the caller has to decide what it means.

    :raises ValueError: if the text is not a boolean.
    """
    word = text.strip().lower()
    if word not in _YES | _NO:
        raise ValueError(
            f"{quote_briefly(text)} is not a valid boolean; expected true or false"
        )
    return word in _YES


def parse_go_boolean(text: str) -> bool:
    """Parse the value of a flag, which Go lets you shorten to ``t`` or ``f``."""
    return parse_boolean({"t": "true", "f": "false"}.get(text.lower(), text))


def parse_whole_number(text: str) -> int:
    """
    Parse a non-negative integer, also accepting forms like ``17.0`` or ``1.7E1``.

    :raises ValueError: if the text is not such a number.
    """
    written = text.strip()
    if _WHOLE.fullmatch(written) and (number := Decimal(written)) == int(number):
        return int(number)
    raise ValueError(f"{quote_briefly(text)} is not a whole number")


def quote_briefly(text: str) -> str:
    """Quote a string for an error message, truncating it if it is long."""
    return repr(text if len(text) <= 60 else text[:60] + "...")
