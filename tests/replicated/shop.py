"""A class that accepts remote calls, and other versions of it."""

import decimal
from collections.abc import ItemsView, Iterator
from dataclasses import dataclass, field
from datetime import datetime
from decimal import Decimal
from functools import reduce
from typing import Any

import attrs

from hraftd.replicated import Unavailable, command, query


class OutOfStock(LookupError):
    def __init__(self, item, *, left):
        super().__init__(f"no more {item}")
        self.left = left


@attrs.define
class Overdrawn(Exception):
    missing: int


class Rejected(Exception):
    def __init__(self, order):
        self.order = order

    def __str__(self):
        return f"rejected {self.order.item}"


@attrs.define
class Voucher:
    _cents: int = 0


@dataclass
class Order:
    item: str
    price: Decimal = Decimal(0)
    note: bytes = b""
    placed: datetime | None = None


def _local_exception(base):
    class Local(base):
        pass

    return Local("from a function")


EXCEPTIONS = {
    "own": lambda: OutOfStock("tea", left=[1, 2]),
    "builtin": lambda: KeyError("k"),
    "errno": lambda: FileNotFoundError(2, "gone"),
    "file": lambda: FileNotFoundError(2, "gone", "a.txt"),
    "plain": lambda: Exception("x"),
    "slots": lambda: Overdrawn(5),
    "object": lambda: Rejected(Order("tea")),
    "bytes": lambda: ValueError(b"abc"),
    "deep": lambda: ValueError("x", reduce(lambda it, _: [it], range(970), [])),
    "library": lambda: decimal.InvalidOperation("bad"),
    "unencodable": lambda: ValueError(object(), "\ud800"),
    "unknown subclass": lambda: _local_exception(ValueError),
    "unknown": lambda: _local_exception(Exception),
    "exit": lambda: SystemExit(3),
    "stop": StopIteration,
    "client's": lambda: Unavailable("nothing has happened"),
}


@dataclass
class Shop:
    orders: list[Order] = field(default_factory=list)

    @command
    def order(self, order: Order) -> int:
        self.orders.append(order)
        return len(self.orders)

    @command
    def fail(self, how: str) -> None:
        raise EXCEPTIONS[how]()

    @command
    def order_with_odd_result(self, size: int) -> Any:
        self.orders.append(Order("odd"))
        return "x" * size if size else object()

    @command
    def weigh(self, grams: float, extra: Any = None) -> None:
        pass

    @query
    def find(self, prefix: str = "") -> list[Order]:
        return [order for order in self.orders if order.item.startswith(prefix)]

    @command
    def double(self, voucher: Voucher) -> Voucher:
        return Voucher(2 * voucher._cents)

    @command
    def order_either(self) -> Order | Voucher:
        self.orders.append(Order("either"))
        return Voucher()

    @query
    def prices(self) -> ItemsView[str, Decimal]:
        return {"tea": Decimal("1.5")}.items()

    @query
    def letters(self) -> Iterator[str]:
        return iter("ab")

    @query
    def at(self, position: int) -> Order:
        return self.orders[position]

    def wipe(self) -> None:
        self.orders.clear()


@dataclass
class GiftOrder(Order):
    wrapping: str = "none"


@dataclass
class NewShop:
    hraftd_name = "Shop"

    orders: list[GiftOrder] = field(default_factory=list)

    @command
    def order(self, order: GiftOrder) -> int:
        self.orders.append(order)
        return len(self.orders)

    @command
    def cancel(self) -> None:
        self.orders.pop()

    @query
    def at(self, position: int) -> GiftOrder:
        return self.orders[position]

    @query
    def find(self, prefix: str = "") -> int:
        return 0
