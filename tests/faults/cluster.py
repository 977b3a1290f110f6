"""A cluster whose links, disks and clocks are controlled by the test."""

import shutil
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING, Any

from tests.integration.wall_clock import WHY_NO_WALL_CLOCK, WallClock
from tests.tools.nodes import ProcessCluster
from tests.tools.ports import free_port
from tests.tools.processes import DEADLINE, until

from .disks import WHY_NO_SYNC_DELAY, SmallDisk, SyncDelay, why_no_small_disk
from .wires import Clear, Wires

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping, Sequence
    from pathlib import Path
    from random import Random

    from tests.tools.nodes import Answer, NodeProcess

    from .wires import Direction

#: Low enough that a run takes several snapshots, and lagging nodes need one.
_SNAPSHOTS = ("--snapshot-threshold", "400", "--snapshot-trailing", "100")

#: What a node logs when it exits because its disk is full.
_DISK_WAS_FULL = "could not be written"


def _merged(first: Mapping[str, str], second: Mapping[str, str]) -> dict[str, str]:
    """Return an environment that has the variables and preloaded libraries of both."""
    libraries = [each["LD_PRELOAD"] for each in (first, second) if "LD_PRELOAD" in each]
    return {**first, **second, "LD_PRELOAD": ":".join(libraries)}


def gate_of(node: NodeProcess) -> str:
    """Return the Raft address that a node advertises."""
    return node.options[node.options.index("--radv") + 1]


