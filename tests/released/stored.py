"""Opens and reads the data that earlier releases have stored."""

from __future__ import annotations

import json
from typing import TYPE_CHECKING, Any

import pytest

from hraftd.common.backup_format import BackupReader
from hraftd.node.kv.store import KeyValueStore
from hraftd.replicated import Member
from tests.integration.releases import before
from tests.released.inventory import Inventory
from tests.tools.disks import reload
from tests.tools.nodes import NodeProcess
from tests.tools.processes import DEADLINE, until

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator
    from pathlib import Path


def expected(path: Path) -> dict[str, Any]:
    """Return what the released version's clients saw in a directory or a backup."""
    return json.loads(path.with_name("expected.json").read_text("utf-8"))[path.name]


def is_redacted(path: Path) -> bool:
    """
    Return whether this is a backup of a release from 2.0.0 on.

    Its checkpoint includes every call, and lacks their outcomes, except for ``None``.
    """
    return path.is_file() and path.parent.name not in before("2.0.0")


def chunks_of(path: Path) -> list[bytes]:
    """Return the chunks of a backup, or of the snapshot in a data directory."""
    if path.is_dir():
        return list(reload(path).pieces)
    reader = BackupReader()
    chunks = reader.feed(path.read_bytes())
    reader.end()
    return chunks


def commands_of(directory: Path) -> dict[int, bytes]:
    """Return the commands that a node has to apply after its snapshot, by index."""
    stored = reload(directory)
    applied = stored.snapshot.last_index if stored.snapshot else 0
    return {
        entry.index: entry.payload
        for entry in stored.entries
        if entry.index > applied and isinstance(entry.payload, bytes)
    }


def unwrapped(command: bytes) -> bytes:
    """Strip a command's timestamp and idempotency key, without today's codec."""
    if command[:1] == b"C":
        command = command[9:]
    if command[:1] == b"O":
        command = command[5 + int.from_bytes(command[1:5], "big") :]
    return command


def load(chunks: Iterable[bytes]) -> KeyValueStore:
    store = KeyValueStore()
    restoration = store.restore()
    for chunk in chunks:
        restoration.add(chunk)
    restoration.finish()
    return store


def replay(path: Path) -> KeyValueStore:
    """Return the state that a backup or a data directory holds."""
    chunks = chunks_of(path)
    store = load(chunks) if chunks else KeyValueStore()
    if path.is_dir():
        for index, command in commands_of(path).items():
            store.apply(index, command)
    return store


@pytest.fixture
def node(tmp_path: Path) -> Iterator[NodeProcess]:
    """Return a node that has not been started."""
    node = NodeProcess(tmp_path / "node0", "node0")
    node.directory.mkdir()
    yield node
    node.kill()
    assert "Traceback" not in node.log


def start(node: NodeProcess) -> None:
    node.start()
    until(lambda: is_ready(node), "it has applied its log")


def member_at(node: NodeProcess, cls: type[Inventory] = Inventory) -> Member[Inventory]:
    """Return a member with the directory and addresses of a stopped node."""
    addresses = {"haddr": node.http, "raddr": node.raft}
    return Member(cls, id=node.id, data=node.data_dir, timeout=DEADLINE, **addresses)


def is_ready(node: NodeProcess) -> bool:
    """Return whether a node leads and has applied its log."""
    return node.leads() and node.ask("GET", "/readyz").status == 200


def listing(store: KeyValueStore) -> list[list[object]]:
    """Return each key of a state with its value and index."""
    page = store.page("", None, 10_000)
    assert not page.more
    return [[key, held.value, held.index] for key, held in page.items]
