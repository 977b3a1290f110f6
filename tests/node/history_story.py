"""Clients and an operator who restores, recovers and imports their cluster."""

import re
import shutil
from base64 import b64decode, b64encode
from typing import TYPE_CHECKING, Any, NamedTuple
from unittest.mock import patch

from hraftd.node.kv.etcd import extras
from hraftd.node.recovery import stopped_node
from hraftd.raft.configuration import Server
from tests.tools.virtual_cluster import (
    INDEXES_PER_SECOND,
    NOW,
    START_OF_2026,
    Reply,
    VirtualCluster,
    host_of,
)

if TYPE_CHECKING:
    from pathlib import Path
    from random import Random

#: An index that the clock has passed, and the bump that etcd's manual suggests.
LARGE_INDEX, USUAL_BUMP = 2 * 10**12, 10**9

DAY = 86_400

#: The etcd key that is watched, as etcd's JSON spells it.
WATCHED = b64encode(b"w").decode()


class Attempt(NamedTuple):
    """A write or a remote call, with everything that is needed to repeat it."""

    path: str
    body: Any
    key: str
    since: int
    sent_at: float


class Saved(NamedTuple):
    """The cluster at one moment, in each of the forms that can bring it back."""

    backup: bytes
    copies: Path
    revision: int
    value: bytes


def older_snapshots() -> Any:
    """Return a context in which snapshots omit the history's start."""
    items_of = extras.items_of

    def older_items(state: Any) -> list[tuple[str, bytes]]:
        return [it for it in items_of(state) if b"history start" not in it[1]]

    return patch.object(extras, "items_of", older_items)


