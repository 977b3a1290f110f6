"""
Random reads and writes of a few shared keys, through hraftd's own API.

An :class:`Action` says the same thing twice: as a call of the client, and as a command
for the model that the checks evaluate.
"""

from __future__ import annotations

from functools import partial
from itertools import count
from typing import TYPE_CHECKING, Any

from attrs import define, field, frozen

from hraftd import client
from hraftd.interfaces import Applied
from hraftd.node.gateway.reads import ReadLevel
from hraftd.node.kv.commands import (
    Delete,
    DeletePrefix,
    Expire,
    Get,
    Set,
    SetKeepingTTL,
    Transaction,
)
from hraftd.node.kv.conditions import Absent, ChangedAt, Exists, HasValue
from hraftd.node.kv.records import Versioned
from hraftd.node.kv.results import TransactionResult
from hraftd.simulator.whole.checks.history import Acknowledged
from hraftd.simulator.whole.checks.promises import Promise
from hraftd.simulator.whole.checks.timeline import OWN
from hraftd.testing.testbed.checks.linearizability import Listed, Read

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from hraftd.client.responses import Page, VersionedValue
    from hraftd.node.kv.commands import Operation, Write
    from hraftd.node.kv.conditions import Condition
    from hraftd.server.requests.refusals import Refusal
    from hraftd.simulator.whole.checks.timeline import Timeline
    from hraftd.simulator.whole.users.user import User

#: Two of the keys need escaping, and two share a longer prefix.
SUBTREE = f"{OWN}d/"
KEYS = (f"{OWN}a", f"{OWN}b é", f"{OWN}c%2F?+", f"{SUBTREE}1", f"{SUBTREE}/2")

#: What may follow the unique part of a value.
_ENDINGS = ("", "", "", "", ' "é\\\r\n\n€', "." * 1500, "." * 20_000)

_LEVELS: tuple[ReadLevel, ...] = (*ReadLevel, ReadLevel.LINEARIZABLE)

#: In milliseconds.
TTLS = 300, 1000, 2500

type Outcome = "Applied | Acknowledged | Read | Listed | Refusal"


@frozen
class Action:
    """One read or write."""

    key: str
    request: Write | DeletePrefix | ReadLevel
    #: The client's method, and the arguments for it.
    method: str
    arguments: tuple[Any, ...]
    options: dict[str, Any]
    #: Converts the method's result.
    outcome: Callable[[Any], Outcome]

    def __str__(self) -> str:
        return f"{self.method} {self.key}"


def as_versioned(found: VersionedValue | None) -> Versioned | None:
    return None if found is None else Versioned(found.value, found.index)


def _option(level: ReadLevel) -> str | None:
    """Return the client's argument for a level. Its default must be linearizable."""
    return None if level is ReadLevel.LINEARIZABLE else level.value


def _seconds(milliseconds: int | None) -> float | None:
    return None if milliseconds is None else milliseconds / 1000


