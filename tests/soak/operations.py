"""What is done to the cluster during the load. Each operation ends its own faults."""

import shutil
import subprocess
from collections import Counter
from contextlib import ExitStack
from hashlib import sha256
from typing import TYPE_CHECKING, Any

import grpc
from aetcd import rpc
from attrs import evolve

from tests.faults.cluster import gate_of
from tests.faults.kinds import cut_off, killed
from tests.faults.run import check_log
from tests.faults.wires import Refused
from tests.tools.nodes import leader_among
from tests.tools.processes import DEADLINE, command, environment, until

from .apis import CHANNEL_OPTIONS

if TYPE_CHECKING:
    from collections.abc import Callable
    from random import Random

    from tests.faults.cluster import FaultyCluster
    from tests.tools.nodes import NodeProcess

    from .load import Load

_RETURNS = "old_disk", "old_disk_after_outage", "old_disk_without_leader"

#: The methods of :class:`Operator` that a run repeats.
OPERATIONS = (
    *("kill_leader", "raft_snapshot", "replace_member", *_RETURNS, "backup"),
    *("kill_follower", "etcd_snapshot", "replace_etcd_member", *_RETURNS),
)


class Operator:
    """Sends its requests to the first node, and stops only the others."""

    def __init__(
        self, cluster: FaultyCluster, load: Load, rng: Random, hold: Callable[[], None]
    ) -> None:
        """:param hold: waits long enough for several elections."""
        self._cluster = cluster
        self._first, *self._others = cluster.nodes
        self._rng = rng
        self._load = load
        self._hold = hold
        #: The member that was replaced last, with its old directory and addresses.
        self._old: NodeProcess | None = None
        #: The requests that failed, by kind.
        self.errors: Counter[str] = Counter()

    def kill_leader(self) -> None:
        node = self._rng.choice(self._others)
        self._transfer_to(node)
        with killed(self._cluster, self._rng, node):
            self._hold()

    def kill_follower(self) -> None:
        self._transfer_to(self._first)
        with killed(self._cluster, self._rng, self._rng.choice(self._others)):
            self._hold()

    def raft_snapshot(self) -> None:
        self._ask("POST", "/snapshot")

    def backup(self) -> None:
        until(self._try_backup, "a backup succeeds")

    def _try_backup(self) -> bool:
        line = command("hraftd"), "backup", "--force", "--endpoint", self._first.http
        done = subprocess.run(
            [*line, self._first.directory / "backup"],
            env=environment({}),
            capture_output=True,
            text=True,
            timeout=DEADLINE,
        )
        if done.returncode:
            self.errors[f"backup: {done.stderr.strip()}"] += 1
        return done.returncode == 0

    def etcd_snapshot(self) -> None:
        # A node refuses this call while it has keys that etcd's format cannot hold.
        with self._load.without_native_keys():
            file = until(self._try_etcd_snapshot, "etcd's snapshot succeeds")
        # The file ends with its own SHA-256 hash.
        assert sha256(file[:-32]).digest() == file[-32:], "etcd's snapshot is corrupt"

    def _try_etcd_snapshot(self) -> bytes | None:
        address = f"127.0.0.1:{self._first.http_port}"
        with grpc.insecure_channel(address, CHANNEL_OPTIONS) as channel:
            stub = rpc.MaintenanceStub(channel)
            try:
                parts = stub.Snapshot(rpc.SnapshotRequest(), timeout=DEADLINE)
                return b"".join(part.blob for part in parts)
            except grpc.RpcError as error:
                self.errors[f"etcd's snapshot: {error.code().name}"] += 1
                return None

    def replace_member(self) -> None:
        """Replace a member with an empty node of the same name, at new addresses."""
        node = self._retire_one()
        self._ask("DELETE", f"/nodes/{node.id}?forward", done_before=404)
        self._cluster.move(node)
        node.start()

    def replace_etcd_member(self) -> None:
        """Replace a member through etcd's API, at the same addresses."""
        node = self._retire_one()
        url = f"http://{gate_of(node)}"
        self._change_member("remove", {"ID": self._etcd_id(url)}, done_before=404)
        learner = {"peerURLs": [url], "isLearner": True}
        self._change_member("add", learner, done_before=412)
        node.start()
        promotion = {"ID": self._etcd_id(url)}

        def is_promoted() -> bool:
            # This is refused until the learner has caught up.
            self._first.ask("POST", "/v3/cluster/member/promote", promotion)
            return self._cluster.is_healthy()

        until(is_promoted, f"{node.id} is promoted")

    def old_disk(self) -> None:
        """Run a replaced member beside a majority, which may repair it."""
        old, successor, _ = self._last_replacement()
        self._bring_back(old, successor)

    def old_disk_without_leader(self) -> None:
        """Run a replaced member while the leader is dead."""
        old, successor, third = self._last_replacement()
        self._transfer_to(third)
        with killed(self._cluster, self._rng, third):
            self._bring_back(old, successor)

    def old_disk_after_outage(self) -> None:
        """
        Run a replaced member with only the first node, which has missed some writes.

        If these two elected a leader, those writes would be lost.
        """
        old, successor, third = self._last_replacement()
        self._transfer_to(third)
        with ExitStack() as outage:
            with cut_off(self._cluster, {self._first.id}, Refused()):
                self._load.nodes = self._others
                self._load.wait_for_more(500)
                for node in self._others:
                    outage.enter_context(killed(self._cluster, self._rng, node))
            self._bring_back(old, successor)

    def _last_replacement(self) -> tuple[NodeProcess, NodeProcess, NodeProcess]:
        """Return the replaced member, its successor, and the third node."""
        old = self._old
        assert old is not None, "an earlier operation must replace a member"
        successor, third = sorted(self._others, key=lambda node: node.id != old.id)
        return old, successor, third

    def _bring_back(self, old: NodeProcess, successor: NodeProcess) -> None:
        """Run a replaced member for a while, at its own or its successor's address."""
        if self._rng.random() < 0.5:
            old = evolve(successor, directory=old.directory)
        with ExitStack() as stack:
            if old.raft == successor.raft:
                # This does nothing if the successor is already down.
                stack.enter_context(killed(self._cluster, self._rng, successor))
            stack.callback(old.kill)
            self._load.nodes = [*self._cluster.nodes, old.start()]
            self._hold()
            self._load.nodes = self._cluster.nodes
            assert old.is_running, f"the old {old.id} has exited: {old.log[-2000:]}"
        check_log(old)

    def _etcd_id(self, url: str) -> str:
        members = self._ask("POST", "/v3/cluster/member/list", {})["members"]
        [number] = (each["ID"] for each in members if url in each["peerURLs"])
        return number

    def _change_member(self, change: str, request: object, done_before: int) -> None:
        self._ask("POST", f"/v3/cluster/member/{change}", request, done_before)

    def _transfer_to(self, node: NodeProcess) -> None:
        if leader_among(self._cluster.nodes) is not node:
            self._ask("POST", "/leader?forward", {"id": node.id})

    def _retire_one(self) -> NodeProcess:
        """Stop a node, and move its data aside, in place of its predecessor's."""
        node = self._rng.choice(self._others)
        node.stop()
        self._old = evolve(node, directory=node.directory / "old")
        shutil.rmtree(self._old.directory, ignore_errors=True)
        self._old.directory.mkdir()
        node.data_dir.rename(self._old.data_dir)
        return node

    def _ask(
        self, method: str, path: str, content: object = None, done_before: int = 200
    ) -> Any:
        """
        Repeat a request until it succeeds, and return the content of the response.

        :param done_before: the status that means that an earlier attempt succeeded.
        """

        def attempt() -> Any:
            answer = self._first.ask(method, path, content, DEADLINE)
            if answer.status in (200, done_before):
                return answer
            self.errors[f"{answer.status} for {method} {path}"] += 1
            return None

        return until(attempt, f"{method} {path} succeeds").content
