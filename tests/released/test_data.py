"""
Data directories and backups from released versions must always stay readable.

``make.py`` says how they were made, and what is in them.
"""

from __future__ import annotations

import json
import shutil
import subprocess
import sys
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path
from typing import TYPE_CHECKING, Any
from urllib.parse import quote

import pytest
from attrs import evolve

from hraftd.common.backup_format import BackupReader
from hraftd.node.kv.codec import decode_command, encode_command
from hraftd.node.kv.commands import BackupChunk, Timestamped
from hraftd.node.kv.records import Versioned
from hraftd.node.kv.store import KeyValueStore
from hraftd.raft.configuration import Configuration, Suffrage
from hraftd.raft.messages import Entry, HardState, NoOp
from hraftd.storage.database import Database
from hraftd.storage.wal_pairing import MixedFiles, verify_pair
from tests.integration.releases import before
from tests.released.stored import is_ready, listing
from tests.tools.disks import reload
from tests.tools.nodes import NodeProcess
from tests.tools.processes import DEADLINE, until

if TYPE_CHECKING:
    from collections.abc import Iterator

ARCHIVES = sorted(Path(__file__).parent.glob("*/data.zip"))
PROGRAMS = sorted(
    file.parent.name for file in Path(__file__).parent.glob("*/program.py")
)


@pytest.fixture(params=ARCHIVES, ids=lambda archive: archive.parent.name)
def data(request: pytest.FixtureRequest, tmp_path: Path) -> Path:
    """Return a folder, named after a version, with all the data that it left."""
    folder = tmp_path / request.param.parent.name
    shutil.unpack_archive(request.param, folder)
    return folder


def extra_entries(data: Path) -> int:
    """From 3.0.0 on, a new cluster's log has an entry that sets the wire version."""
    return int(data.name not in before("3.0.0"))


def expected(data: Path) -> tuple[list[Any], list[Any]]:
    """Return each key with its value and index, and the writes that can be repeated."""
    content = json.loads((data / "expected.json").read_text("utf-8"))
    return content["keys"], content["retries"]


def replay(directory: Path) -> tuple[KeyValueStore, int, str]:
    """
    Return the state that a data directory holds, the index of its last entry, and the
    name of the latest restore.
    """
    stored = reload(directory)
    assert stored.snapshot is not None
    store = KeyValueStore()
    restoration = store.restore()
    for piece in stored.pieces:
        restoration.add(piece)
    restoration.finish()
    restore = ""
    for entry in stored.entries:
        if isinstance(entry.payload, bytes):
            match decode_command(entry.payload):
                case (
                    BackupChunk(name=name) | Timestamped(command=BackupChunk(name=name))
                ):
                    restore = name
            if entry.index > stored.snapshot.last_index:
                store.apply(entry.index, entry.payload)
    return store, stored.entries[-1].index, restore


@pytest.mark.medium
@pytest.mark.parametrize("end", ["killed", "stopped"])
def test_released_data_directory_can_be_read_and_appended_to(
    data: Path, end: str
) -> None:
    before = reload(data / end)
    database = Database(data / end, "node0")
    database.open()
    index = before.entries[-1].index + 1
    database.write(HardState(9, "node0"), [Entry(index, 9, NoOp())], None)
    database.close()
    after = reload(data / end)
    assert after.entries == (*before.entries, Entry(index, 9, NoOp()))
    assert evolve(after.hard_state, votes_from=0) == HardState(9, "node0")
    assert (after.snapshot, after.pieces) == (before.snapshot, before.pieces)


@pytest.mark.medium
@pytest.mark.parametrize(
    "data",
    [archive for archive in ARCHIVES if archive.parent.name not in before("0.7.0")],
    ids=lambda archive: archive.parent.name,
    indirect=True,
)
def test_released_database_is_paired_with_its_write_ahead_log(data: Path) -> None:
    killed, stopped = (data / end / "hraftd.sqlite3" for end in ("killed", "stopped"))
    wal, absent = (Path(f"{database}-wal") for database in (killed, stopped))
    assert verify_pair(killed, wal)
    assert verify_pair(stopped, absent)
    with pytest.raises(MixedFiles, match="missing"):
        verify_pair(killed, absent)
    with pytest.raises(MixedFiles, match="another moment"):
        verify_pair(stopped, wal)


