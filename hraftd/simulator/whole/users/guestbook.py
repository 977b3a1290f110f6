"""
The replicated class, in three versions that follow the manual's steps for an upgrade.

Each call adds a unique line, and the line determines everything else that is stored. So
any copy can be checked against its own list of lines.
"""

from __future__ import annotations

import errno
from collections.abc import ItemsView  # noqa: TC003
from dataclasses import dataclass, field
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from enum import Enum
from functools import cache
from typing import Annotated, Any, Literal, NamedTuple, NewType, TypedDict
from uuid import UUID
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

import attrs
import msgspec

from hraftd.replicated.classes import Application, command, retired
from hraftd.replicated.remote.queries import RemoteInterface, query

#: Checkpoints take much of a schedule's time, so most fields have only so many items.
_KEPT = 5


class Mood(Enum):
    GLAD = 1
    SAD = 2


class Place(NamedTuple):
    town: str
    floor: int


class Contact(TypedDict):
    phone: str


class Flowers(msgspec.Struct, tag=True, omit_defaults=True):
    count: Annotated[int, msgspec.Meta(ge=0)] = 1


class Card(msgspec.Struct, tag=True, frozen=True):
    text: str


@attrs.define
class Visit:
    day: date
    hour: time
    nights: int = attrs.field(validator=attrs.validators.ge(0))


@dataclass
class Entry:
    id: UUID
    mood: Mood
    paid: Decimal
    photo: bytes
    place: Place
    contact: Contact
    gift: Flowers | Card | None
    visits: list[Visit]
    extra: dict[str, Any]
    height: float = 1.5


class Bed(msgspec.Struct, array_like=True, tag=True):
    size: Literal["single", "double"]
    corner: tuple[int, int]


@attrs.define
class Stay:
    arrivals: list[datetime]
    breakfast: time
    mood: Mood
    beds: tuple[Bed, ...]
    _tip: Decimal = attrs.field(default=0, converter=Decimal)  # type: ignore[assignment]


@attrs.frozen
class _Tariff:
    prices: dict[str, int]
    tax: Decimal = attrs.field(converter=Decimal)


_TARIFF = _Tariff({"single": 40, "double": 60}, "0.07")
_EARLY_HOURS = frozenset((5, 6))
_USUAL_MOOD = Mood.GLAD


@cache
def _price_of_bed(size: str) -> Decimal:
    return _TARIFF.prices[size] * (1 + _TARIFF.tax)


def price_of(stay: Stay) -> int:
    """Use many kinds of code and constant, which a command's fingerprint covers."""
    from math import ceil

    price: Decimal = sum((_price_of_bed(bed.size) for bed in stay.beds), stay._tip)
    if stay.breakfast.hour in _EARLY_HOURS or stay.mood is not _USUAL_MOOD:
        price -= 5
    return ceil(price)


#: A checkpoint has to look through this type to find the container.
Pages = NewType("Pages", dict[int, list[float]])


class Unwelcome(Exception):
    def __init__(self, line: str, position: int) -> None:
        super().__init__(f"{line} is not welcome")
        self.position = position


class Overbooked(Exception):
    """Its text needs an attribute that JSON cannot carry."""

    __slots__ = "beds", "day"

    def __init__(self, beds: dict[str, int], day: date) -> None:
        super().__init__()
        self.beds = beds
        self.day = day

    def __str__(self) -> str:
        return f"{self.day} has only {self.beds}"


@dataclass
class Guestbook:
    """What all versions have."""

    hraftd_name = "Guestbook"

    lines: list[str] = field(default_factory=list)
    entries: dict[str, Entry] = field(default_factory=dict)
    arrivals: dict[str, datetime] = field(default_factory=dict)
    pages: Pages = field(default_factory=lambda: Pages({}))
    rooms: dict[str, str] = field(default_factory=dict)

    def _add(self, line: str) -> int:
        position = len(self.lines)
        self.lines.append(line)
        if position < _KEPT:
            self.pages.setdefault(position % 2, []).extend((position, position / 2))
            self.rooms[line] = str(position)
        return position

    @command
    def sign(self, line: str, entry: Entry | None = None) -> int:
        """Add a line, and return its position."""
        if entry is not None:
            self.entries[line] = entry
        if len(self.entries) > _KEPT:
            del self.entries[next(iter(self.entries))]
        return self._add(line)

    @command
    def arrive(self, line: str, at: datetime) -> tuple[int, datetime]:
        self.arrivals[line] = at
        return self._add(line), at

    @command
    def reserve(self, line: str, stay: Stay) -> tuple[int, Stay, int]:
        return self._add(line), stay, price_of(stay)

    @command
    def complain(self, line: str) -> int:
        """Add a line, and then raise an exception, which does not undo that."""
        raise Unwelcome(line, self._add(line))

    @command
    def borrow(self, line: str) -> Guestbook:
        """Add a line, and return a result that refers to the object itself."""
        self._add(line)
        return self.read()

    @query
    def read(self) -> Guestbook:
        return Guestbook(
            self.lines, self.entries, self.arrivals, self.pages, self.rooms
        )

    @query
    def room_of(self, line: str) -> str:
        return self.rooms[line]

    @query
    def prices(self) -> ItemsView[str, int]:
        return _TARIFF.prices.items()

    @query
    def ask_for(self, what: str) -> object:
        """Raise an exception, or return something that cannot be sent."""

        class Secret(Exception):
            """A caller cannot import this class."""

        match what:
            case "room":
                return self.room_of("nobody")
            case "file":
                raise FileNotFoundError(errno.ENOENT, "there is none", "menu")
            case "beds":
                raise Overbooked({"single": 0}, date(2027, 1, 1))
            case "secret":
                raise Secret
        return object()


