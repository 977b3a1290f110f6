"""A plain model of hraftd's keys, which speaks the JSON of ``POST /txn``."""

from __future__ import annotations

import json
from typing import TYPE_CHECKING, Any, NamedTuple

from hraftd.simulator.whole.users.conformance.rounds import TTLS

if TYPE_CHECKING:
    from hraftd.simulator.whole.users.conformance.rounds import Round

type Json = dict[str, Any]

#: What may follow a round's prefix. Some are prefixes of others, or need escaping, and
#: the last two would sort the other way round in UTF-16.
_NAMES = (
    *("a", "a/", "a/1", "a/10", "a//2", "a0", "b", "b é", "c%2F?+&=#", "../."),
    *('"\\\n', "\uffee", "\U0001f600"),
)
_PREFIXES = "", "", "a", "a/", "a/1", "b ", "c%", "none"
_ENDINGS = "", "", "", ' "é\\\r\n\n€\0', "\u2028\U0001f600", '{"a": [1]}', "\ndata: x\n"

#: The longest key that a node accepts, in bytes.
MAX_KEY_BYTES = 1024

#: The longest TTL, in seconds.
_MAX_TTL = 315_360_000

#: Seconds by which a reported TTL may be off, since the cluster's clock is rounded.
_ROUNDING = 0.01


class Entry(NamedTuple):
    value: str
    changed_at: int
    ttl: float | None = None
    #: When the request that set the TTL was first sent.
    since: float = 0.0


class Event(NamedTuple):
    at: int
    key: str
    value: str | None