class FaultyCluster(ProcessCluster):
    """
    Nodes behind gates, each with its own disk and clock where possible.

    A fault reserves the nodes that it affects, so that two faults do not undo each
    other.
    """

    def __init__(
        self,
        directory: Path,
        seed: int,
        *,
        disks: bool = False,
        clocks: bool = False,
        sync_delays: bool = False,
        options: Sequence[str] = _SNAPSHOTS,
    ) -> None:
        """
        Start without nodes.

        :param disks: give each node a small disk, if this machine can.
        :param clocks: give every second node a fake wall clock, if this machine can.
            This slows the node down.
        :param sync_delays: allow delaying each node's syncs, if this machine can.
        :param options: the options of every node.
        """
        super().__init__(directory)
        self.wires = Wires(seed)
        self.disks: dict[str, SmallDisk] = {}
        self.clocks: dict[str, WallClock] = {}
        self.sync_delays: dict[str, SyncDelay] = {}
        self._has_sync_delays = sync_delays and WHY_NO_SYNC_DELAY is None
        self._has_disks = disks and why_no_small_disk() is None
        self._has_clocks = clocks and WHY_NO_WALL_CLOCK is None
        self._options = options
        self._taken: set[str] = set()

    def prepare(self, name: str, folder: str | None = None, **more: Any) -> NodeProcess:
        node = super().prepare(name, folder, **more)
        node.options = (*node.options, *self._options, *self._open_gate(node))
        if self._has_disks:
            self.disks[name] = SmallDisk(node.data_dir)
            node.prefix = self.disks[name].prefix
        if self._has_clocks and len(self.nodes) % 2:
            self.clocks[name] = WallClock(node.directory.parent, f"clock of {name}")
            node.environment = self.clocks[name].environment
        if self._has_sync_delays:
            delay = self.sync_delays[name] = SyncDelay(node.directory / "sync-delay")
            node.environment = _merged(node.environment, delay.environment)
        return node

    def _open_gate(self, node: NodeProcess) -> tuple[str, str]:
        """Open a gate to a node, and return the option that advertises it."""
        return "--radv", f"127.0.0.1:{self.wires.gate(node.id, node.raft_port)}"

    def end(self) -> None:
        """Stop all processes, and release their links and disks."""
        super().end()
        self.wires.close()
        for disk in self.disks.values():
            disk.close()

    # Finding nodes.

    @property
    def names(self) -> list[str]:
        return [node.id for node in self.nodes]

    def leader(self) -> NodeProcess | None:
        """Return an available node that believes it is the leader."""
        leading = [node for node in self._free() if node.leads()]
        return leading[-1] if leading else None

    @contextmanager
    def taking(
        self, rng: Random, most: int = 1, *, only: NodeProcess | None = None
    ) -> Iterator[list[NodeProcess]]:
        """
        Reserve some nodes that no other fault is using, if there are any.

        :param only: reserve this node instead of random ones.
        """
        free = [node for node in self._free() if only in (None, node)]
        count = min(rng.randint(1, most), len(free))
        rng.shuffle(free)
        first = self.leader() if rng.random() < 0.5 else None
        free.sort(key=lambda node: node is not first)
        taken = free[:count]
        self._taken.update(node.id for node in taken)
        try:
            yield taken
        finally:
            self._taken.difference_update(node.id for node in taken)

    def _free(self) -> list[NodeProcess]:
        return [
            node
            for node in self.nodes
            if node.id not in self._taken and node.is_running
        ]

    def is_healthy(self) -> bool:
        """Return whether all nodes are voters, and in contact with the leader."""
        if not all(node.is_voter() for node in self.nodes):
            return False
        # A replacement's own view may come from a snapshot that lists its predecessor.
        tolerated = (node.status().get("failures_tolerated") for node in self.nodes)
        return (len(self.nodes) - 1) // 2 in tolerated

    def pairs(self) -> list[Direction]:
        """Return every direction between two nodes."""
        return [(one, other) for one in self.names for other in self.names]

    # Actions on a node.

    def wipe(self, node: NodeProcess) -> None:
        """Delete all data of a stopped node."""
        data = self.disks[node.id].path if node.id in self.disks else node.data_dir
        for path in data.iterdir():
            if path.is_dir():
                shutil.rmtree(path)
            else:
                path.unlink()

    def move(self, node: NodeProcess) -> None:
        """Give a stopped node new addresses. The gate to its old port stays open."""
        node.http_port, node.raft_port = free_port(), free_port()
        at = node.options.index("--radv")
        before, after = node.options[:at], node.options[at + 2 :]
        node.options = (*before, *self._open_gate(node), *after)

    def await_answer(self, node: NodeProcess) -> None:
        """Wait until a newly launched node responds."""
        until(lambda: node.answers() or not node.is_running, f"{node.id} is up")
        assert node.is_running, f"{node.id} has exited: {node.log[-2000:]}"

    def add(self, node: NodeProcess) -> Answer | None:
        """Ask the leader to add a node with its current addresses."""
        leader = self.leader()
        if leader is None:
            return None
        body = {"id": node.id, "addr": gate_of(node), "http": node.http}
        return leader.ask("POST", "/join", body)

    def try_remove(self, node: NodeProcess) -> bool:
        """Remove a node; return whether the leader confirms that it is gone."""
        if (leader := self.leader()) is None:
            return False
        with suppress(OSError):
            answer = leader.ask("DELETE", f"/nodes/{node.id}", timeout=10)
            return answer.status in (200, 404)
        return False

    def heal(self) -> None:
        """
        Restart and reconnect all nodes, and wait until they are all voters.

        A node that exited on its own fails the test, unless its disk was full.
        """
        self.wires.set(self.pairs(), Clear())
        for disk in self.disks.values():
            disk.free()
        for delay in self.sync_delays.values():
            delay.clear()

        def is_voter(node: NodeProcess) -> bool:
            # A node whose disk was full may take seconds to exit.
            for each in self.nodes:
                if not each.is_running:
                    last = each.log.rpartition("starting up")[2]
                    assert _DISK_WAS_FULL in last, last[-2000:]
                    each.start()
            if node.is_voter():
                return True
            leader = self.leader()
            members = leader.status().get("members", ()) if leader else ()
            if leader and all(member["id"] != node.id for member in members):
                self.add(node)
            return False

        for node in self.nodes:
            until(lambda n=node: is_voter(n), f"{node.id} is a voter", DEADLINE)
