"""``hraftd inspect`` and ``--backup`` read a backup file without a node."""

import gzip
import io
import json
import sqlite3
from contextlib import closing
from hashlib import blake2b
from pathlib import Path
from zipfile import ZipFile

import pytest
from twisted.internet.defer import Deferred
from twisted.internet.task import Clock

from hraftd.cli.arguments.parsing import read_options
from hraftd.cli.dispatch import perform, prepare
from hraftd.cli.exit_codes import CONDITION_FAILED, FAILED, USAGE, CommandError
from hraftd.cli.offline import backups
from hraftd.cli.offline.backups import BackupKeys, inspect
from hraftd.cli.output import Screen
from hraftd.common.backup_format import (
    BackupDamaged,
    BackupHeader,
    BackupReader,
    frame,
)
from hraftd.node.gateway.backups.contents import read_contents
from hraftd.node.kv.codec import encode_command
from hraftd.node.kv.commands import MarkedTransaction, Set, Timestamped
from hraftd.node.kv.records import INDEX_BYTES
from hraftd.node.kv.snapshot import DEADLINES, KEYS, encode_items
from hraftd.node.kv.snapshot_header import Header, encode_header
from hraftd.node.kv.store import KeyValueStore
from tests.cli import Terminal
from tests.released.stored import listing

RELEASED = Path(__file__).parent.parent / "released"
PAIRS = {"app/db/host": "h", "app/db/pört": "1\0", "app/name": "n", "apple": "fruit"}


def run(name: str, *arguments: str | Path) -> tuple[int, str]:
    """Return a command's status and output. Its clock can make no connections."""
    out = io.StringIO()
    screen = Screen(out, io.StringIO())
    statuses: list = []
    try:
        options = read_options(name, [*map(str, arguments)])
        if name == "inspect":
            return inspect(options, screen), out.getvalue()
        prepare(name, options, screen)
    except CommandError as error:
        return error.status, out.getvalue()
    running = Deferred.fromCoroutine(perform(name, options, screen, Clock()))
    running.addErrback(lambda failure: failure.value.status).addBoth(statuses.append)
    return statuses[0], out.getvalue()


def backup_of(chunks: list[bytes]) -> bytes:
    data = b"".join(chunks)
    header = BackupHeader("c1", 2, 1, len(data), blake2b(data, digest_size=32).digest())
    return header.encode() + b"".join(map(frame, chunks))


@pytest.fixture
def backup(tmp_path: Path) -> Path:
    store = KeyValueStore()
    store.apply(1, encode_command(Set(tuple(PAIRS.items()))))
    lock = MarkedTransaction((), (Set((("lock", "me"),), 30_000),))
    store.apply(2, encode_command(Timestamped(5000, lock)))
    path = tmp_path / "backup"
    path.write_bytes(backup_of([*store.snapshot()]))
    return path


def test_get_prints_a_key_for_an_import_unless_it_is_missing_or_expires(
    backup: Path,
) -> None:
    get = "get", "--backup", backup
    assert run(*get, "apple") == (0, "fruit\n")
    assert run(*get, "apple", "--export") == (0, '{"apple": "fruit"}\n')
    assert run(*get, "app", "--export") == (CONDITION_FAILED, "")
    assert run(*get, "lock", "--export") == (FAILED, "")
    found = json.loads(run(*get, "lock", "--json")[1])
    assert found == {"key": "lock", "value": "me", "index": 2, "ttl": 30}


def test_list_and_export_select_keys_as_in_a_cluster(backup: Path) -> None:
    options = "--after", "app/db/host", "--limit", "2", "--keys"
    assert run("list", "--backup", backup, *options) == (0, "app/db/pört\napp/name\n")
    _, exported = run("export", "app/db", "--backup", backup)
    assert json.loads(exported) == {"host": "h", "pört": "1\0"}
    _, listed = run("list", "lock", "--backup", backup, "--json")
    assert json.loads(listed)["ephemeral"] == "lock"