class KeyModel:
    """
    The keys of one round.

    :ivar index: the index of the latest write.
    :ivar events: all changes so far.
    """

    def __init__(self, round_: Round) -> None:
        self._round = round_
        self.keys: dict[str, Entry] = {}
        self.events: list[Event] = []
        self.index = 0
        self._sent_at = 0.0
        self._values = 0
        longest = "z" * (MAX_KEY_BYTES - len(round_.prefix) - 2) + "é"
        names = round_.rng.sample((*_NAMES, longest), 5)
        self.names = [round_.prefix + name for name in names]

    # Random choices.

    def any_key(self) -> str:
        return self._round.rng.choice(self.names)

    def any_prefix(self) -> str:
        return self._round.prefix + self._round.one_of(*_PREFIXES)

    def any_value(self) -> str:
        round_ = self._round
        self._values += 1
        if round_.chance(0.04):
            return f"{self._values}é" + "." * round_.one_of(17_000, 40_000, 70_000)
        return "" if round_.chance(0.1) else f"{self._values}{round_.one_of(*_ENDINGS)}"

    def any_ttl(self) -> float | None:
        return self._round.one_of(*TTLS, 4.5) if self._round.chance(0.3) else None

    def any_index(self, key: str) -> int:
        """Return the key's index, or one that is nearly right."""
        index = self.keys[key].changed_at if key in self.keys else self.index
        return max(index + self._round.one_of(0, 0, 0, -1, 1), 1)

    def any_pairs(self) -> dict[str, str]:
        count = self._round.rng.randint(1, len(self.names))
        return {k: self.any_value() for k in self._round.rng.sample(self.names, count)}

    def any_transaction(self) -> Json:
        count = self._round.one_of(0, 1, 1, 2, 3)
        conditions = [self._any_condition() for _ in range(count)]
        then = self._branch(1)
        if self._round.chance(0.1):
            then.append({"expire": f"{self._round.prefix}absent", "ttl": _MAX_TTL})
        return {"if": conditions, "then": then, "else": self._branch(0)}

    def _any_condition(self) -> Json:
        key = self.any_key()
        one_of = self._round.one_of
        value = self.keys[key].value if key in self.keys else ""
        condition: Json = one_of(
            {"exists": key in self.keys},
            {"exists": self._round.chance(0.5)},
            {"value": one_of(value, value, value[:-1], f"{value} ")},
            {"index": self.any_index(key)},
        )
        return {"key": key} | condition

    def _branch(self, least: int) -> list[Json]:
        rng = self._round.rng
        operations = []
        for key in rng.sample(self.names, rng.randint(least, 4)):
            ttl = self.any_ttl()
            choices: tuple[Json, ...] = (
                {"set": key, "value": self.any_value()} | ({"ttl": ttl} if ttl else {}),
                {"set": key, "value": self.any_value(), "keep_ttl": True},
                {"expire": key, "ttl": rng.choice((*TTLS, None))},
                {"delete": key},
                {"get": key},
            )
            operations += rng.choices(choices, (4, 1, 1, 2, 1))
            if self._round.chance(0.3):
                operations.append({"get": rng.choice((key, self.any_key()))})
        return operations

    # Writes.

    def begin_write(self) -> None:
        self._sent_at = self._round.user.now

    def advance(self, index: object) -> int:
        """Take the index of a write from its response."""
        is_later = isinstance(index, int) and index > self.index
        self._round.require(is_later, f"a write got {index!r} after {self.index}")
        assert isinstance(index, int)
        self.index = index
        return index

    def holds(self, condition: Json) -> bool:
        entry = self.keys.get(condition["key"])
        if "exists" in condition:
            return (entry is not None) is condition["exists"]
        if entry is None:
            return False
        if "value" in condition:
            return bool(entry.value == condition["value"])
        return bool(entry.changed_at == condition["index"])

    def transact(self, transaction: Json) -> Json:
        ran = "then" if all(map(self.holds, transaction.get("if", ()))) else "else"
        results = [self.run(operation) for operation in transaction.get(ran, ())]
        return {"index": self.index, "ran": ran, "results": results}

    def run(self, operation: Json) -> Json:
        """Carry out one operation at the latest index, and return its result."""
        match operation:
            case {"set": key, "value": value}:
                old = self.keys.get(key)
                self.keys[key] = Entry(value, self.index)
                self.events.append(Event(self.index, key, value))
                if operation.get("keep_ttl") and old is not None:
                    self.keys[key] = old._replace(value=value, changed_at=self.index)
                else:
                    self._set_ttl(key, operation.get("ttl"))
                return {"set": key, "index": self.index}
            case {"expire": key, "ttl": ttl}:
                if key in self.keys:
                    self._set_ttl(key, ttl)
                return {"expire": key, "exists": key in self.keys}
            case {"delete": key}:
                if existed := key in self.keys:
                    del self.keys[key]
                    self.events.append(Event(self.index, key, None))
                return {"delete": key, "deleted": existed}
        return {"get": operation["get"], **self.found(operation["get"])}

    def _set_ttl(self, key: str, ttl: float | None) -> None:
        self.keys[key] = self.keys[key]._replace(ttl=ttl, since=self._sent_at)
        if ttl is not None:
            self._round.may_expire_at(self._sent_at + ttl - _ROUNDING)

    def delete_prefix(self, prefix: str) -> int:
        return len([self.run({"delete": key}) for key in self.listed(prefix)])

    # Reads.

    def found(self, key: str) -> Json:
        entry = self.keys.get(key)
        return {"value": entry and entry.value, "index": entry and entry.changed_at}

    def listed(self, prefix: str, after: str = "") -> list[str]:
        keys = (key for key in self.keys if key.startswith(prefix))
        return sorted((k for k in keys if k.encode() > after.encode()), key=str.encode)

    def check_ttl(self, key: str, left: float | None) -> None:
        """Check the seconds that a key is said to have left."""
        _, _, ttl, since = self.keys[key]
        is_right = left is ttl
        if ttl is not None and left is not None:
            least = since + ttl - self._round.user.now
            is_right = least - _ROUNDING <= left <= ttl + _ROUNDING
        details = f"{key!r} has {left} s left of a TTL of {ttl} from {since:.3f}"
        self._round.require(is_right, details)

    def check_page(
        self, listed: list[str], limit: int, items: list[Json], more: object
    ) -> None:
        """Check a page of the keys in ``listed``."""
        round_ = self._round
        count = min(limit, len(listed))
        size = sum(len(json.dumps(item)) for item in items)
        if size >= round_.user.cluster.options.limits.least("listing_bytes"):
            count = min(count, len(items))
        for item in items:
            if item["key"] in self.keys:
                self.check_ttl(item["key"], item.pop("ttl", None))
        expected = [{"key": key, **self.found(key)} for key in listed[:count]]
        round_.expect(
            f"a page of {limit}", (items, more), (expected, count < len(listed))
        )

    def check_events(
        self, events: list[Event], prefix: str, after: int, to: int
    ) -> None:
        """Check that a watch has yielded exactly the changes between two indexes."""
        indexes = [event.at for event in events]
        self._round.expect("the order of a watch", indexes, sorted(indexes))
        expected = [
            event
            for event in self.events
            if after < event.at <= to and event.key.startswith(prefix)
        ]
        found = sorted(events, key=lambda event: event[:2])
        self._round.expect(f"watching {prefix} after {after}", found, sorted(expected))
