"""Replacing the membership of a stopped node while keeping its data."""

import json
import re
import shutil
import sys
from contextlib import closing
from hashlib import blake2b
from typing import TYPE_CHECKING, Any

import pytest

from hraftd.cli.offline.members_file import read_members
from hraftd.common.markers import MarkerFile
from hraftd.common.spelling import EITHER, NATIVE
from hraftd.common.tuning import Tuning
from hraftd.interfaces import StorageError
from hraftd.node.kv.accounts import Accounts
from hraftd.node.kv.codec import encode_command
from hraftd.node.kv.commands import (
    BackupChunk,
    Delete,
    KeepHistory,
    RequireVersion,
    Set,
    SetAccounts,
    Timestamped,
)
from hraftd.node.kv.indexes import MAY_BE_LOST
from hraftd.node.kv.scopes import Scope
from hraftd.node.kv.store import KeyValueStore, Versioned
from hraftd.node.recovery import CannotRecover, stopped_node
from hraftd.raft.configuration import Configuration, Server, Suffrage
from hraftd.raft.messages import Entry, HardState, NoOp, Piece, Snapshot
from hraftd.server.identity.comparison import LogRanking
from hraftd.server.snapshots.lifecycle import restore_stored
from hraftd.storage.database import Database
from tests.tools.disks import (
    CLUSTER,
    FILE,
    MARK,
    NODE,
    WAL,
    change,
    crash_image,
    reload,
)

if TYPE_CHECKING:
    from pathlib import Path

    from hraftd.interfaces import PersistentState

OLD = Configuration(
    tuple(Server(f"node{n}", f"old:1200{n}", f"old:1100{n}") for n in range(3))
)
#: A configuration that may never have been committed.
UNCOMMITTED = Configuration((*OLD.servers, Server("node3", "old:12003")))
NEW = [
    Server("copy", "new:12001", "", Suffrage.NONVOTER),
    Server(NODE, "new:12000", "new:11000"),
]
ALONE = [Server(NODE, "new:12000")]
#: The data comes from the first voter, whatever the order of the ids.
OTHER_FIRST = [Server("other", "new:12002"), *NEW]

#: After a recovery, indexes count the time since 2026, and terms the time since 1970.
START_OF_2026 = 1_767_225_600
INDEXES_PER_SECOND, TERMS_PER_SECOND = 10**5, 1000

#: A time in 2027, and the index and the term that belong to it.
NOW = 1_800_000_000
INDEX, TERM = (NOW - START_OF_2026) * INDEXES_PER_SECOND, NOW * TERMS_PER_SECOND


def put(index: int, term: int, **values: str) -> Entry:
    return Entry(index, term, encode_command(Set(tuple(values.items()))))


LOG = (
    Entry(1, 1, OLD),
    Entry(2, 1, NoOp()),
    put(3, 1, a="1", b="1"),
    put(4, 1, b="2"),
    Entry(5, 2, encode_command(Delete("a"))),
    Entry(6, 2, UNCOMMITTED),
    put(7, 3, c="3"),
)
#: The position of the last entry, and the term that the node has seen since.
LAST_TERM, LAST_INDEX, CURRENT_TERM = 3, 7, 4
#: The result of applying the whole log.
STATE = {"b": Versioned("2", 4), "c": Versioned("3", 7)}


def filled(database: Database) -> Database:
    database.open()
    database.write(HardState(CURRENT_TERM, "node2"), LOG, CLUSTER)
    return database


def compacted(database: Database, last_index: int, trailing_entries: int) -> None:
    """Replace the log up to an index with a snapshot."""
    store = KeyValueStore()
    for entry in LOG[:last_index]:
        if isinstance(entry.payload, bytes):
            store.apply(entry.index, entry.payload)
    [piece] = store.snapshot()
    database.write_piece(Piece(0, piece))
    snapshot = Snapshot(
        last_index, LOG[last_index - 1].term, OLD, len(piece), digest(piece)
    )
    database.compact(snapshot, trailing_entries, 2**20)


def digest(content: bytes) -> bytes:
    return blake2b(content, digest_size=32).digest()


@pytest.fixture
def data_dir(tmp_path: Path) -> Path:
    with closing(filled(Database(tmp_path / "data", NODE))):
        return tmp_path / "data"