def test_page_ends_once_its_values_fill_a_block(
    backup: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    options = read_options("list", ["--backup", str(backup)])
    with closing(BackupKeys.load(options)) as keys:
        monkeypatch.setattr(backups, "_BLOCK_BYTES", len("h") + len("1\0"))
        page = Deferred.fromCoroutine(keys.read(None)).result
    assert ([it.value for it in page.items], page.more) == (["h", "1\0"], True)
    # The temporary file goes with the connection.
    with pytest.raises(sqlite3.ProgrammingError, match="closed"):
        keys.read(None).send(None)


@pytest.mark.parametrize("option", ["--wait=1s", "--level=local"])
def test_options_that_need_a_cluster_are_refused(backup: Path, option: str) -> None:
    assert run("get", "apple", "--backup", backup, option) == (USAGE, "")


@pytest.mark.parametrize("command", [("list", "--backup"), ("inspect",)])
def test_backup_that_cannot_be_read_is_an_error_and_not_an_empty_store(
    command: tuple[str, ...], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert run(*command, tmp_path / "missing") == (FAILED, "")
    assert run(*command, tmp_path) == (FAILED, "")
    monkeypatch.setattr("sys.stdin", None)
    assert run(*command, "-") == (USAGE, "")
    monkeypatch.setattr("sys.stdin", Terminal())
    assert run(*command, "-") == (USAGE, "")


def test_standard_input_is_needed_only_for_a_dash(
    backup: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("sys.stdin", None)
    assert run("get", "apple", "--backup", backup) == (0, "fruit\n")
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(backup.read_bytes())))
    assert run("get", "apple", "--backup", "-") == (0, "fruit\n")


def test_compressed_backup_is_recognized(backup: Path) -> None:
    backup.write_bytes(gzip.compress(backup.read_bytes()))
    with pytest.raises(CommandError, match="decompress it first"):
        inspect(read_options("inspect", [str(backup)]), Screen())


def chunk(header: Header, kind: bytes, record: bytes) -> bytes:
    return encode_header(header) + encode_items(kind, [(b"k", record)])


@pytest.mark.parametrize(
    ("chunks", "reason"),
    [
        ([], "number of keys"),
        ([chunk(Header(2), KEYS, bytes(INDEX_BYTES))], "number of keys"),
        ([chunk(Header(1, deadlines=1), KEYS, bytes(INDEX_BYTES))], "number of keys"),
        ([chunk(Header(1), KEYS, bytes(INDEX_BYTES - 1))], "truncated"),
        ([chunk(Header(0), b"Z", b"")], "unknown snapshot chunk type"),
    ],
)
def test_malformed_contents_are_refused(chunks: list[bytes], reason: str) -> None:
    with pytest.raises(BackupDamaged, match=reason):
        [*read_contents(iter(chunks))]


def test_optional_chunk_of_a_later_release_is_skipped() -> None:
    chunks = [chunk(Header(1), KEYS, bytes(INDEX_BYTES)), b"z anything"]
    assert [it.key for it in read_contents(iter(chunks))] == ["k"]


@pytest.mark.parametrize(("deadline", "left"), [(6500, 1.5), (4000, 0)])
def test_overdue_key_has_no_time_left(deadline: int, left: float) -> None:
    first = chunk(Header(0, deadlines=1, clock=5000), DEADLINES, deadline.to_bytes(8))
    assert [*read_contents(iter([first]))] == [("k", left)]


def test_backup_that_lacks_only_an_optional_chunk_is_truncated(backup: Path) -> None:
    optional = b"z anything"
    whole = backup_of([*KeyValueStore().snapshot(), optional])
    for data, status in (whole, 0), (whole.removesuffix(frame(optional)), FAILED):
        backup.write_bytes(data)
        assert run("inspect", backup)[0] == status


def test_backup_that_holds_a_key_twice_is_corrupt(backup: Path) -> None:
    store = KeyValueStore()
    store.apply(1, encode_command(Set((("apple", "1"), ("apply", "2")))))
    chunks = [chunk.replace(b"apply", b"apple") for chunk in store.snapshot()]
    backup.write_bytes(backup_of(chunks))
    with pytest.raises(CommandError, match="the backup is corrupt"):
        BackupKeys.load(read_options("list", ["--backup", str(backup)]))


def test_full_temporary_directory_is_an_error_and_not_a_shorter_list(
    backup: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    database = sqlite3.connect("")
    database.execute("PRAGMA max_page_count = 1")
    monkeypatch.setattr(sqlite3, "connect", lambda *_, **__: database)
    with closing(database), pytest.raises(CommandError, match=r"is full.*set TMPDIR"):
        BackupKeys.load(read_options("list", ["--backup", str(backup)]))


def test_inspect_counts_keys_and_bytes_by_prefix(backup: Path) -> None:
    in_db = len("app/db/hosthapp/db/pört1\0".encode())
    others = len("app/namen")
    assert json.loads(run("inspect", backup, "app", "--json")[1]) == {
        "cluster": "c1",
        "index": 2,
        "keys": 3,
        "bytes": in_db + others,
        "prefixes": [
            {"prefix": "app/db/", "keys": 2, "bytes": in_db},
            {"prefix": "app/", "keys": 1, "bytes": others},
        ],
    }


def test_inspect_prints_a_table_unless_no_key_matches(backup: Path) -> None:
    origin = "intact backup of cluster c1 at index 2\n"
    assert run("inspect", backup) == (
        0,
        f"{origin}5 keys, 51 bytes\n"
        "KEYS  BYTES  PREFIX\n"
        "   3     35  app/\n"
        "   2     16  (other)\n",
    )
    assert run("inspect", backup, "no") == (0, f"{origin}0 keys under no/, 0 bytes\n")


def test_inspect_counts_the_keys_of_too_many_prefixes_together(
    backup: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    store = KeyValueStore()
    keys = "a/1", "b/1", "b/2", "c/1", "d/1"
    store.apply(1, encode_command(Set(tuple((key, "") for key in keys))))
    backup.write_bytes(backup_of([*store.snapshot()]))
    monkeypatch.setattr(backups, "_MAX_PREFIXES", 2)
    rows = json.loads(run("inspect", backup, "--json")[1])["prefixes"]
    assert {it["prefix"]: it["keys"] for it in rows} == {"a/": 1, "b/": 2, "": 2}


def test_damage_to_any_byte_of_the_data_fails_without_output(backup: Path) -> None:
    intact = backup.read_bytes()
    start = intact.index(b"}\n") + 1
    damaged = [b"", intact[:20], intact + b"\0", backup_of([b"\xff newer format"])]
    for at in range(start, len(intact)):
        flipped = bytes([intact[at] ^ 1])
        damaged += intact[:at], intact[:at] + flipped + intact[at + 1 :]
    for number, data in enumerate(damaged):
        backup.write_bytes(data)
        command = [
            ("get", "apple", "--backup"),
            ("list", "--backup"),
            ("export", "app", "--backup"),
            ("inspect",),
        ][number // 2 % 4]
        assert run(*command, backup) == (FAILED, "")


@pytest.mark.medium
@pytest.mark.parametrize(
    "release", sorted(it.parent.name for it in RELEASED.glob("*/data.zip"))
)
def test_released_backups_show_the_keys_that_a_store_loads(
    release: str, tmp_path: Path
) -> None:
    for archive in (RELEASED / release).glob("*.zip"):
        with ZipFile(archive) as files:
            for name in files.namelist():
                if name.endswith(".backup"):
                    files.extract(name, tmp_path / archive.stem)
    extracted = [*tmp_path.rglob("*.backup")]
    assert extracted
    for backup in extracted:
        store = KeyValueStore()
        restoration = store.restore()
        for chunk in BackupReader().feed(backup.read_bytes()):
            restoration.add(chunk)
        restoration.finish()
        status, output = run("list", "--json", "--backup", backup)
        items = [json.loads(line) for line in output.split("\n")[:-1]]
        assert status == 0
        assert [[it["key"], it["value"], it["index"]] for it in items] == listing(store)
        assert [round((it["ttl"] or 0) * 1000) for it in items] == [
            store.left(it["key"]) for it in items
        ]
