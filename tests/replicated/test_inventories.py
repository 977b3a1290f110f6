"""Checksums of values and of types are stored, so they must never change."""

import enum
from dataclasses import dataclass, field
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from typing import Any, NamedTuple, TypedDict
from uuid import UUID

import attrs
import msgspec

from hraftd.common.steps import run_to_completion
from hraftd.replicated.classes import Application
from hraftd.replicated.encoding.inventories import take_inventory
from hraftd.replicated.upgrades.edits import ClassVersion


class State(enum.Enum):
    HELD = 1
    PAID = 2


class Place(NamedTuple):
    row: int
    seat: int


class Address(TypedDict):
    street: str


class Card(msgspec.Struct, tag=True):
    digits: str


class Cash(msgspec.Struct, tag=True):
    amount: Decimal


@attrs.define
class Booking:
    state: State
    place: Place
    address: Address
    payment: Card | Cash | None


@dataclass
class Shop:
    bookings: dict[str, Booking] = field(default_factory=dict)
    numbers: list[float] = field(default_factory=list)
    scalars: tuple[bytes, bool, UUID, Any] | None = None
    times: tuple[date, time, timedelta, datetime, datetime] | None = None


def shop():
    payments = Cash(Decimal("1.50")), None, Card("4242")
    bookings = {
        f"guest {number}": Booking(State.PAID, Place(1, number), {"street": "é"}, paid)
        for number, paid in enumerate(payments)
    }
    # More numbers than one column holds.
    numbers = [*range(1500), 0.5, -0.0, float("inf")]
    scalars = b"\xff", True, UUID(int=7), {"a": [1, None]}
    noon = datetime(2026, 1, 2, 12)
    times = noon.date(), noon.time(), timedelta(1, 2, 3), noon, noon.replace(tzinfo=UTC)
    return Shop(bookings, numbers, scalars, times)


def test_inventory_has_the_values_that_are_stored_in_existing_checkpoints():
    assert run_to_completion(take_inventory(shop())) == {
        "bookings": 2760329708,
        "bookings[]": 389913149,
        "bookings[].address": 2072243870,
        "bookings[].address[]": 3740115093,
        "bookings[].payment": 3664996412,
        "bookings[].payment.amount": 2879047875,
        "bookings[].payment#2.digits": 387087274,
        "bookings[].place": 2668892131,
        "bookings[].place.row": 572220630,
        "bookings[].place.seat": 3134218075,
        "bookings[].state": 4135036747,
        "numbers": 2617993928,
        "numbers[]": 3289216296,
        "scalars": 3762355592,
        "scalars[]": 2546054512,
        "times": 2538065182,
        "times[]": 2209855154,
    }


def test_types_have_the_checksums_that_are_stored_in_existing_checkpoints():
    assert Application(Shop).stored_version.types == {
        "bookings": 1918077763,
        "numbers": 1425100364,
        "scalars": 2395835304,
        "times": 2689290545,
    }


def test_token_is_the_one_that_existing_classes_have_in_their_switch():
    new = ClassVersion({"jobs": 2}, ["jobs[].state@bb172db5"])
    assert new.accepts("jobs[].state", ClassVersion({"jobs": 1}))
