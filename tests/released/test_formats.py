"""
Commands of wire version 4, snapshots of formats 4 and 5, and recovered clusters that
released versions have stored must always stay readable.

``make_formats.py`` says how the data was made, and what is in it.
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

import msgspec
import pytest

from hraftd.common.markers import MarkerFile
from hraftd.node.kv.codec import decode_command
from hraftd.node.kv.etcd.layout import KEYS, span_of
from hraftd.server.identity.comparison import decode_recovery
from tests.integration.releases import before
from tests.released.inventory import Inventory
from tests.released.stored import (
    chunks_of,
    commands_of,
    expected,
    is_redacted,
    listing,
    load,
    member_at,
    node,
    replay,
    start,
    unwrapped,
)
from tests.tools.disks import reload
from tests.tools.etcd_json import call
from tests.tools.processes import DEADLINE, environment

if TYPE_CHECKING:
    from hraftd.replicated import Member
    from tests.tools.nodes import NodeProcess

__all__ = ["node"]

ARCHIVES = sorted(Path(__file__).parent.glob("*/formats.zip"))

#: The data directories and the backups that have no journal.
DIRECTORIES = "log", "snapshot", "recovered"
BACKUPS = "snapshot.backup", "recovered.backup"

#: Seconds by which a TTL may differ from the recorded TTL. The commands that change a
#: TTL do so by at least a year.
TTL_TOLERANCE = 3600


@pytest.fixture(params=ARCHIVES, ids=lambda archive: archive.parent.name)
def data(request: pytest.FixtureRequest, tmp_path: Path) -> Path:
    """Return a folder, named after a version, with all the data that it left."""
    folder = tmp_path / request.param.parent.name
    shutil.unpack_archive(request.param, folder)
    return folder


def bodies_of(directory: Path, letter: bytes) -> list[Any]:
    """Return the MessagePack bodies of the commands with this letter."""
    commands = map(unwrapped, commands_of(directory).values())
    return [msgspec.msgpack.decode(each[1:]) for each in commands if each[:1] == letter]


def ttls_of(keys: list[dict[str, Any]]) -> dict[str, float | None]:
    return {each["key"]: each.get("ttl") for each in keys}


# What the archives contain.


@pytest.mark.medium
@pytest.mark.parametrize(
    ("name", "letters"),
    [("log", "UBQWF"), ("snapshot", "BQWF"), ("recovered", "BQWF"), ("journal", "M")],
)
def test_logs_contain_every_command_of_wire_version_4(
    data: Path, name: str, letters: str
) -> None:
    commands = commands_of(data / name).values()
    assert set(letters) <= {chr(unwrapped(command)[0]) for command in commands}
    for command in commands:
        decode_command(command)


@pytest.mark.medium
@pytest.mark.parametrize("name", DIRECTORIES)
def test_logs_contain_every_batched_operation_and_every_etcd_request(
    data: Path, name: str
) -> None:
    writes = [write for batch, _ in bodies_of(data / name, b"B") for write, *_ in batch]
    assert {write[0] for write in writes} == set("SDT")
    operations = [
        each for write in writes if write[0] == "T" for each in write[2] + write[3]
    ]
    assert {operation[0] for operation in operations} >= set("SGKL")
    assert {request for body in bodies_of(data / name, b"Q") for request in body} == {
        *("put", "delete_range", "txn"),
        *("grant", "keep_alive", "revoke", "sweep"),
    }


@pytest.mark.medium
def test_snapshots_and_backups_have_formats_4_and_5(data: Path) -> None:
    assert chunks_of(data / "log") == []
    for name in ("snapshot", "recovered", *BACKUPS):
        assert chunks_of(data / name)[0][0] == 4, name
    for name in ("journal", "journal.backup"):
        assert chunks_of(data / name)[0][0] == 5, name


@pytest.mark.medium
def test_snapshot_contains_the_effects_of_the_commands(data: Path) -> None:
    store = load(chunks_of(data / "snapshot"))
    held = {key: (value, index) for key, value, index in listing(store)}
    # U. From 3.0.0 on, a new cluster begins with a later version.
    assert store.version == (4 if data.name in before("3.0.0") else 8)
    # B: the writes of a batch share an index.
    assert held["first-batch/else"][1] == held["first-batch/txn"][1]
    # Q
    assert held["etcd/key/first/txn"][0].endswith("\nnew")
    # W
    assert held["first/kept"][0] == "new"
    assert store.ttl("first/longer") > 3 * store.ttl("first/kept")
    assert store.ttl("first/permanent") is None
    # F
    assert [key for key in held if key.startswith("first/a")] == ["first/ab"]


@pytest.mark.medium
@pytest.mark.parametrize("name", ["journal", "journal.backup"])
def test_journal_has_a_checkpoint_and_later_entries(data: Path, name: str) -> None:
    journal = load(chunks_of(data / name)).journal
    assert journal.application == "Inventory"
    assert journal.epoch > 0
    checkpoint, entries = b"".join(journal.checkpoint), b"".join(journal.entries)
    assert b"in the checkpoint" in checkpoint
    assert b"in the checkpoint" not in entries
    later_calls = checkpoint if is_redacted(data / name) else entries
    assert b"after the checkpoint" in later_calls


@pytest.mark.medium
@pytest.mark.parametrize(
    ("data", "before", "after", "id_parts"),
    [(ARCHIVES[0], 10, 16, 1), *((later, 13, 13, 5) for later in ARCHIVES[1:])],
    ids=[archive.parent.name for archive in ARCHIVES],
    indirect=["data"],
)
def test_recovered_cluster_has_the_indexes_and_the_id_of_its_release(
    data: Path, before: int, after: int, id_parts: int
) -> None:
    """``before`` and ``after`` count the digits of an index around the recovery."""
    store = replay(data / "recovered")
    assert len(str(store.get("second/kept").index)) == before
    assert len(str(store.get("third/kept").index)) == after
    stored = reload(data / "recovered")
    assert len(stored.cluster_id.split(".")) == id_parts
    assert len(str(stored.hard_state.current_term)) == 13
    assert [server.id for server in stored.snapshot.configuration.servers] == ["node0"]


# How the current code reads them.


@pytest.mark.medium
@pytest.mark.parametrize("name", [*DIRECTORIES, *BACKUPS, "journal", "journal.backup"])
def test_replaying_gives_the_original_keys_indexes_and_ttls(
    data: Path, name: str
) -> None:
    """The state also survives a snapshot that this version takes."""
    keys = expected(data / name)["keys"]
    replayed = replay(data / name)
    for store in (replayed, load(replayed.snapshot())):
        assert listing(store) == [[k["key"], k["value"], k["index"]] for k in keys]
        ttls = {each["key"]: store.ttl(each["key"]) for each in keys}
        assert ttls == pytest.approx(ttls_of(keys), abs=TTL_TOLERANCE)


@pytest.mark.medium
@pytest.mark.parametrize(
    "data",
    [archive for archive in ARCHIVES if archive.parent.name not in before("0.7.0")],
    ids=lambda archive: archive.parent.name,
    indirect=True,
)
def test_deletions_of_etcd_keys_are_read_from_a_snapshot(data: Path) -> None:
    """A record in an unknown format would be skipped without an error."""
    chunks = chunks_of(data / "snapshot")
    assert b"\0etcd deletions 1\n" in b"".join(chunks)
    store = load(chunks)
    span, before = span_of(b"first/", b"first0"), store.get("first/kept").index
    assert store.history.deletions.is_complete(span, before)
    deleted = {key for key, _ in store.history.deletions.since(span, before)}
    assert deleted == {
        f"{KEYS}first/{name}" for name in ("expired", "orphan", "revoked", "gone/1")
    }


@pytest.mark.medium
@pytest.mark.parametrize(
    "data",
    [archive for archive in ARCHIVES if archive.parent.name not in before("1.2.0")],
    ids=lambda archive: archive.parent.name,
    indirect=True,
)
def test_start_of_a_recovered_history_is_read_from_a_snapshot(data: Path) -> None:
    """A record in an unknown format would be skipped without an error."""
    chunks = chunks_of(data / "recovered")
    assert b"\0history start 1\n" in b"".join(chunks)
    store = replay(data / "recovered")
    before, after = (store.get(f"{name}/kept").index for name in ("second", "third"))
    assert before < store.history_start < after


@pytest.mark.medium
@pytest.mark.parametrize(
    "data",
    [archive for archive in ARCHIVES if archive.parent.name not in before("1.3.0")],
    ids=lambda archive: archive.parent.name,
    indirect=True,
)
def test_log_from_before_a_recovery_is_read_from_its_marker(data: Path) -> None:
    """A marker in an unknown format would be ignored without an error."""
    cluster_id, [log] = decode_recovery(
        MarkerFile(data / "recovered", "recovery").read()
    )
    assert cluster_id == reload(data / "recovered").cluster_id
    earlier = reload(data / "snapshot")
    assert log.cluster_id == earlier.cluster_id
    assert log.end.last_index >= log.committed.last_index > earlier.entries[-1].index
    assert log.starts


def keys_of(node: NodeProcess) -> list[dict[str, Any]]:
    return node.ask("GET", "/key?limit=1000").content["keys"]


def etcd_keys_of(node: NodeProcess) -> list[dict[str, Any]]:
    return call(node, "kv/range", {"key": "\0", "range_end": "\0"})["kvs"]


def retry(
    node: NodeProcess, method: str, path: str, body: str | None, token: str
) -> Any:
    with closing(HTTPConnection("127.0.0.1", node.http_port, DEADLINE)) as connection:
        connection.request(method, path, body, {"Idempotency-Key": token})
        response = connection.getresponse()
        assert response.status == 200
        return json.loads(response.read())


def assert_same_keys(
    found: list[dict[str, Any]], wanted: list[dict[str, Any]], *fields: str
) -> None:
    """Compare the names and TTLs of listed keys, and the given fields."""
    assert ttls_of(found) == pytest.approx(ttls_of(wanted), abs=TTL_TOLERANCE)
    for field in fields:
        assert [each[field] for each in found] == [each[field] for each in wanted]


def without_etcd(keys: list[dict[str, Any]]) -> list[dict[str, Any]]:
    """Leave out the keys that store etcd's data, which is checked through its API."""
    return [each for each in keys if not each["key"].startswith("etcd/")]