@pytest.mark.medium
def test_voters_learners_and_nonvoters_are_read_from_the_log_and_the_snapshot(
    data: Path,
) -> None:
    stored = reload(data / "killed")
    assert stored.snapshot is not None
    assert evolve(stored.hard_state, votes_from=0) == HardState(3, "node0")
    # Versions from 0.3.0 on also record their commit index there.
    assert stored.hard_state.votes_from in (1, 41 + extra_entries(data))
    all_kinds = {*Suffrage}
    in_snapshot = stored.snapshot.configuration
    assert {server.suffrage for server in in_snapshot.servers} == all_kinds
    in_log = [
        entry.payload
        for entry in stored.entries
        if isinstance(entry.payload, Configuration)
    ]
    assert [len(members.voters) for members in in_log] == [2, 3, 3, 3, 2, 1, 1, 1]
    assert {server.suffrage for server in in_log[3].servers} == all_kinds


@pytest.mark.medium
def test_replaying_snapshot_and_log_gives_the_original_state(data: Path) -> None:
    """An unfinished restore can be continued."""
    keys, _ = expected(data)
    store, _, _ = replay(data / "stopped")
    assert listing(store) == keys
    store, index, name = replay(data / "killed")
    assert listing(store) == [each for each in keys if not each[0].startswith("last/")]
    assert (store.idempotency_keys, store.deadlines) == (9, 6)
    reader = BackupReader()
    pieces = reader.feed((data / "first.backup").read_bytes())
    assert reader.is_complete
    for number, piece in enumerate([*pieces, b""]):
        # Entries that were already applied have no effect now.
        command = BackupChunk(name, number, piece)
        result = store.apply(index + 1 + number, encode_command(command))
    assert result == {"keys": 1101}
    # From 0.5.0 on, the name of every restore ends in an offset for the indexes.
    offset = int(name.partition("+")[2] or 0)
    assert store.get("first") == Versioned("1", 16 + extra_entries(data) + offset)


@pytest.fixture
def node(data: Path, tmp_path: Path) -> Iterator[NodeProcess]:
    """Run a node on the directory that was stopped."""
    node = NodeProcess(tmp_path / "node0", "node0")
    node.directory.mkdir()
    (data / "stopped").rename(node.data_dir)
    try:
        node.start()
        until(lambda: is_ready(node), "it has applied its log")
        yield node
    finally:
        if node.is_running:
            node.kill()


def keys_of(node: NodeProcess) -> list[list[object]]:
    """Return each key of a node with its value and index."""
    found: list[list[object]] = []
    more = True
    while more:
        after = f"&after={quote(str(found[-1][0]))}" if found else ""
        page = node.ask("GET", f"/key?limit=1000{after}").content
        found += [[each["key"], each["value"], each["index"]] for each in page["keys"]]
        more = page["more"]
    return found


@pytest.mark.slow
def test_node_starts_on_a_past_releases_data_and_recognises_retried_requests(
    node: NodeProcess, data: Path
) -> None:
    keys, retries = expected(data)
    assert keys_of(node) == keys
    for method, path, body, token, answered in retries:
        with closing(HTTPConnection("127.0.0.1", node.http_port)) as connection:
            content = json.dumps(body) if path == "/txn" else body
            connection.request(method, path, content, {"Idempotency-Key": token})
            assert json.loads(connection.getresponse().read()) == answered
    assert node.set(new="1").status == 200
    node.stop()
    node.start()
    until(lambda: is_ready(node), "it has applied its log")
    assert keys_of(node)[-1][:2] == ["new", "1"]


@pytest.mark.slow
def test_released_backup_can_be_restored(node: NodeProcess, data: Path) -> None:
    keys, _ = expected(data)
    answer = node.ask(
        "POST", "/restore?resume_ttls", (data / "second.backup").read_bytes()
    )
    assert answer.status == 200
    assert [each[:2] for each in keys_of(node)] == [
        [key, value]
        for key, value, _ in keys
        if not key.startswith(("after/", "last/"))
    ]


@pytest.mark.slow
@pytest.mark.parametrize("version", PROGRAMS)
def test_program_written_for_a_release_still_works(
    version: str, tmp_path: Path
) -> None:
    """It runs against that release's secure directories."""
    released = Path(__file__).with_name(version)
    shutil.unpack_archive(released / "data.zip", tmp_path)
    user = json.loads((tmp_path / "expected.json").read_text("utf-8"))["user"]
    for file in (secure := tmp_path / "secure").iterdir():
        file.chmod(0o600)
    node = NodeProcess(tmp_path / "node0", "node0", options=["--secure", str(secure)])
    node.directory.mkdir()
    (tmp_path / "secured").rename(node.data_dir)
    node.launch()
    try:
        done = subprocess.run(
            [sys.executable, released / "program.py", node.http, secure, user],
            capture_output=True,
            text=True,
            timeout=DEADLINE,
        )
    finally:
        node.kill()
    assert (done.returncode, done.stderr) == (0, ""), node.log