def state_of(stored: PersistentState) -> dict[str, Versioned]:
    """Return the contents of a node's store before it hears from a leader."""
    store = KeyValueStore()
    restore_stored(stored, store)
    held = {key: versioned for key in "abc" if (versioned := store.get(key))}
    assert len(store) == len(held)
    return held


def contents(directory: Path) -> dict[str, bytes]:
    return {path.name: path.read_bytes() for path in sorted(directory.iterdir())}


# The members file.


def members_of(tmp_path: Path, document: object) -> list[Server]:
    file = tmp_path / "members.json"
    file.write_text(json.dumps(document), "utf-8")
    return read_members(file)


def test_members_file_is_parsed_and_members_are_voters_by_default(
    tmp_path: Path,
) -> None:
    """The HTTP address is optional. Addresses have the usual syntax."""
    assert members_of(
        tmp_path,
        [
            {"id": "b", "raft": ":12001"},
            {"id": "a", "raft": "a.example:12000", "http": "[::1]:1", "voter": True},
            {"id": "ж", "raft": "10.0.0.1:12000", "voter": False},
        ],
    ) == [
        Server("b", "localhost:12001"),
        Server("a", "a.example:12000", "[::1]:1"),
        Server("ж", "10.0.0.1:12000", "", Suffrage.NONVOTER),
    ]


A: dict[str, Any] = {"id": "a", "raft": "a:1"}


@pytest.mark.medium
@pytest.mark.parametrize(
    ("document", "why"),
    [
        (A, "expected a JSON list"),
        (None, "expected a JSON list"),
        ([], "must be a voter"),
        ([A | {"voter": False}], "must be a voter"),
        (["a"], "with the string fields id and raft"),
        ([{"id": "a"}], "with the string fields id and raft"),
        ([{"raft": "a:1"}], "with the string fields id and raft"),
        ([{"id": 1, "raft": "a:1"}], "with the string fields id and raft"),
        ([{"id": "a", "raft": None}], "with the string fields id and raft"),
        ([A | {"http": None}, {}], "with the string fields id and raft"),
        ([A | {"http": 1}], "http field of a must be a string"),
        ([A | {"voter": "yes"}], "voter field of a must be true or false"),
        ([A | {"suffrage": "voter"}], "a has the unknown field 'suffrage'"),
        ([A | {"id": "a/b"}], "'a/b' is not a valid node id"),
        ([A | {"raft": "a"}], "address of a: invalid address 'a'"),
        (
            [A | {"http": "[::]:1"}],
            "address of a: cannot connect to the wildcard address",
        ),
        ([A | {"http": "a:1"}], "a uses a:1 as both its raft and its http address"),
        ([A, A | {"raft": "b:1"}], "a is listed twice"),
        ([A, A | {"id": "b"}], "a:1 is used by both a and b"),
        ([A, {"id": "b", "raft": "b:1", "http": "a:1"}], "a:1 is used by both a and b"),
    ],
)
def test_invalid_member_list_is_refused_with_the_reason(
    tmp_path: Path, document: object, why: str
) -> None:
    with pytest.raises(CannotRecover) as refused:
        members_of(tmp_path, document)
    [line] = str(refused.value).splitlines()
    assert line.startswith(f"{tmp_path / 'members.json'} is invalid: ")
    assert why in line


@pytest.mark.parametrize(
    ("content", "why"),
    [
        (b"", "is not JSON"),
        (b"[", "is not JSON"),
        (b'[{"id": "a", "raft": "a:1"}] more', "is not JSON"),
        (b'[{"id": "\xe9", "raft": "a:1"}]', "is not valid UTF-8; save it as UTF-8"),
        (b"[" * 200_000, "levels deep"),
        (b'[{"id": "a", "raft": "a:1"}] /* open', "the comment is not closed"),
        (b'[{"id": "a", "id": "b", "raft": "a:1"}]', "a duplicate field"),
    ],
)
def test_members_file_with_malformed_json_is_refused(
    tmp_path: Path, content: bytes, why: str
) -> None:
    file = tmp_path / "members.json"
    file.write_bytes(content)
    with pytest.raises(CannotRecover, match=why) as refused:
        read_members(file)
    assert len(str(refused.value).splitlines()) == 1


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_members_file_may_use_windows_encodings(tmp_path: Path, encoding: str) -> None:
    """Notepad and PowerShell add a byte order mark, or write UTF-16."""
    file = tmp_path / "members.json"
    text = '[{"id": "a\u00fc",\r\n "raft": "http://a:1/"}]\r\n'
    file.write_bytes(text.encode(encoding))
    assert read_members(file) == [Server("a\u00fc", "a:1")]