def assert_serves(node: NodeProcess, seen: dict[str, Any]) -> None:
    """Check that a node has what clients saw, and continues from there."""
    for *request, response in seen["retries"]:
        assert retry(node, *request) == response
    keys = without_etcd(keys_of(node))
    assert_same_keys(keys, without_etcd(seen["keys"]), "value", "index")
    assert etcd_keys_of(node) == seen["etcd"]
    for leased in (each for each in seen["etcd"] if "lease" in each):
        lease = call(node, "lease/timetolive", {"ID": leased["lease"], "keys": True})
        assert lease["keys"] == [leased["key"]]
        assert lease["TTL"] > lease["grantedTTL"] - TTL_TOLERANCE
    assert node.set(new="1").content["index"] > seen["index"]
    assert node.status()["term"] > seen["term"]


@pytest.mark.slow
@pytest.mark.parametrize("name", DIRECTORIES)
def test_node_serves_released_data_and_recognises_retried_requests(
    node: NodeProcess, data: Path, name: str
) -> None:
    seen = expected(data / name)
    (data / name).rename(node.data_dir)
    start(node)
    assert_serves(node, seen)
    if "cluster" in seen:
        assert node.status()["cluster"] == seen["cluster"]


@pytest.mark.release
@pytest.mark.slow
@pytest.mark.parametrize("name", ["snapshot", "recovered"])
def test_recovering_released_data_keeps_it_and_raises_its_indexes(
    node: NodeProcess, data: Path, name: str
) -> None:
    (data / name).rename(node.data_dir)
    members = data / "members.json"
    members.write_text(json.dumps([{"id": node.id, "raft": node.raft}]))
    subprocess.run(
        [sys.executable, "-m", "hraftd", "recover", "--yes", node.data_dir, members],
        check=True,
        env=environment({}),
        timeout=DEADLINE,
    )
    start(node)
    assert_serves(node, expected(data / name))


