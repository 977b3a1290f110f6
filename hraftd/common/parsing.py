"""
Values as people write them: durations, truth values, whole numbers and read levels.

Options, queries, commands, files and clients all use these, so that ``30s`` means the
same everywhere. Addresses are in :mod:`hraftd.common.addresses`.
"""

from __future__ import annotations

import re
from decimal import Decimal
from enum import Enum


class ReadLevel(Enum):
    """Which writes a read may miss."""

    #: Any: the read returns what this node knows, even right after a start.
    NONE = "none"
    #: The latest ones. The node answers once it has caught up since its start.
    LOCAL = "local"
    #: Writes at a new leader, while the old one does not know yet that it is deposed.
    WEAK = "weak"
    #: None that was answered before the read began, if clocks are as assumed.
    LEASE = "lease"
    #: None that was answered before the read began.
    LINEARIZABLE = "linearizable"
    #: None either. The read waits for an entry of the log.
    STRONG = "strong"
    #: Like ``weak`` where this node is a voter, and like ``local`` elsewhere.
    AUTO = "auto"


#: The read levels as people write them.
READ_LEVELS = tuple(level.value for level in ReadLevel)

#: The longest lifetime of a key: ten years.
MAX_TTL_SECONDS = 10 * 365 * 24 * 60 * 60

#: A decimal number without a sign. The exponent is short, so that no text becomes a
#: number with millions of digits.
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

_YES = frozenset({"1", "true", "yes", "on"})
_NO = frozenset({"0", "false", "no", "off"})


def parse_duration(text: str) -> Decimal:
    """
    Return a duration in seconds: 0.5 for ``500ms``, 90 for ``1.5m`` or ``1m30s``.

    It has 28 digits, so that a caller can round it as it likes. It may be 0, or longer
    than a caller can use.

    :raises ValueError: if it is no duration; the text says so.
    """
    parsed = _DURATION.fullmatch(text.strip())
    if parsed is None and text.strip() and (mixed := _MIXED.fullmatch(text.strip())):
        counts = zip(mixed.groups("0"), "dhms", strict=True)
        return sum((int(count) * _UNITS[unit] for count, unit in counts), Decimal(0))
    if parsed is None:
        raise ValueError(
            f"{quote_briefly(text)} is not a time; write for example 500ms, 30s or 10m"
        )
    return Decimal(parsed[1]) * _UNITS[parsed[2]]


def parse_truth(text: str) -> bool:
    """
    Return whether a text such as ``true``, ``yes``, ``on`` or ``1`` means yes.

    An empty text is neither yes nor no: what it means is for the caller to say.

    :raises ValueError: if it means neither; the text says so.
    """
    word = text.strip().lower()
    if word not in _YES | _NO:
        raise ValueError(f"{quote_briefly(text)} is neither true nor false")
    return word in _YES


def parse_whole(text: str) -> int:
    """
    Return a whole number from 0 on, also of ``17.0`` and ``1.7E1``, as programs write.

    :raises ValueError: if it is none; the text says so.
    """
    written = text.strip()
    if _WHOLE.fullmatch(written) and (number := Decimal(written)) == int(number):
        return int(number)
    raise ValueError(f"{quote_briefly(text)} is not a whole number")


def quote_briefly(text: str) -> str:
    """Quote a text, which may be very long, for an error."""
    return repr(text if len(text) <= 60 else text[:60] + "...")