def test_members_file_may_have_comments_and_trailing_commas(tmp_path: Path) -> None:
    file = tmp_path / "members.json"
    file.write_text('// Source:\n[{"id": "a", "raft": "http://a:1",}, /* {} */ ]')
    assert read_members(file) == [Server("a", "a:1")]


def test_unreadable_members_file_is_refused(tmp_path: Path) -> None:
    """The path may be missing, or be a directory."""
    with pytest.raises(CannotRecover, match=r"cannot read .*nothing: No such file"):
        read_members(tmp_path / "nothing")
    with pytest.raises(CannotRecover, match="cannot read"):
        read_members(tmp_path)


# The data of a stopped node.


def test_recovery_uses_the_whole_log_and_the_latest_configuration(
    data_dir: Path,
) -> None:
    """Uncommitted entries count too."""
    with stopped_node(data_dir) as node:
        assert (node.id, node.cluster_id) == (NODE, CLUSTER)
        assert (node.last_index, node.last_term) == (7, 3)
        assert node.configuration == UNCOMMITTED
        assert {key: node.store.get(key) for key in "bc"} == STATE
        assert len(node.store) == 2


@pytest.mark.medium
@pytest.mark.parametrize(
    ("last_index", "trailing"), [(0, 0), (4, 0), (4, 2), (5, 100), (7, 0), (7, 3)]
)
def test_recovered_node_keeps_all_data_and_gets_the_new_members_and_a_higher_term(
    tmp_path: Path, last_index: int, trailing: int
) -> None:
    """
    No log remains that could name other members. It does not matter how much of the
    state was in a snapshot before.
    """
    with closing(filled(Database(tmp_path, NODE))) as database:
        if last_index:
            compacted(database, last_index, trailing)
    with stopped_node(tmp_path) as node:
        assert node.configuration == (OLD if last_index == 7 else UNCOMMITTED)
        node.replace_members(NEW, NOW)
    stored = reload(tmp_path)
    assert stored.snapshot is not None
    assert stored.snapshot.configuration == Configuration(tuple(NEW))
    assert (stored.snapshot.last_index, stored.snapshot.last_term) == (INDEX, TERM)
    assert stored.entries == ()
    assert stored.hard_state == HardState(TERM)
    assert re.fullmatch(
        rf"{CLUSTER}\.{LAST_TERM}\.{LAST_INDEX}\.{INDEX}\.[0-9a-f]{{8}}",
        stored.cluster_id,
    )
    assert state_of(stored) == STATE


def append(data_dir: Path, command: Any) -> None:
    with closing(Database(data_dir, NODE)) as database:
        database.open()
        entry = Entry(LAST_INDEX + 1, LAST_TERM, encode_command(command))
        database.write(None, (entry,), None)


def test_lasting_history_is_incomplete_before_a_recovery(data_dir: Path) -> None:
    """The lost majority may have committed changes that this node never saw."""
    append(data_dir, KeepHistory("app/", True, NOW))
    with stopped_node(data_dir) as node:
        node.replace_members(ALONE, NOW)
    with stopped_node(data_dir) as node:
        assert node.store.lasting.complete_after(Scope("app/")).at == INDEX


@pytest.mark.parametrize("trace", ["none", "marker", "key", "users"])
def test_advice_names_etcds_flags_only_if_the_node_may_use_them(
    data_dir: Path, trace: str
) -> None:
    match trace:
        case "marker":
            MarkerFile(data_dir, "etcd-flags").write()
        case "key":
            append(data_dir, Set((("etcd/k", "v"),)))
        case "users":
            append(data_dir, SetAccounts(Accounts(revision=2)))
    with stopped_node(data_dir) as node:
        assert node.spelling is (NATIVE if trace == "none" else EITHER)