@pytest.mark.slow
@pytest.mark.parametrize("name", BACKUPS)
def test_released_backup_is_restored_into_a_new_cluster_with_higher_indexes(
    node: NodeProcess, data: Path, name: str
) -> None:
    """A restore never revives a lease, so the keys of leases are left out."""
    seen = expected(data / name)
    start(node)
    answer = node.ask("POST", "/restore?resume_ttls", (data / name).read_bytes())
    assert answer.status == 200, answer
    restored = without_etcd(keys_of(node))
    assert_same_keys(restored, without_etcd(seen["keys"]), "value")
    assert min(each["index"] for each in restored) > seen["index"]
    etcd = etcd_keys_of(node)
    assert min(each["mod_revision"] for each in etcd) > seen["index"]
    assert [(each["key"], each["value"]) for each in etcd] == [
        (each["key"], each["value"]) for each in seen["etcd"] if "lease" not in each
    ]
    # The backup's idempotency keys prevent these writes from being applied again.
    for *request, _ in seen["retries"]:
        retry(node, *request)
    assert_same_keys(without_etcd(keys_of(node)), restored, "value", "index")


def assert_replicates(
    member: Member[Inventory], node: NodeProcess, seen: dict[str, Any]
) -> None:
    """Check that a member has the object that was seen, and continues from there."""
    assert json.loads(member.read(msgspec.json.encode)) == seen["object"]
    assert member.call(Inventory.issue) == len(seen["object"]["serials"])
    assert node.get("beside") == "the object"
    assert node.set(new="1").content["index"] > seen["index"]


@pytest.mark.slow
def test_member_rebuilds_its_object_from_a_released_journal(
    node: NodeProcess, data: Path
) -> None:
    seen = expected(data / "journal")
    assert "in the log" in seen["object"]["articles"]
    (data / "journal").rename(node.data_dir)
    with member_at(node) as member:
        assert_replicates(member, node, seen)


@pytest.mark.slow
def test_member_rebuilds_its_object_from_a_released_backup(
    node: NodeProcess, data: Path
) -> None:
    backup = data / "journal.backup"
    with member_at(node) as member:
        member.call(Inventory.issue)
        answer = node.ask("POST", "/restore?allow_other_cluster", backup.read_bytes())
        assert answer.status == 200, answer
        assert_replicates(member, node, expected(backup))
