"""Snapshots are written only when they can save space, and the log stays bounded."""

from random import Random

import pytest

from hraftd.common.tuning import Tuning
from hraftd.node.kv.codec import encode_command
from hraftd.node.kv.commands import Delete, DeletePrefix, Set
from hraftd.raft.log import ENTRY_OVERHEAD
from hraftd.server.snapshots.lifecycle import ENTRY_BYTES, SnapshotPolicy
from tests.tools.servers import ServerGroup

pytestmark = pytest.mark.medium

THRESHOLD_BYTES = 20_000
KEYS_PER_WRITE = 100
VALUE = "v" * 100

#: What a snapshot stores for each key besides its text: two lengths and an index.
ITEM_BYTES = 4 + 4 + 8


class ModelledServer:
    """A single server, and a dictionary with what it should hold."""

    def __init__(self, threshold_entries: int = 8192, **options) -> None:
        policy = SnapshotPolicy(threshold_entries, THRESHOLD_BYTES)
        self.group = ServerGroup(policy=policy, **options)
        self.server = self.group.first("a")
        self.snapshots = self.group.disk("a").compacted
        self.expected: dict[str, str] = {}
        #: The size of each command, by its index.
        self._sizes: dict[int, int] = {}

    def _propose(self, command) -> None:
        data = encode_command(command)
        self.group.settled(self.server.propose(data))
        self._sizes[self.server.status().last_applied] = len(data)
        self.group.ticks(2)

    def write(self, numbers, value: str = VALUE) -> None:
        pairs = tuple((f"key{number:09}", value) for number in numbers)
        self.expected.update(pairs)
        self._propose(Set(pairs))

    def delete(self, prefix: str) -> None:
        for key in [key for key in self.expected if key.startswith(prefix)]:
            del self.expected[key]
        self._propose(DeletePrefix(prefix))

    def load(self, numbers) -> None:
        for start in range(0, len(numbers), KEYS_PER_WRITE):
            self.write(numbers[start : start + KEYS_PER_WRITE])

    @property
    def data_bytes(self) -> int:
        return sum(len(k) + len(v) + ITEM_BYTES for k, v in self.expected.items())

    @property
    def log_bytes(self) -> int:
        """The size of the commands that a restart would replay."""
        covered = self.server.status().snapshot_index
        return sum(size for index, size in self._sizes.items() if index > covered)


@pytest.mark.parametrize("is_sorted", [True, False])
def test_loaded_keys_are_not_rewritten_until_they_are_overwritten(is_sorted) -> None:
    numbers = list(range(3000))
    if not is_sorted:
        Random(1).shuffle(numbers)
    node = ModelledServer(threshold_entries=10)
    node.load(numbers)
    assert node.log_bytes > 10 * THRESHOLD_BYTES
    assert node.snapshots == []
    node.load(numbers[:1000])
    assert len(node.snapshots) == 1


def test_entry_threshold_holds_for_a_short_log_of_new_keys() -> None:
    node = ModelledServer(threshold_entries=3)
    node.load(range(KEYS_PER_WRITE))
    node.write(range(100, 150))
    assert node.log_bytes < THRESHOLD_BYTES
    assert len(node.snapshots) == 1


def test_size_of_deleted_data_is_forgotten_with_the_next_snapshot() -> None:
    node = ModelledServer()
    node.load(range(1000))
    node.delete("key")
    node.group.settled(node.server.take_snapshot())
    for _ in range(20):
        node.write([0], "v" * 5000)
        assert node.log_bytes < THRESHOLD_BYTES


@pytest.mark.parametrize("seed", range(4))
def test_log_never_outgrows_the_largest_size_of_the_data(seed: int) -> None:
    rng, node = Random(seed), ModelledServer()
    limit = THRESHOLD_BYTES
    for step in range(1, 100):
        if node.expected and rng.random() < 0.2:
            node.delete(rng.choice(list(node.expected)))
        else:
            numbers = rng.sample(range(100 + 10 * step), rng.randint(1, 100))
            node.write(numbers, "v" * rng.randint(0, 300))
        limit = max(limit, node.data_bytes)
        assert node.log_bytes <= limit
    assert len(node.snapshots) > 1


@pytest.mark.parametrize("is_limited", [False, True])
def test_snapshot_outpaces_a_bulk_load_unless_its_batches_are_limited(
    is_limited,
) -> None:
    """Otherwise a start would have to replay up to three quarters of the keys."""
    tuning = Tuning(snapshot_batch_bytes=1) if is_limited else Tuning()
    node, loaded = ModelledServer(tuning=tuning), 30_000
    pairs = [(f"key{number:09}", "v") for number in range(2 * loaded)]
    node.server.propose(encode_command(Set(tuple(pairs[:loaded]))))
    node.group.ticks(40)
    disk, before, added = node.group.disk("a"), len(node.snapshots), 0
    disk.hold("snapshot")
    node.server.take_snapshot()
    while len(node.snapshots) == before:
        # As many keys as a chunk has arrive while the disk is busy.
        more = pairs[loaded + added :][:1000]
        node.group.settled(node.server.propose(encode_command(Set(tuple(more)))))
        added += len(more)
        for _ in range(disk.waits("snapshot")):
            disk.finish("snapshot")
        node.group.ticks(1)
    assert (0 < added < loaded / 3) != is_limited


def test_snapshot_returns_to_one_chunk_at_a_time_after_a_burst() -> None:
    """A batch of chunks blocks the reactor, so only growth may call for one."""
    node = ModelledServer()
    node.write(range(10_000))
    node.group.ticks(40)
    disk, before, batches = node.group.disk("a"), len(node.snapshots), []
    disk.hold("snapshot")
    node.server.take_snapshot()
    node.write(range(10_000, 10_200))
    while len(node.snapshots) == before:
        batches.append(disk.waits("snapshot"))
        for _ in range(batches[-1]):
            disk.finish("snapshot")
        node.group.ticks(1)
    first, burst, *rest = batches
    assert (first, max(rest)) == (1, 1)
    assert 1 < burst < len(rest)


@pytest.mark.parametrize("shortfall", [0, 1])
def test_chunks_are_batched_once_the_log_has_grown_by_keep_up_bytes(shortfall) -> None:
    command = encode_command(Delete("x" * 200_000))
    growth = len(command) + ENTRY_OVERHEAD + ENTRY_BYTES
    node = ModelledServer(tuning=Tuning(keep_up_bytes=growth + shortfall))
    node.write(range(10_000))
    node.group.ticks(40)
    disk = node.group.disk("a")
    disk.hold("snapshot")
    node.server.take_snapshot()
    node.group.settled(node.server.propose(command))
    disk.finish("snapshot")
    node.group.ticks(1)
    assert (disk.waits("snapshot") > 1) == (shortfall == 0)