def recovered(data_dir: Path, members: list[Server], now: float) -> tuple[int, int]:
    """Recover a node, and return the index and the term that clients see next."""
    with stopped_node(data_dir) as node:
        node.replace_members(members, now)
    with stopped_node(data_dir) as node:
        index = node.client_index
    return index, reload(data_dir).hard_state.current_term


@pytest.mark.medium
@pytest.mark.parametrize("members", [ALONE, NEW])
def test_later_recovery_of_a_copied_directory_gives_a_higher_index_and_term(
    data_dir: Path, tmp_path: Path, members: list[Server]
) -> None:
    recovered(data_dir, members, NOW)
    copy = shutil.copytree(data_dir, tmp_path / "copy")
    index, term = recovered(data_dir, members, NOW + 1)
    assert recovered(copy, members, NOW + 2) == (
        index + INDEXES_PER_SECOND,
        term + TERMS_PER_SECOND,
    )


@pytest.mark.medium
def test_recovery_increases_the_index_and_term_even_if_the_clock_is_wrong(
    data_dir: Path,
) -> None:
    assert recovered(data_dir, ALONE, now=60) == (7 + 10**9, 4 + 10**6)
    index, term = recovered(data_dir, ALONE, NOW)
    assert recovered(data_dir, ALONE, NOW - 3600) == (index + 10**9, term + 10**6)


def test_recovery_continues_after_the_indexes_of_a_restore(data_dir: Path) -> None:
    """The restore is ahead of the clock, and its offset is not added a second time."""
    [piece] = KeyValueStore().snapshot()
    restore = [
        Entry(
            LAST_INDEX + 1 + number,
            CURRENT_TERM,
            encode_command(BackupChunk(f"r+{INDEX}", number, data)),
        )
        for number, data in enumerate((piece, b""))
    ]
    with closing(Database(data_dir, NODE)) as database:
        database.open()
        database.write(None, restore)
    index, _ = recovered(data_dir, ALONE, NOW)
    assert index == INDEX + restore[-1].index + MAY_BE_LOST


@pytest.mark.parametrize("members", [NEW, ALONE])
def test_two_recoveries_of_one_copy_at_the_same_time_get_different_ids(
    data_dir: Path, tmp_path: Path, members: list[Server]
) -> None:
    other = shutil.copytree(data_dir, tmp_path / "other")
    for directory in (data_dir, other):
        recovered(directory, members, NOW)
    assert len({CLUSTER, reload(data_dir).cluster_id, reload(other).cluster_id}) == 3


def test_member_that_is_not_the_source_keeps_its_data_and_cannot_lead(
    data_dir: Path,
) -> None:
    assert recovered(data_dir, OTHER_FIRST, NOW) == (LAST_INDEX, CURRENT_TERM)
    stored = reload(data_dir)
    assert stored.cluster_id == f"{CLUSTER}.{LAST_TERM}.{LAST_INDEX}"
    assert stored.snapshot.configuration.voter_ids == {"other"}
    assert state_of(stored) == STATE


@pytest.mark.medium
def test_repeated_recovery_does_not_make_the_data_look_newer(data_dir: Path) -> None:
    """An operator who corrects the file can still tell which node to list first."""
    for number, members in enumerate((NEW, NEW, OTHER_FIRST, OTHER_FIRST, ALONE)):
        recovered(data_dir, members, NOW + number)
        with stopped_node(data_dir) as node:
            assert node.position == (LAST_TERM, LAST_INDEX)
            index = node.last_index
    with closing(Database(data_dir, NODE)) as database:
        term = database.open().hard_state.current_term
        database.write(None, [put(index + 1, term, a="new")])
    with stopped_node(data_dir) as node:
        assert node.position == (term, index + 1)


@pytest.mark.parametrize("can_record", [True, False])
def test_recovered_node_can_prove_that_it_has_its_former_data(
    data_dir: Path, can_record: bool
) -> None:
    """A failure to record the proof does not fail the recovery."""
    with stopped_node(data_dir) as node:
        former = node.log
    if not can_record:
        MarkerFile(data_dir, "recovery").path.mkdir()
    recovered(data_dir, ALONE, NOW)
    with stopped_node(data_dir) as node:
        ranking = LogRanking({"former": former, "recovered": node.log})
        assert node.log.cluster_id == node.cluster_id != former.cluster_id
    assert ranking.at_risk("recovered") == ([] if can_record else ["former"])


