"""
The cluster behind a transcript, which controls messages, ticks and crashes.

Nothing happens by itself: time passes in :meth:`ScriptedGroup.tick`, and messages
arrive in :meth:`ScriptedGroup.deliver`. Events are recorded in
:attr:`ScriptedGroup.chronicle`.
"""

from typing import TYPE_CHECKING

from attrs import evolve

from hraftd.common.tuning import DEFAULT_TUNING, Tuning
from hraftd.raft.invariants import check_group
from hraftd.raft.leader import Leader
from hraftd.raft.messages import HardState
from hraftd.raft.roles import Candidate, PreCandidate
from hraftd.server.monitoring.status import describe
from hraftd.server.snapshots.lifecycle import SnapshotPolicy
from tests.raft.one_server import entries
from tests.scenarios.chronicle import Chronicle
from tests.tools.servers import ServerGroup, set_command

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from hraftd.raft.consensus import ConsensusModule
    from hraftd.raft.ready import Timing
    from hraftd.testing.testbed.clock import Process
    from tests.tools.servers import Message


def snapshots_keeping(trailing: int) -> SnapshotPolicy:
    """Return a policy of on-demand snapshots that keep ``trailing`` entries."""
    return SnapshotPolicy(1 << 30, 1 << 40, trailing, 1 << 40)


class ScriptedGroup(ServerGroup):
    """Servers whose messages wait until they are delivered or lost."""

    def __init__(self, timing: Timing | None = None) -> None:
        super().__init__(policy=snapshots_keeping(0), timing=timing, chunk_bytes=30)
        self.chronicle = Chronicle()
        self.holds = lambda _: True
        #: The directions in which nothing gets through.
        self.cut_links: set[tuple[str, str]] = set()

    @classmethod
    def with_logs(
        cls,
        logs: dict[str, Sequence[int]],
        timing: Timing | None = None,
        tuning: Tuning = DEFAULT_TUNING,
    ) -> ScriptedGroup:
        """Start voters whose disks hold logs with entries of these terms."""
        cluster = cls(timing)
        cluster.cluster.tuning = tuning
        latest = HardState(max(term for log in logs.values() for term in log))
        for server_id, log in logs.items():
            platter = cluster.disk(server_id).platter
            platter.load()
            first, *others = entries(log, logs)
            others = [
                evolve(
                    entry, payload=set_command("k", f"{entry.index} of {entry.term}")
                )
                for entry in others
            ]
            platter.save(latest, [first, *others], "simulated")
        cluster.cluster.cluster_id = "simulated"
        for server_id in logs:
            cluster.start(server_id)
        # At first the servers withhold their votes, because they may just have
        # restarted.
        cluster.lapse()
        return cluster

    def _after_event(self, process: Process) -> None:
        super()._after_event(process)
        if process.name in self.servers:
            self.chronicle.poll(self[process.name])

    def __getitem__(self, server_id: str) -> ConsensusModule:
        return self.servers[server_id].consensus

    # Time.

    def pass_time(self, server_id: str, ticks: int = 1) -> None:
        for _ in range(ticks):
            self.tick(server_id)

    def run(self, ticks: int) -> None:
        """Let time pass everywhere, and deliver everything as it comes."""
        for _ in range(ticks):
            for server_id in self.servers:
                self.tick(server_id)
            self.settle()

    def lapse(self) -> None:
        """Let time pass until all servers would vote again, but none campaigns yet."""
        for server_id in self.servers:
            core, timeout = self[server_id], self.timing.election_timeout
            while core.led_term is None and (
                core.now < timeout
                or (core.leader_id and (core.ticks_since_leader or 0) < timeout)
            ):
                self.tick(server_id)

    def campaign(self, server_id: str) -> None:
        """Let time pass on one server until it asks for pre-votes."""
        role = self[server_id].role
        for _ in range(10 * self.timing.election_timeout):
            now = self[server_id].role
            if now is not role and isinstance(now, PreCandidate | Candidate | Leader):
                return
            self.tick(server_id)
        raise AssertionError(f"{server_id} {describe(self[server_id])} for long")

    def elect(
        self, server_id: str, held_back: Callable[[Message], bool] | None = None
    ) -> None:
        """
        Let that server win an election among the servers that it can reach.

        :param held_back: selects messages that stay in transit. If it is given, the
            server has to win at its first attempt.
        """
        if held_back is None:
            self.settle()
        self.lapse()
        for _ in range(3 if held_back is None else 1):
            if self[server_id].led_term is None:
                self.campaign(server_id)
                self.settle(held_back)
        assert self[server_id].led_term is not None, f"{server_id} was not elected"

    # Messages.

    def next_message(self, sender: str, receiver: str) -> Message:
        """Return the oldest message in transit from one server to another."""
        for message in self.waiting:
            if (message.sender, message.receiver) == (sender, receiver):
                return message
        raise AssertionError(f"nothing is on its way from {sender} to {receiver}")

    def deliver(self, message: Message) -> None:
        """Deliver a message, or lose it if the link is cut."""
        if (message.sender, message.receiver) in self.cut_links:
            self.lose(message)
            return
        self.waiting.remove(message)
        self.chronicle.arrived(message)
        message.deliver()
        self.turn()

    def lose(self, message: Message) -> None:
        """Lose a message, and notify its sender."""
        self.waiting.remove(message)
        self.chronicle.lost(message)
        message.lose()
        self.turn()

    def settle(self, held_back: Callable[[Message], bool] | None = None) -> None:
        """Deliver messages until only those that are held back remain in transit."""
        for _ in range(20_000):
            for message in self.waiting:
                if held_back is None or not held_back(message):
                    self.deliver(message)
                    break
            else:
                return
        raise AssertionError("the servers never stop talking")

    # Faults.

    def partition(self, *groups: Sequence[str]) -> None:
        """Let only servers of the same group reach each other."""
        self.cut_links = {
            link
            for group in groups
            for one in group
            for other in self.machines
            if other not in group
            for link in ((one, other), (other, one))
        }

    def crash(self, server_id: str) -> None:
        """Stop a server immediately. Everything that was not saved is lost."""
        self.chronicle.crashed(server_id)
        self.kill(server_id)
        for message in [one for one in self.waiting if one.is_lost]:
            self.waiting.remove(message)
            self.chronicle.lost(message)

    def check(self) -> None:
        """Check the invariants once more, on complete logs."""
        check_group([self[server_id] for server_id in self.servers])
