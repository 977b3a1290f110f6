"""
The replicated classes whose journals are in the archives of each release.

Stored calls are replayed with this code, so the fields and commands must not change.
"""

from dataclasses import dataclass, field
from datetime import datetime, time
from decimal import Decimal
from enum import Enum
from typing import NewType
from uuid import UUID

from hraftd.replicated import command


class Unit(Enum):
    PIECE = "piece"
    BOX = "box"


@dataclass
class Article:
    id: UUID
    price: Decimal
    added: datetime
    unit: Unit
    barcode: bytes
    size: tuple[float, float] | None


@dataclass
class Inventory:
    articles: dict[str, Article] = field(default_factory=dict)
    #: A call that is skipped, repeated or reordered changes this list.
    serials: list[int] = field(default_factory=list)

    @command
    def add(self, name: str, article: Article) -> None:
        if name in self.articles:
            raise KeyError(name)
        self.articles[name] = article

    @command
    def issue(self, count: int = 1) -> int:
        """Issue serial numbers, and return the last."""
        first = len(self.serials)
        self.serials += range(first, first + count)
        return self.serials[-1]


@dataclass
class RemoteInventory(Inventory):
    hraftd_remote = True


#: A container behind a new type, which a checkpoint stores in parts from 0.6.0 on.
Deliveries = NewType("Deliveries", dict[str, datetime])


@dataclass
class Calendar:
    deliveries: Deliveries = field(default_factory=dict)
    opening_times: list[time] = field(default_factory=list)
    unit: Unit = Unit.BOX

    @command
    def plan(self, deliveries: dict[str, datetime], opens: time) -> int:
        self.deliveries.update(deliveries)
        self.opening_times.append(opens)
        return len(self.opening_times)