def test_recovering_a_member_undoes_its_unused_recovery_as_a_source(
    data_dir: Path,
) -> None:
    recovered(data_dir, ALONE, NOW)
    with closing(Database(data_dir, NODE)) as database:
        database.open()
        database.note_committed(INDEX)
    assert recovered(data_dir, OTHER_FIRST, NOW + 1) == (INDEX, TERM)
    stored = reload(data_dir)
    assert stored.hard_state.votes_from == 0
    assert (stored.snapshot.last_term, stored.snapshot.last_index) == (
        LAST_TERM,
        LAST_INDEX,
    )
    assert state_of(stored) == STATE


@pytest.mark.medium
def test_recovered_cluster_that_has_run_looks_newer_only_after_a_write(
    data_dir: Path,
) -> None:
    recovered(data_dir, ALONE, NOW)
    idle = NoOp(), encode_command(RequireVersion(4)), encode_command(Timestamped(5))
    for number, payload in enumerate((*idle, encode_command(Delete("b"))), 1):
        with closing(Database(data_dir, NODE)) as database:
            database.open()
            database.write(None, [Entry(INDEX + number, TERM, payload)])
        with stopped_node(data_dir) as node:
            assert node.has_writes_since_recovery == (payload not in idle)
            later = TERM, INDEX + number
            assert node.position == (
                (LAST_TERM, LAST_INDEX) if payload in idle else later
            )


