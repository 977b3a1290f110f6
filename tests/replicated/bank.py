"""A replicated class for tests, with some deliberate mistakes, and its next version."""

import time
from dataclasses import dataclass, field

from hraftd.replicated import command

#: Outside state, which tests change to make one member's copy differ.
SURCHARGES = {}


class InsufficientFunds(Exception):
    pass


@dataclass
class Bank:
    accounts: dict[str, float] = field(default_factory=lambda: {"a": 100, "b": 0})
    notes: list[list[str]] = field(default_factory=list)

    @command
    def move(self, source: str, target: str, amount: int) -> dict[str, float]:
        if self.accounts[source] < amount:
            raise InsufficientFunds(source, self.accounts)
        self.accounts[source] -= amount
        self.accounts[target] += amount
        return self.accounts

    @command
    def note(self, words: list[str]) -> int:
        self.notes.append(words)
        return len(self.notes)

    @command
    def move_unchecked(self, source: str, target: str, amount: int) -> None:
        self.accounts[source] -= amount
        self.accounts[target] += amount

    @command
    def charge(self) -> None:
        self.accounts["a"] -= 1 + SURCHARGES.get(type(self).__name__, 0)

    @command
    def note_time(self) -> None:
        self.notes.append([str(time.perf_counter_ns())])

    @command
    def note_one_list_twice(self) -> None:
        self.notes += [[]] * 2

    @command
    def extend_last_note(self) -> None:
        if self.notes:
            self.notes[-1].append("more")

    @command
    def break_annotation(self) -> None:
        self.notes.append(7)

    @command
    def clear_notes(self) -> None:
        self.notes.clear()


@dataclass
class Branch(Bank):
    """The same application under another class name, for ``SURCHARGES``."""

    hraftd_name = "Bank"


@dataclass
class NewBank(Bank):
    hraftd_name = "Bank"
    closed: list[str] = field(default_factory=list)

    @command
    def close(self, name: str) -> None:
        self.closed.append(name)


@dataclass
class Other:
    count: int = 0
