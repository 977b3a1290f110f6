"""Writes over a slow network: dissertation 10.2.2."""

from itertools import permutations

import pytest
from twisted.trial.unittest import SynchronousTestCase

from hraftd.raft.messages import AppendEntries
from hraftd.raft.ready import Timing
from hraftd.server.timers import PIPELINE_SECONDS
from tests.tools.servers import ServerGroup, set_command

#: Seconds by which the clock advances in each step.
STEP = 0.001


class PipeliningTests(SynchronousTestCase):
    """Three servers, of which the first leads."""

    def start(self, round_trip: float, timing: Timing | None = None) -> None:
        self.group = ServerGroup(timing=timing)
        self.leader = self.group.first("a")
        for name in "bc":
            self.group.join(name)
        self.group.ticks(4)
        for pair in permutations("abc", 2):
            path = self.group.network.path(*pair)
            path.fastest = path.slowest = round_trip / 2

    def advance(self, seconds: float) -> None:
        for _ in range(round(seconds / STEP)):
            self.group.clock.advance(STEP)

    def write(self, count: int, pause: float) -> list[float]:
        clock = self.group.clock
        seconds: list[float] = []
        for number in range(count):
            self.leader.propose(set_command("k", str(number))).addCallback(
                lambda _, began: seconds.append(clock.seconds() - began),
                clock.seconds(),
            )
            self.advance(pause)
        self.advance(0.5)
        assert len(seconds) == count
        return seconds

    def test_each_write_takes_one_round_trip(self) -> None:
        """A write waits only briefly for the response to the previous write."""
        self.start(0.050)
        first, second, *others = self.write(20, pause=0.010)
        assert second < 0.050 + PIPELINE_SECONDS + 2 * STEP
        assert max(first, *others) < 0.050 + 2 * STEP

    def test_without_pipelining_writes_take_up_to_two_round_trips(self) -> None:
        """With one request in flight, a write waits for the one before it."""
        self.start(0.050, Timing(max_in_flight=1))
        assert max(self.write(20, pause=0.010)) >= 0.080

    def test_writes_that_arrive_close_together_share_a_request(self) -> None:
        """They wait for a few milliseconds so that they can be batched."""
        self.start(0.050)
        self.group.sent.clear()
        seconds = self.write(50, pause=STEP)
        assert max(seconds) < 0.050 + PIPELINE_SECONDS + 2 * STEP
        assert self.batches() <= 50 * STEP / PIPELINE_SECONDS + 1

    def batches(self) -> int:
        """Return the number of requests that have carried entries to b."""
        return sum(
            message.receiver == "b" and bool(message.request.entries)
            for message in self.group.sent
            if message.response is None and isinstance(message.request, AppendEntries)
        )

    def test_entries_are_not_pipelined_on_a_fast_network(self) -> None:
        """They wait for the previous response, and are then sent together."""
        self.start(0.004)
        self.group.sent.clear()
        assert max(self.write(40, pause=STEP)) < 0.008 + 2 * STEP
        assert self.batches() <= 40 * STEP / 0.004 + 1

    def test_stopping_with_requests_in_flight_leaves_no_timer(self) -> None:
        self.start(0.050)
        for value in "vw":
            self.leader.propose(set_command("k", value)).addErrback(lambda _: None)
            self.group.turn()
        clock = self.group.machines["a"].running.clock
        delayed_at = pytest.approx(clock.seconds() + PIPELINE_SECONDS)
        assert delayed_at in [call.getTime() for call in clock.getDelayedCalls()]
        self.successResultOf(self.group.settled(self.leader.stopService()))
        assert delayed_at not in [call.getTime() for call in clock.getDelayedCalls()]
