"""What is done to the cluster during the load. Each operation leaves three voters."""

from __future__ import annotations

import shutil
import subprocess
from collections import Counter
from hashlib import sha256
from typing import TYPE_CHECKING, Any

import grpc
from aetcd import rpc

from tests.tools.nodes import leader_among
from tests.tools.processes import DEADLINE, command, environment, until

from .apis import CHANNEL_OPTIONS

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence
    from random import Random

    from tests.tools.nodes import Node

    from .load import Load


class Operator:
    """Sends its requests to the first node, and disturbs only the others."""

    def __init__(self, nodes: Sequence[Node], load: Load, rng: Random) -> None:
        self._nodes = nodes
        self._first, *self._others = nodes
        self._rng = rng
        self._load = load
        #: The requests that failed, by kind.
        self.errors: Counter[str] = Counter()
        self.operations: list[Callable[[], None]] = [
            *(self.kill_leader, self.raft_snapshot, self.replace_member, self.backup),
            *(self.kill_follower, self.etcd_snapshot, self.replace_etcd_member),
        ]

    def kill_leader(self) -> None:
        node = self._rng.choice(self._others)
        self._transfer_to(node)
        node.kill()
        self._start(node)

    def kill_follower(self) -> None:
        self._transfer_to(self._first)
        node = self._rng.choice(self._others)
        node.kill()
        self._start(node)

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
        node = self._wipe_one()
        self._ask("DELETE", f"/nodes/{node.id}?forward", done_before=404)
        self._start(node)

    def replace_etcd_member(self) -> None:
        node = self._wipe_one()
        url = f"http://{node.raft}"
        self._change_member("remove", {"ID": self._etcd_id(url)}, done_before=404)
        learner = {"peerURLs": [url], "isLearner": True}
        self._change_member("add", learner, done_before=412)
        node.start()
        promotion = {"ID": self._etcd_id(url)}

        def is_promoted() -> bool:
            # This is refused until the learner has caught up.
            self._first.ask("POST", "/v3/cluster/member/promote", promotion)
            return self._is_voter(node)

        until(is_promoted, f"{node.id} is promoted")

    def _etcd_id(self, url: str) -> str:
        members = self._ask("POST", "/v3/cluster/member/list", {})["members"]
        [number] = (each["ID"] for each in members if url in each["peerURLs"])
        return number

    def _change_member(self, change: str, request: object, done_before: int) -> None:
        self._ask("POST", f"/v3/cluster/member/{change}", request, done_before)

    def _transfer_to(self, node: Node) -> None:
        if leader_among(self._nodes) is not node:
            self._ask("POST", "/leader?forward", {"id": node.id})

    def _wipe_one(self) -> Node:
        node = self._rng.choice(self._others)
        node.stop()
        shutil.rmtree(node.data_dir)
        return node

    def _start(self, node: Node) -> None:
        node.start()
        until(lambda: self._is_voter(node), f"{node.id} is a voter")

    def _is_voter(self, node: Node) -> bool:
        # A replacement's own view may come from a snapshot that lists its predecessor.
        listed = self._first.status().get("members", ())
        voters = [member["id"] for member in listed if member["suffrage"] == "voter"]
        return node.id in voters and node.is_voter()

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