@pytest.mark.medium
def test_recovery_that_crashes_at_any_step_changes_nothing_and_can_be_repeated(
    data_dir: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    before = reload(data_dir)
    images: list[Path] = []
    write = Database.write

    def write_after_image(*arguments: Any, **more: Any) -> None:
        images.append(crash_image(data_dir, tmp_path / f"image {len(images)}"))
        write(*arguments, **more)

    monkeypatch.setattr(Database, "write", write_after_image)
    with stopped_node(data_dir, Tuning(chunk_keys=1)) as node:
        node.replace_members(NEW, NOW)
    monkeypatch.undo()
    # One write for each of the two keys, two for etcd's revision, one for the history's
    # start, and one to finish.
    assert len(images) == 6
    for image in images:
        assert reload(image) == before
        with stopped_node(image) as node:
            node.replace_members(NEW, NOW)
        assert state_of(reload(image)) == STATE


# Refusals.


def refusal_of(data_dir: Path) -> str:
    """Return the error message with which a directory is refused."""
    with (
        pytest.raises((CannotRecover, StorageError)) as refused,
        stopped_node(data_dir),
    ):
        pass
    [line] = str(refused.value).splitlines()
    return line


def test_recovery_refuses_a_running_node_without_disturbing_it(tmp_path: Path) -> None:
    with closing(filled(Database(tmp_path, NODE))) as database:
        assert refusal_of(tmp_path) == (
            f"{tmp_path / FILE} is in use by another process; stop the node first"
        )
        database.write(None, [put(8, 4, a="8")], None)
    assert len(reload(tmp_path).entries) == 8


def test_recovery_creates_nothing_if_there_is_no_data_directory(tmp_path: Path) -> None:
    (tmp_path / "file").write_text("")
    (tmp_path / "empty").mkdir()
    for name in ("missing", "file", "empty"):
        assert "is not a node's data directory" in refusal_of(tmp_path / name)
    assert not (tmp_path / "missing").exists()
    assert [*(tmp_path / "empty").iterdir()] == []


@pytest.mark.skipif(sys.platform == "win32", reason="there such a file is not there")
def test_unreadable_data_directory_is_refused_with_the_system_error(
    tmp_path: Path,
) -> None:
    assert ": File name too long" in refusal_of(tmp_path / ("x" * 300))


def test_recovery_refuses_a_node_that_never_joined_or_has_no_log(
    tmp_path: Path,
) -> None:
    for cluster_id, log in ((None, ()), (CLUSTER, ()), (None, LOG)):
        data_dir = tmp_path / f"{cluster_id} {len(log)}"
        with closing(Database(data_dir, NODE)) as database:
            database.open()
            database.write(HardState(1), log, cluster_id)
        assert "was never a member of a cluster" in refusal_of(data_dir)


@pytest.mark.parametrize("content", [b"", b"not SQLite" * 1000])
def test_damaged_database_is_reported_and_left_unchanged(
    data_dir: Path, content: bytes
) -> None:
    (data_dir / FILE).write_bytes(content)
    assert "is damaged" in refusal_of(data_dir)
    assert contents(data_dir) == {FILE: content}


def test_recovery_refuses_a_log_with_an_unknown_command(data_dir: Path) -> None:
    """An entry that this version cannot apply must not be skipped."""
    with closing(Database(data_dir, NODE)) as database:
        database.open()
        database.write(None, [Entry(8, 4, b"X")], None)
    assert "entry 8 in" in (line := refusal_of(data_dir))
    assert "newer hraftd" in line


def test_recovery_refuses_the_database_file_of_a_killed_node_until_told_otherwise(
    tmp_path: Path,
) -> None:
    original, copy = tmp_path / "original", tmp_path / "copy"
    filled(Database(original, NODE)).close()
    with closing(Database(original, NODE)) as database:
        database.open()
        database.write(None, [put(LAST_INDEX + 1, LAST_TERM, lost="1")])
        copy.mkdir()
        shutil.copy(original / FILE, copy)
    with pytest.raises(StorageError, match="does not match"), stopped_node(copy):
        pass
    change(copy, "PRAGMA journal_mode = WAL")
    with stopped_node(copy) as node:
        assert node.last_index == LAST_INDEX


@pytest.mark.medium
@pytest.mark.parametrize("size", [1, 5_000_000], ids=["same-wal", "next-wal"])
def test_recovery_explains_a_sync_mark_that_was_copied_last(
    tmp_path: Path, size: int
) -> None:
    original, copy = tmp_path / "original", tmp_path / "copy"
    with closing(filled(Database(original, NODE))) as database:
        shutil.copytree(original, copy)
        database.write(None, [put(LAST_INDEX + 1, LAST_TERM, lost="x" * size)])
        shutil.copy(original / MARK, copy)
    before = contents(copy)
    assert f"delete {copy / MARK} and run this" in (line := refusal_of(copy))
    assert "damaged" not in line
    assert contents(copy) == before
    # Deleting the mark would not help if anything else were wrong.
    broken = shutil.copytree(copy, tmp_path / "broken")
    with (broken / WAL).open("r+b") as wal:
        wal.seek(100)
        wal.write(b"damage")
    assert "is damaged" in refusal_of(broken)
    (copy / MARK).unlink()
    with stopped_node(copy) as node:
        assert node.last_index == LAST_INDEX


def test_recovery_of_a_young_nodes_database_file_points_to_its_lost_wal(
    tmp_path: Path,
) -> None:
    original, copy = tmp_path / "original", tmp_path / "copy"
    copy.mkdir()
    with closing(filled(Database(original, NODE))):
        shutil.copy(original / FILE, copy)
    change(copy, "PRAGMA journal_mode = WAL")
    assert "all of its data was in a -wal file that is missing" in refusal_of(copy)


def test_recovery_changes_no_file_until_it_is_confirmed(tmp_path: Path) -> None:
    stopped = tmp_path / "stopped"
    with closing(filled(Database(stopped, NODE))):
        killed = crash_image(stopped, tmp_path / "killed")
        merged = crash_image(stopped, tmp_path / "merged")
    change(merged, "PRAGMA wal_checkpoint")
    for directory in stopped, killed, merged:
        before = contents(directory)
        with stopped_node(directory) as node:
            assert node.last_index == LAST_INDEX
        assert contents(directory) == before


def test_recovery_warns_about_files_that_it_cannot_verify(tmp_path: Path) -> None:
    with closing(filled(Database(tmp_path / "original", NODE))):
        killed = crash_image(tmp_path / "original", tmp_path / "killed")
        merged = crash_image(tmp_path / "original", tmp_path / "merged")
    with stopped_node(killed) as node:
        assert node.storage_warnings == []
    change(merged, "PRAGMA wal_checkpoint")
    with stopped_node(merged) as node:
        [warning] = node.storage_warnings
        assert warning.startswith("cannot verify")
