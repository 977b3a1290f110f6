"""A command that is called inside a query is refused before it changes anything."""

import sys
from collections.abc import Hashable, Iterator
from copy import deepcopy
from decimal import Decimal

import attrs
import pytest

from hraftd.replicated import Member, Remote, command, query
from hraftd.replicated.classes import Application, is_command
from hraftd.replicated.code.guards import guard_commands
from tests.replicated.members import ANY_PORT
from tests.tools.processes import DEADLINE


def counter_class():
    @attrs.define
    class Base:
        count: int = 0

        @command
        def add(self, amount: int = 1) -> int:
            self.count += amount
            return self.count

        @command
        def reset(self) -> None:
            self.count = 0

    @attrs.define
    class Counter(Base):
        @command
        def reset(self) -> None:
            super().reset()

        @query
        def overridden(self) -> None:
            super().reset()

        @command
        def add_two(self) -> int:
            self.add(1)
            return super().add()

        @command
        def descend(self, depth: int) -> int:
            return self.descend(depth - 1) + 1 if depth else 0

        @query
        def eager(self) -> int:
            return self.add()

        @query
        def lazy(self) -> Iterator[int]:
            return map(self.add, [1])

        @query
        def price(self) -> Hashable:
            return Decimal(1)

    return Counter


Counter = counter_class()


@pytest.fixture(scope="module")
def member():
    with Member(Counter, id="a", data=None, **ANY_PORT) as member:
        member.wait(bool, DEADLINE)
        yield member


@pytest.mark.medium
def test_command_is_refused_in_every_kind_of_query(member):
    with Remote(Counter, member.address) as remote:
        before = remote.call(Counter.add_two)
        for read in member.read, member.peek, member.wait, remote.read:
            for method in Counter.eager, Counter.lazy:
                with pytest.raises(TypeError, match=r"Base\.add cannot be called"):
                    read(method)
    with pytest.raises(TypeError, match="inside a query"):
        member.read(lambda counter: Counter.add_two(counter))
    assert member.read(lambda counter: deepcopy(counter).add()) == before + 1
    assert member.call(Counter.add_two) == before + 2


@pytest.mark.medium
def test_overridden_command_is_refused_in_a_query(member):
    count = member.call(Counter.add)
    with pytest.raises(TypeError, match=r"Base\.reset cannot be called"):
        member.read(Counter.overridden)
    assert member.read(lambda counter: counter.count) == count


@pytest.mark.medium
def test_caller_refuses_a_result_that_the_member_has_marked_as_lossy(member):
    with (
        Remote(Counter, member.address) as remote,
        pytest.raises(TypeError, match="would arrive changed"),
    ):
        remote.read(Counter.price)


def test_guards_do_not_change_fingerprints():
    cls = counter_class()
    before = Application(cls)
    guard_commands(cls, is_command)
    assert Application(cls).manifest == before.manifest


def test_guarded_command_keeps_its_identity():
    """Pickle requires this, as does a dict whose keys are commands."""
    cls = counter_class()
    before = cls.add
    guard_commands(cls, is_command)
    assert cls.add is before


def test_guarded_command_recurses_as_deeply_as_before():
    cls = counter_class()
    guard_commands(cls, is_command)
    depth = sys.getrecursionlimit() * 2 // 3
    assert cls().descend(depth) == depth
