"""
Despite faults, a write is applied at most once, and never wrongly reported as failed.

A model cluster tracks idempotency keys as the real one does, and Hypothesis chooses
the faults. Tests with real processes are in :mod:`tests.client.test_processes`.
"""

from itertools import product
from typing import TYPE_CHECKING, Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from hraftd.client import Failed, OutcomeUnknown
from tests.client import (
    LOST,
    SILENT,
    UNSURE,
    A,
    B,
    C,
    FakeResponse,
    World,
    busy,
    done,
    led_by,
)

if TYPE_CHECKING:
    from tests.client import ReceivedRequest

ADDRESSES = (A, B, C)

#: The possible faults of one request, as pairs: whether the write is applied anyway,
#: and what the node responds. NEW_LEADER makes another node the leader instead.
NEW_LEADER = (False, None)
FAULTS = [
    NEW_LEADER,
    (False, busy(1)),
    (False, FakeResponse(503, {"error": "too much to do"})),
    *product((False, True, "later"), (LOST, SILENT, UNSURE)),
]


class Model(World):
    """
    A cluster whose current leader applies writes, at most once per
    idempotency key.
    """

    def __init__(self, faults: list[Any], leaders: list[int], transport: str) -> None:
        self.transport = transport
        super().__init__(*ADDRESSES)
        self.faults = faults
        self.leaders = leaders
        self.leader = A
        self.index = 0
        #: For each idempotency key: how often its write was applied, and the index of
        #: the first time.
        self.carried_out: dict[str, list[int]] = {}
        for node in self.nodes.values():
            node.otherwise = self.receive

    def apply(self, asked: ReceivedRequest) -> FakeResponse:
        """Apply a write, unless it was already applied."""
        assert asked.token is not None
        if asked.token not in self.carried_out:
            self.index += 1
            self.carried_out[asked.token] = [self.index]
        return done(self.carried_out[asked.token][0])

    def receive(self, asked: ReceivedRequest) -> Any:
        """Handle a request as a node would, injecting the next fault."""
        fault = applies, answer = self.faults.pop() if self.faults else (True, None)
        if fault == NEW_LEADER and self.leaders:
            self.leader = ADDRESSES[self.leaders.pop()]
        if asked.address != self.leader and "forward" not in asked.target:
            return led_by(self.leader)
        if answer is None:
            return self.apply(asked)
        if applies == "later":
            # The write is in the log, and is applied after the client has moved on.
            self.clock.callLater(0.3, self.apply, asked)
        elif applies:
            self.apply(asked)
        return answer


@pytest.mark.medium
@settings(max_examples=160, deadline=None)
@given(
    st.lists(st.sampled_from(FAULTS), max_size=25),
    st.lists(st.integers(0, 2), max_size=10),
    st.sampled_from(["treq", "sockets"]),
)
def test_reported_write_outcomes_are_correct_under_random_faults(
    faults: list[Any], leaders: list[int], transport: str
) -> None:
    """
    A successful write was applied once, at the index that was returned. A failed write
    was not applied, and never will be. Any other write is reported as unknown.
    """
    world = Model(faults, leaders, transport)
    for number in range(3):
        try:
            index = world.result_of(world.client.set(f"k{number}", "v"), 11)
        except Failed:
            index = None
        except OutcomeUnknown:
            continue
        world.pass_time(1.0)
        path = f"/key/k{number}"
        tokens = {one.token for one in world.asked if one.target.startswith(path)}
        assert len(tokens) == 1
        [token] = tokens
        assert world.carried_out.get(token) == (None if index is None else [index])