class HistoryStory:
    """The clients and the operator of one cluster."""

    def __init__(self, nodes: VirtualCluster, rng: Random) -> None:
        self.nodes, self.rng = nodes, rng
        self.attempts: list[Attempt] = []
        self.saved: list[Saved] = []
        #: The value that the key ``mode`` was given at each index.
        self.modes: dict[int, str] = {}
        #: The highest index so far, and the watched key's last revision and value.
        self.highest, self.revision, self.value = 0, 0, b""

    # The clients.

    def issued(self, *indexes: int) -> None:
        """Check indexes that could serve as fencing tokens."""
        assert min(indexes) > self.highest
        assert len(set(indexes)) == len(indexes)
        self.highest = max(indexes)

    def send(self, attempt: Attempt, name: str = "") -> Reply:
        headers = {"Idempotency-Key": attempt.key, "Hraftd-Since": attempt.since}
        line = f"POST {attempt.path}?forward"
        return self.nodes.request(line, attempt.body, headers, name)

    def new_attempts(self, since: int) -> list[Attempt]:
        name = f"{self.rng.getrandbits(64):x}"
        kinds = {"/key": {"mode": name}}
        if self.nodes.has_class:
            kinds["/call/add"] = {"name": name}
        now = self.nodes.world.now
        return [Attempt(*kind, name, since, now) for kind in kinds.items()]

    def run(self, attempt: Attempt) -> None:
        reply = self.send(attempt)
        assert reply.status == 200, reply
        self.attempts.append(attempt)
        if attempt.path == "/key":
            self.issued(reply.content["index"])
            self.modes[self.highest] = attempt.body["mode"]

    def put_together(self, count: int) -> None:
        """Write etcd's key from several clients, so that they share entries."""
        values = [self.rng.randbytes(6) for _ in range(count)]
        bodies = ({"key": WATCHED, "value": b64encode(it).decode()} for it in values)
        begun = [self.nodes.begin("POST /v3/kv/put", it, name="a") for it in bodies]
        headers = (self.nodes.finish(it).content["header"] for it in begun)
        revisions = [int(header["revision"]) for header in headers]
        self.issued(*revisions)
        self.revision, self.value = max(zip(revisions, values, strict=True))

    def work(self) -> None:
        self.put_together(self.rng.choice((1, 8)))
        for attempt in self.new_attempts(self.highest):
            self.run(attempt)

    def read_data(self) -> tuple[Any, ...]:
        mode = self.nodes.request("GET /key/mode?level=linearizable")
        assert mode.status in (200, 404), mode
        calls = self.nodes.has_class and self.nodes.succeed("POST /query/counts").body
        return mode.headers["ETag"], mode.content.get("mode"), calls

    # The operator's events.

    def save(self) -> None:
        nodes = self.nodes
        backup = nodes.succeed("GET /backup").body
        copies = nodes.directory / f"copies{len(self.saved)}"
        nodes.kill(nodes.names)
        for name in nodes.names:
            shutil.copytree(nodes.directory / name, copies / name)
        self.saved.append(Saved(backup, copies, self.revision, self.value))
        nodes.boot()

    def choose(self) -> tuple[Saved, int]:
        """Choose old data, a clock, and the bump that such a clock calls for."""
        saved = self.rng.choice(self.saved)
        self.nodes.clock_error = self.rng.choice((0, 0, 0, -DAY, DAY, -NOW))
        by_clock = (self.nodes.time_of_day() - START_OF_2026) * INDEXES_PER_SECOND
        is_behind = by_clock <= self.highest
        return saved, self.highest + 1000 - saved.revision if is_behind else 0

    def restore(self) -> None:
        saved, _ = self.choose()
        self.nodes.succeed("POST /restore?forward&allow_other_cluster", saved.backup)
        self.nodes.wait(1)

    def replace(self) -> None:
        saved, bump = self.choose()
        for name in self.nodes.names:
            self.nodes.wipe(name)
        self.nodes.boot()
        query = f"&bump_index={bump}" if bump else ""
        self.nodes.succeed(f"POST /restore?forward{query}", saved.backup)
        self.nodes.wait(1)

    def recover(self) -> None:
        nodes, (saved, bump) = self.nodes, self.choose()
        members = [Server(name, f"{host_of(name)}:2380") for name in nodes.names]
        for name in nodes.names:
            nodes.wipe(name)
            shutil.copytree(saved.copies / name, nodes.directory / name)
            with stopped_node(nodes.directory / name) as node:
                node.replace_members(members, nodes.time_of_day(), self.rng, bump)
        nodes.boot()

    def import_snapshot(self) -> None:
        saved, bump = self.choose()
        self.nodes.kill(self.nodes.names)
        self.nodes.import_snapshot(saved.revision, saved.value, max(bump, USUAL_BUMP))
        self.nodes.boot()

    def restart(self) -> None:
        for name in self.nodes.names:
            if self.rng.random() < 0.7:
                self.nodes.succeed("POST /snapshot", name=name)
        self.nodes.kill(self.nodes.names)
        self.nodes.boot()

    def roll_back(self) -> None:
        """Restart from snapshots that omit the history's start, as 1.1.0 does."""
        self.put_together(1)
        with older_snapshots():
            self.restart()

    # The judge.

    def check_late_attempts(self) -> None:
        before = self.read_data()
        for attempt in self.attempts:
            age = self.nodes.world.now - attempt.sent_at
            reply = self.send(attempt)
            if attempt.path != "/key":
                line = f"POST {attempt.path}?age={age:.3f}"
                self.nodes.request(line, attempt.body, {"Idempotency-Key": attempt.key})
            assert self.read_data() == before, f"{attempt} has run again"
            if reply.status == 504:
                # A backup has the keys of calls, but not their results.
                assert "the call has run" in reply.content["error"]
            elif reply.status != 200:
                assert reply.content["code"] == "attempt_too_old"
                # Otherwise the client would conclude that the attempt has never run.
                remembered = reply.content["remembered_seconds"]
                assert remembered is not None
                assert remembered < age

    def check_conditions(self) -> None:
        _, mode, _ = self.read_data()
        for index in (index for index, it in self.modes.items() if it != mode):
            headers = {"If-Match": f'"{index}"'}
            assert self.nodes.request("PUT /key/mode?forward", b"", headers)[0] == 412

    def check_watches(self) -> None:
        """Check that a resumed watch ends, unless it keeps its client up to date."""
        nodes = self.nodes
        [found] = nodes.succeed("POST /v3/kv/range", {"key": WATCHED}).content["kvs"]
        is_current = b64decode(found["value"]) == self.value
        create = {"key": WATCHED, "start_revision": self.revision + 1}
        watches = [
            nodes.begin("POST /v3/watch", {"create_request": create}),
            nodes.begin(f"GET /watch?prefix=etcd/key/&after={self.revision}"),
        ]
        nodes.wait(0.1)
        self.put_together(1)
        nodes.wait(0.1)
        for watch in watches:
            if not re.search(rb'^HTTP/1.1 410|"canceled": ?true', watch.received):
                assert is_current
                assert b"%d" % self.revision in watch.received
            watch.transport.abortConnection()

    def check_new_clients(self) -> None:
        """Check that a client gets a first index, even after a lost attempt."""
        attempts = self.new_attempts(0)
        self.nodes.wait(0.2)
        for attempt in attempts:
            age = self.nodes.world.now - attempt.sent_at
            offer = self.send(attempt).content
            assert offer["remembered_seconds"] > age
            self.run(attempt._replace(since=offer["index"]))

    def check(self) -> None:
        self.check_late_attempts()
        self.check_conditions()
        self.check_watches()
        self.check_new_clients()
