"""
Lease reads during leadership transfers whose messages are late or lost.

Besides the reads that are checked here, the simulator's monitor checks the rules in
:mod:`hraftd.testing.testbed.checks.lease_rules` after each event.
"""

from random import Random
from typing import TYPE_CHECKING

import pytest

from hraftd.interfaces import ReadConfirmation
from hraftd.node.gateway.reads import Consistency, ReadLevel
from hraftd.raft.messages import RequestVote, TimeoutNow
from tests.tools.seeds import SEED
from tests.tools.servers import ServerGroup

if TYPE_CHECKING:
    from tests.tools.servers import Message

pytestmark = pytest.mark.medium

NAMES = "abc"


class Race:
    """Three servers, and a network that is hostile to transfers."""

    def __init__(self, rng: Random) -> None:
        self.rng, self.group = rng, ServerGroup()
        self.group.cluster.found([*NAMES])
        for name in NAMES:
            self.group.start(name)
        self.group.until(self.group.has_leader)
        self.group.holds = self.holds

    def holds(self, message: Message) -> bool:
        request = message.request
        is_vote = isinstance(request, RequestVote) and not request.pre_vote
        is_transfer = is_vote or isinstance(request, TimeoutNow)
        return is_transfer and self.rng.random() < 0.6

    def transfer(self) -> None:
        if self.group.has_leader():
            done = self.group.leader().transfer_leadership(self.rng.choice(NAMES))
            done.addErrback(lambda _: None)

    def end_message(self) -> None:
        """Deliver a message that was held, or make its request fail, or both."""
        if not self.group.waiting:
            return
        message = self.rng.choice(self.group.waiting)
        if self.rng.random() < 0.4:
            message.lose()
            return
        self.group.waiting.remove(message)
        if self.rng.random() < 0.5:
            # A server that has just been suspended declines to campaign.
            self.group.servers[message.receiver].consensus.slept()
        message.deliver()

    def partition(self) -> None:
        """Reconnect a server, and sometimes cut the path between two."""
        name = self.rng.choice(NAMES)
        self.group.disconnect(name)
        self.group.heal()
        for server in self.group.servers.values():
            server.connected(name)
        if self.rng.random() < 0.5:
            one, other = self.rng.sample(NAMES, 2)
            self.group.network.block(one, other)
            self.group.network.block(other, one)

    def restart(self) -> None:
        if self.rng.random() < 0.2:
            self.group.start(self.rng.choice(NAMES))

    def wait(self) -> None:
        for _ in range(self.rng.choice((1, 4, 22))):
            self.group.ticks(1)
            self.check_reads()

    def check_reads(self) -> None:
        """Check that only the latest leader serves a read without asking anybody."""
        leaders = self.group.monitor.observer.leaders
        for machine in self.group.cluster.running:
            running = machine.running
            core = running.server.consensus
            if core.led_term is None:
                continue
            indexes: list[int] = []
            asked = running.server.read_index(ReadConfirmation.LEASE)
            asked.addCallbacks(indexes.append, lambda _: None)
            freshness = running.gateway.freshness(Consistency(ReadLevel.LEASE))
            if indexes or freshness.is_fresh():
                assert core.led_term == max(leaders), "a deposed leader serves a read"
                self.group.monitor.leases.check(core, has_lease=lambda: True)


def run(seed: int) -> None:
    race = Race(Random(seed))
    steps = [race.transfer, race.end_message, race.wait] * 3
    steps += [race.partition, race.restart]
    for _ in range(60):
        race.rng.choice(steps)()
        race.group.turn()
        race.check_reads()
    assert race.group.failures == []


@pytest.mark.parametrize("number", range(12))
def test_no_lease_read_is_served_while_a_successor_may_be_elected(number: int) -> None:
    run(SEED + number)
