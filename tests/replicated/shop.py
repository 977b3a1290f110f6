"""A class that accepts remote calls, and other versions of it."""

import decimal
from dataclasses import dataclass, field
from datetime import datetime
from decimal import Decimal
from typing import Any

from hraftd.replicated import Unavailable, command, query


class OutOfStock(LookupError):
    def __init__(self, item, *, left):
        super().__init__(f"no more {item}")
        self.left = left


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
