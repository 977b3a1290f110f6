"""
Describes a ``datetime`` or a ``time`` by its wall time, its ``fold`` and its zone.

msgspec keeps none of these: MessagePack gets the instant in UTC, and JSON an offset.
Here both classes are called *moments*. A zone is described by a *label*:

- ``Europe/Berlin`` is the key of a ``ZoneInfo``. It has no offset, so an update of the
  tz database changes nothing that is stored.
- ``+3600000000`` is a fixed offset in microseconds. A space and a name may follow.
- An empty label means that the moment is naive.

Any other ``tzinfo`` is labelled with the offset and the name that it has at that
moment, because data must not name a class. Labels are part of the format.
"""

from __future__ import annotations

from contextlib import suppress
from datetime import UTC, datetime, time, timedelta, timezone, tzinfo
from functools import cache
from zoneinfo import ZoneInfo, available_timezones

from hraftd.common.parsing import quote_briefly

Moment = datetime | time

MOMENTS = frozenset({datetime, time})

_MICROSECOND = timedelta(microseconds=1)
_MINUTE = timedelta(minutes=1)
_UTC_LABEL = "+0"


class UnknownZone(ValueError):
    """A zone is missing from this machine's tz database."""


@cache
def _known_keys() -> set[str]:
    """
    Return the zone keys that data may use.

    Without this restriction, ``ZoneInfo`` would look for any file that the data names.
    """
    # Some systems list this link to the machine's own zone.
    return available_timezones() - {"localtime"}


def _has_key(zone: tzinfo | None) -> bool:
    return type(zone) is ZoneInfo and zone.key in _known_keys()


def label_of(moment: Moment) -> str:
    """Return the label of a moment's zone."""
    zone = moment.tzinfo
    if zone is None:
        return ""
    if zone is UTC:
        return _UTC_LABEL
    if _has_key(zone):
        return str(zone)
    if (offset := moment.utcoffset()) is None:
        return ""
    label = f"{offset // _MICROSECOND:+}"
    name = None
    with suppress(NotImplementedError):
        name = moment.tzname()
    if type(zone) is timezone:
        is_named = repr(zone) != repr(timezone(offset))
    else:
        is_named = name not in (None, timezone(offset).tzname(None))
    return f"{label} {name}" if is_named else label


def zone_of(label: str) -> tzinfo | None:
    """
    Return the zone that a label describes. The label may be untrusted.

    :raises UnknownZone: if it is a key that this machine lacks.
    """
    if not label:
        return None
    if label[0] in "+-":
        offset, is_named, name = label.partition(" ")
        delta = int(offset) * _MICROSECOND
        return timezone(delta, name) if is_named else timezone(delta)
    if label not in _known_keys():
        raise UnknownZone(
            f"this machine does not have the time zone {quote_briefly(label)}; install "
            "or upgrade the tzdata package, and restart"
        )
    return ZoneInfo(label)


def is_plain(moment: Moment) -> bool:
    """Return whether a moment keeps its zone and fold in msgspec's own encodings."""
    zone = moment.tzinfo
    if moment.fold:
        return False
    if zone is None or zone is UTC:
        return True
    label = label_of(moment)
    if isinstance(moment, datetime):
        return label == _UTC_LABEL
    is_offset = label[1:].isdigit()
    return not label or (is_offset and not int(label) * _MICROSECOND % _MINUTE)


def loses_rules(moment: Moment) -> bool:
    """Return whether a moment's zone has summer time, which its label would lack."""
    zone = moment.tzinfo
    if zone is None or type(zone) is timezone or _has_key(zone):
        return False
    if not isinstance(moment, datetime):
        return False
    seasons = (moment.replace(month=month, day=1) for month in (1, 7))
    return any(each.utcoffset() != moment.utcoffset() for each in seasons)


def to_text(moment: Moment) -> str:
    """Return a moment's wall time, fold and label, separated by spaces."""
    wall = moment if moment.tzinfo is None else moment.replace(tzinfo=None)
    return f"{wall.isoformat()} {moment.fold} {label_of(moment)}"


def from_text(cls: type[Moment], text: str) -> Moment:
    """Undo :func:`to_text`; raise an exception if the text is invalid."""
    wall, fold, label = text.split(" ", 2)
    return cls.fromisoformat(wall).replace(tzinfo=zone_of(label), fold=int(fold))


def visible_moment(moment: Moment) -> Moment | str:
    """Return a value that is equal for two moments only if they behave alike."""
    zone = moment.tzinfo
    if zone is None or zone is UTC:
        return to_text(moment) if moment.fold else moment
    if _has_key(zone):
        return to_text(moment)
    if not _is_fixed(zone):
        return f"{type(zone).__name__} {to_text(moment)}"
    if label_of(moment) == _UTC_LABEL:
        return visible_moment(moment.replace(tzinfo=UTC))
    return to_text(moment)


def _is_fixed(zone: tzinfo) -> bool:
    """
    Return whether a zone has a fixed offset.

    By convention, only a fixed offset is known without a date.
    """
    with suppress(Exception):
        return zone.utcoffset(None) is not None
    return False