@dataclass
class First(Guestbook):
    @command
    def stamp(self, line: str) -> int:
        return self._add(line)


@dataclass
class Third(Guestbook):
    stars: list[str] = field(default_factory=list)

    @command
    def praise(self, line: str) -> int:
        self.stars.append(line)
        return self._add(line)


@dataclass
class Second(Third):
    @retired
    def stamp(self, line: str) -> int:
        return self._add(line)


#: The second version adds a field and a command, and retires one. The third deletes it.
VERSIONS: tuple[type[Guestbook], ...] = First, Second, Third


@cache
def interface_of(cls: type) -> tuple[Application[Any], RemoteInterface]:
    application: Application[Any] = Application(cls)
    return application, RemoteInterface(application)


def entry_for(line: str) -> Entry:
    number = int(line.split()[1])
    return Entry(
        UUID(int=number << 100),
        Mood(number % 2 + 1),
        Decimal(f"{number}.50"),
        bytes((number % 256, 0, 255)),
        Place("Århus", -number),
        {"phone": str(number)},
        (Flowers(), Flowers(number), Card(line), None)[number % 4],
        [
            Visit(date(2027, 1, day + 1), time(day, 30), day)
            for day in range(number % 3)
        ],
        {"z": [number, None, True], "a": {"large": 2**62, "small": 0.25}},
    )


def arrival_for(line: str) -> datetime:
    """Return a time that happens twice in Berlin, in one of several zones."""
    zones: list[Any] = [None, UTC, timezone(timedelta(hours=5, minutes=45), "NPT")]
    try:
        zones.append(ZoneInfo("Europe/Berlin"))
    except ZoneInfoNotFoundError:
        zones.append(UTC)
    number = int(line.split()[1])
    zone = zones[number % 4]
    fold = number // 4 % 2 if isinstance(zone, ZoneInfo) else 0
    return datetime(2027, 10, 31, 2, 30, 0, number, zone, fold=fold)


def stay_for(line: str, at: datetime) -> Stay:
    number = int(line.split()[1])
    beds = Bed("single", (number, 0)), Bed("double", (0, -number))
    return Stay([at], time(5 + number % 3), Mood(number % 2 + 1), beds, number)


def is_arrival(line: str, at: datetime) -> bool:
    """Return whether a time is the line's. Around a change of members, it is in UTC."""
    given = arrival_for(line)
    return repr(at) in (repr(given), given.tzinfo and repr(given.astimezone(UTC)))


def inconsistency(book: Guestbook) -> str | None:
    """Describe anything in a copy that does not follow from its lines."""

    def lines(kind: str) -> list[str]:
        return [line for line in book.lines if line.startswith(kind)]

    positions = range(len(book.lines))[:_KEPT]
    expected: dict[str, object] = {
        "entries": {line: entry_for(line) for line in lines("entry")[-_KEPT:]},
        "rooms": {book.lines[at]: str(at) for at in positions},
        "pages": {
            page: [number for at in positions[page::2] for number in (at, at / 2)]
            for page in positions[:2]
        },
    }
    if isinstance(book, Third):
        expected["stars"] = lines("praise")
    for name, value in expected.items():
        # Unlike equality, this sees types and the order of dicts.
        if repr(getattr(book, name)) != repr(value):
            return f"{name} is {getattr(book, name)!r} instead of {value!r}"
    arrivals = book.arrivals
    if [*arrivals] != lines("arrive") or not all(
        map(is_arrival, arrivals, arrivals.values(), strict=False)
    ):
        return f"arrivals is {arrivals}"
    return None