@define(eq=False)
class Actions:
    """Chooses the actions of one task."""

    _user: User
    _who: str
    _endings: tuple[str, ...] = _ENDINGS
    _numbers: Iterator[int] = field(factory=count)

    def choose(self) -> Action:
        kinds: dict[Callable[[], Action], float] = {
            self.get: 6,
            self.list: 2,
            self.set: 3,
            self.set_all: 2,
            self.change_key: 4,
            self.transact: 3,
            self.delete_prefix: 0.5,
        }
        [kind] = self._user.rng.choices(list(kinds), list(kinds.values()))
        return kind()

    def new_value(self) -> str:
        """Return a value that no other write has."""
        return (
            f"{self._who}={next(self._numbers)}{self._user.rng.choice(self._endings)}"
        )

    def recent(self, key: str) -> Versioned | None:
        """Return what a key holds or recently held, as if the task had just read it."""
        steps = self._user.history.timeline.steps[-3:]
        return self._user.rng.choice(steps).state.keys.get(key)

    def _ttl(self) -> int | None:
        rng = self._user.rng
        return rng.choice(TTLS) if rng.random() < 0.25 else None

    def _level(self) -> ReadLevel:
        return self._user.rng.choice(_LEVELS)

    # Reads.

    def get(self) -> Action:
        return self.read(self._user.rng.choice(KEYS), self._level())

    def read(self, key: str, level: ReadLevel) -> Action:
        options = {"level": _option(level)}
        return Action(
            key, level, "get", (key,), options, lambda found: Read(as_versioned(found))
        )

    def list(self, level: ReadLevel | None = None) -> Action:
        rng = self._user.rng
        level = level or self._level()
        prefix = rng.choice((OWN, OWN, SUBTREE))
        after = rng.choice((None, None, *KEYS))
        limit = rng.choice((1, 2, 100, 100))
        options = {"level": _option(level), "after": after, "limit": limit}
        timeline = self._user.history.timeline
        is_loose = level is ReadLevel.NONE and timeline.is_recovered

        def outcome(page: Page) -> Listed:
            if timeline is self._user.history.timeline and not is_loose:
                self._check_page(page, timeline, prefix, after or "", limit)
            return Listed(page.index)

        return Action(prefix, level, "list", (prefix,), options, outcome)

    def _check_page(
        self, page: Page, timeline: Timeline, prefix: str, after: str, limit: int
    ) -> None:
        state = timeline.at(page.index).state
        keys = [key for key in sorted(state.values(prefix)) if key > after]
        # A page may end early once it is large enough. An index counts as 8 bytes.
        size = sum(8 + len(item.value.encode()) for item in page.items)
        if size >= self._user.cluster.options.limits.least("listing_bytes"):
            limit = min(limit, len(page.items))
        expected = [
            (key, state.keys[key], key in state.deadlines) for key in keys[:limit]
        ]
        found = [
            (item.key, Versioned(item.value, item.index), item.ttl is not None)
            for item in page.items
        ]
        if (found, page.more) != (expected, len(keys) > limit):
            details = f"{self._who} got {page!r:.300}, not {expected!r:.300}"
            self._user.verdict.fail(Promise.OWN_RESPONSE, details)

    # Writes.

    def set(self) -> Action:
        return self.write(self._user.rng.choice(KEYS), self._ttl())

    def write(self, key: str, ttl: int | None = None) -> Action:
        value = self.new_value()
        options = {"ttl": _seconds(ttl)}
        command = Set(((key, value),), ttl)
        return Action(key, command, "set", (key, value), options, _applied)

    def set_all(self, size: int | None = None) -> Action:
        rng = self._user.rng
        ttl = self._ttl()
        keys = rng.sample(KEYS, size or rng.choice((1, 1, 2, 4)))
        pairs = {key: self.new_value() for key in keys}
        command = Set(tuple(pairs.items()), ttl)
        options = {"ttl": _seconds(ttl)}
        return Action(keys[0], command, "set_all", (pairs,), options, _applied)

    def delete_prefix(self, prefix: str = SUBTREE) -> Action:
        return Action(
            prefix,
            DeletePrefix(prefix),
            "_delete_prefix",
            (prefix,),
            {},
            lambda done: Applied(done.index, done.deleted),
        )

    def change_key(self) -> Action:
        """Set, delete or expire one key, perhaps only if it is unchanged."""
        rng = self._user.rng
        key = rng.choice(KEYS)
        operation = self._change(key)
        found = self.recent(key)
        conditions: tuple[Condition, ...] = ()
        options: dict[str, Any] = {}
        if found is not None and rng.random() < 0.6:
            conditions = (ChangedAt(key, (found.index,)),)
            options = {}
            options["if_index"] = found.index
        elif isinstance(operation, Set) and rng.random() < 0.6:
            conditions = (Absent(key),)
            options = {"if_absent": True}
        action = partial(Action, key, Transaction(conditions, (operation,)))

        def held(result: Any) -> TransactionResult:
            return TransactionResult(True, (result,))

        def was_set(index: int) -> Applied:
            return Applied(index, held(None))

        match operation:
            case Set(((_, value),), ttl):
                options["ttl"] = _seconds(ttl)
                return action("set", (key, value), options, was_set)
            case SetKeepingTTL(_, value):
                options["keep_ttl"] = True
                return action("set", (key, value), options, was_set)
            case Expire(_, ttl):
                arguments = key, _seconds(ttl)
                return action(
                    "expire", arguments, options, lambda was: Acknowledged(held(was))
                )
        return action(
            "delete", (key,), options, lambda it: Applied(it.index, held(it.deleted))
        )

    def _change(self, key: str) -> Operation:
        value = self.new_value()
        ttl = self._ttl()
        setting = Set(((key, value),), ttl)
        others = SetKeepingTTL(key, value), Expire(key, ttl), Delete(key)
        chosen: Operation = self._user.rng.choice((setting, setting, *others))
        return chosen

    def transact(self) -> Action:
        rng = self._user.rng
        conditions = tuple(map(self.condition, rng.sample(KEYS, rng.randint(0, 2))))
        then = self._branch()
        otherwise = self._branch()
        arguments = (
            [_client_condition(each) for each in conditions],
            [_client_operation(each) for each in then],
            [_client_operation(each) for each in otherwise],
        )
        command = Transaction(conditions, then, otherwise)
        return Action(KEYS[0], command, "transact", arguments, {}, _transacted)

    def condition(self, key: str) -> Condition:
        """Return a condition that probably holds."""
        found = self.recent(key)
        if found is None:
            return Absent(key)
        kinds = Exists(key), HasValue(key, found.value), ChangedAt(key, (found.index,))
        chosen: Condition = self._user.rng.choice(kinds)
        return chosen

    def _branch(self) -> tuple[Operation, ...]:
        rng = self._user.rng
        operations = [self._change(key) for key in rng.sample(KEYS, rng.randint(1, 3))]
        operations += map(Get, rng.sample(KEYS, rng.randint(0, 2)))
        rng.shuffle(operations)
        return tuple(operations)


def _applied(index: int) -> Applied:
    return Applied(index, None)


def _transacted(ran: client.TransactionResult) -> Applied:
    def converted(result: Any) -> Any:
        if type(result) is int:
            # The result of a set is the transaction's index.
            return None if result == ran.index else result
        return result if isinstance(result, bool) else as_versioned(result)

    results = tuple(map(converted, ran.results))
    return Applied(ran.index, TransactionResult(ran.succeeded, results))


def _client_condition(condition: Condition) -> object:
    match condition:
        case HasValue(key, value):
            return client.HasValue(key, value)
        case ChangedAt(key, (index,)):
            return client.ChangedAt(key, index)
        case Exists(key):
            return client.Exists(key)
    return client.Absent(condition.key)


def _client_operation(operation: Operation) -> object:
    match operation:
        case Set(pairs, ttl):
            return client.Set(*pairs[0], _seconds(ttl))
        case SetKeepingTTL(key, value):
            return client.Set(key, value, keep_ttl=True)
        case Expire(key, ttl):
            return client.Expire(key, _seconds(ttl))
        case Delete(key):
            return client.Delete(key)
    return client.Get(operation.key)
