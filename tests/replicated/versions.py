"""Versions of a replicated class, and steps for upgrading it."""

import json
from dataclasses import dataclass, make_dataclass

from hraftd.replicated import command, retired


def taking(annotation, *defaults):
    """Return a class whose command ``take`` counts its calls."""

    def take(self, x):
        self.count += 1

    take.__annotations__, take.__defaults__ = {"x": annotation}, defaults or None
    return make_dataclass("App", [("count", int, 0)], namespace={"take": command(take)})


def assert_healthy(cluster):
    """Check that the members have compared their copies, and report no problem."""
    cluster.until_checkpoint()
    assert not cluster.stopped
    assert not any(map(cluster.warnings, cluster.machines))


fees = {"hidden": 0}


@dataclass
class Account:
    hraftd_name = "Account"
    balance: int = 0

    @command
    def pay(self, amount: int) -> None:
        self.balance += amount - self.fee() - fees["hidden"]

    def fee(self):
        return 0


class Charging(Account):
    def fee(self):
        return 1


@dataclass
class Fixed:
    hraftd_name = "Account"
    balance: int = 0

    @command
    def deposit(self, amount: int) -> None:
        self.balance += amount


class Retiring(Fixed):
    @retired
    def pay(self, amount: int) -> None:
        self.balance += amount - self.fee() - fees["hidden"]

    def fee(self):
        return 0


def suggested(message):
    _, _, rest = message.partition("set hraftd_accept_changes = ")
    return json.loads(rest.removesuffix(" in the class"))
