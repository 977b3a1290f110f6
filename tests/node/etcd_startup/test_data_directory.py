"""What a node does with etcd's files in its data directory."""

import os
import re
import shutil
import subprocess
import sys
from contextlib import closing
from itertools import count
from pathlib import Path
from types import SimpleNamespace

import pytest
from attrs import evolve

from hraftd.cli.etcd.sources import complete, parse_command_line
from hraftd.cli.etcd.translation import EtcdOptions
from hraftd.node.etcd_startup.data_directory import prepare_data_directory
from hraftd.node.kv.indexes import MAX_BUMPED_INDEX
from hraftd.node.listening import CannotStart
from hraftd.node.recovery import stopped_node
from hraftd.node.system import System
from hraftd.storage.database import Database
from hraftd.storage.database_file import DatabaseFile
from tests.etcd_api.etcd_files import database, key_value, log, position, restore
from tests.tools.processes import environment

DATA = Path("data")
ALONE = {"default": "http://localhost:2380"}
THREE = {name: f"http://{name}:1" for name in "abc"}
LISTED = "--initial-cluster=a=http://a:1,b=http://b:1,c=http://c:1"


def holding(value: bytes, key: bytes = b"k") -> bytes:
    return database(key={position(5): key_value(key, 5, value)})


@pytest.fixture(autouse=True)
def _empty_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def start(line: str = "", directory: Path = DATA, **changes: object) -> None:
    words = [f"--data-dir={directory}", *line.split()]
    options = EtcdOptions(complete(parse_command_line(words), {}))
    options.parseOptions([])
    prepare_data_directory(evolve(options.settings, **changes), System())


def files_in(directory: Path) -> dict[Path, bytes | None]:
    return {
        path.relative_to(directory): path.read_bytes() if path.is_file() else None
        for path in directory.rglob("*")
    }


def served() -> str:
    with stopped_node(DATA) as node:
        return node.store.get("etcd/key/k").value.partition("\n")[2]


def refusal(line: str = "", **changes: object) -> str:
    """Return why a start is refused, and check that it has changed nothing."""
    before = files_in(DATA)
    with pytest.raises(CannotStart) as raised:
        start(line, **changes)
    assert files_in(DATA) == before
    return str(raised.value)


def test_single_member_takes_the_name_and_address_of_its_flags() -> None:
    restore(DATA, holding(b"v"), log(ALONE))
    before = files_in(DATA)
    start("--name=x --initial-cluster=x=http://x:1 --initial-cluster-state=existing")
    assert served() == "v"
    assert files_in(DATA / "imported") == before
    with stopped_node(DATA) as node:
        assert [(it.id, it.raft) for it in node.configuration.voters] == [("x", "x:1")]
        assert node.last_index == 5


@pytest.mark.medium
def test_members_share_a_cluster_id_only_if_they_were_restored_alike() -> None:
    numbers = count()

    def cluster_id(name: str, value: bytes = b"v", token: int = 0) -> str:
        directory = Path(str(next(numbers)))
        restore(directory, holding(value), log(THREE, token))
        start(f"--name={name} {LISTED}", directory)
        with stopped_node(directory) as node:
            assert node.configuration.voter_ids == {*THREE}
            return node.cluster_id

    ids = cluster_id("a"), cluster_id("a", b"other"), cluster_id("a", token=9)
    assert len({*ids}) == 3
    assert cluster_id("b") == ids[0]


def test_member_that_is_restored_again_continues_with_later_terms() -> None:
    options = EtcdOptions(complete({"data-dir": str(DATA)}, {}))
    options.parseOptions([])
    terms = []
    for now in (2e9, 2e9 + 1):
        restore(DATA, holding(b"v"), log(ALONE))
        prepare_data_directory(options.settings, System(time_of_day=lambda t=now: t))
        with closing(Database(DATA, None)) as stored:
            terms.append(stored.open().hard_state.current_term)
        shutil.rmtree(DATA)
    assert terms[1] - terms[0] == 1000


@pytest.mark.parametrize(
    ("members", "line", "words"),
    [
        (THREE, "--name=d", "restored for a at a:1, b at b:1, c at c:1, but this"),
        (THREE, "--name=a --initial-advertise-peer-urls=http://b:1", "is a at b:1"),
        (ALONE, f"--name=a {LISTED}", "restored for a cluster of one"),
        (THREE | {"d/": "http://d:1"}, "--name=a", "not a valid node id"),
        (THREE | {"d": "unix://d"}, "--name=a", "another --initial-cluster"),
    ],
)
def test_flags_must_agree_with_the_restored_members(members, line, words) -> None:
    restore(DATA, holding(b"v"), log(members))
    assert words in refusal(line)


@pytest.mark.parametrize(
    ("data", "words"),
    [
        (holding(b"v")[:-1], "db is damaged (the file is truncated)"),
        (database(authUsers={b"u": b"\x0a\1u\x12\1?"}), "is not a bcrypt hash"),
        (holding(b"v", key=b"\n" * 1024), r"the key '\n\n"),
        (holding(bytes(1_600_000)), "--max-request-bytes"),
    ],
    ids=["damaged", "password", "key", "value"],
)
def test_unsuitable_snapshot_is_refused(data: bytes, words: str) -> None:
    restore(DATA, data, log(ALONE))
    assert words in refusal()


def test_advice_to_raise_the_quota_works() -> None:
    restore(DATA, holding(bytes(1_500_000)), log(ALONE))
    advice = re.search(r"--quota-backend-bytes \d+", refusal(quota=1_000_000))
    start(advice[0])
    assert len(served()) == 1_500_000


@pytest.mark.medium
def test_value_beyond_any_limit_is_not_blamed_on_a_flag() -> None:
    restore(DATA, holding(bytes(8 << 20)), log(ALONE))
    assert "delete or shorten" in refusal("--max-request-bytes=10485760")


def test_small_disk_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    restore(DATA, holding(b"v"), log(ALONE))
    monkeypatch.setattr(shutil, "disk_usage", lambda _: SimpleNamespace(free=1 << 20))
    assert "enlarge the disk" in refusal()


def test_node_without_the_flags_of_etcd_does_not_import() -> None:
    restore(DATA, holding(b"v"), log(ALONE))
    assert "start hraftd-etcd in it" in refusal(etcd=None)


def test_used_directory_is_refused_unless_a_node_has_long_been_there() -> None:
    restore(DATA, holding(b"v"), log(ALONE, is_used=True))
    assert "--skip-hash-check" in refusal()
    shutil.rmtree(DATA / "member/wal")
    assert "etcdctl snapshot save" in refusal()
    with closing(Database(DATA, "default")) as beside:
        beside.open()
    start()


@pytest.mark.medium
@pytest.mark.parametrize("is_used", [False, True])
def test_files_of_etcd_that_appear_after_an_import_are_not_ignored(is_used) -> None:
    restore(DATA, holding(b"old"), log(ALONE))
    start()
    restore(DATA, holding(b"new"), log(ALONE, is_used=is_used))
    assert "either may be the newer" in refusal()
    (DATA / "member").rename("elsewhere")
    start()
    assert served() == "old"


def test_earlier_import_is_never_overwritten() -> None:
    restore(DATA, holding(b"old"), log(ALONE))
    start()
    for path in DATA.glob("hraftd.*"):
        path.unlink()
    restore(DATA, holding(b"new"), log(ALONE))
    assert "into an empty directory" in refusal()


@pytest.mark.medium
@pytest.mark.skipif(os.name == "nt", reason="copies with cp")
def test_import_is_finished_after_a_crash_at_any_step() -> None:
    restore(DATA, holding(b"v" * 300_000), log(ALONE))
    original, copies = files_in(DATA), []

    def after_a_copy(step):
        def wrapper(*arguments, **keywords):
            # Another process copies, because closing the database would unlock it.
            copies.append(Path(f"crash{len(copies)}"))
            subprocess.run(["cp", "-r", DATA, copies[-1]], check=True)
            return step(*arguments, **keywords)

        return wrapper

    with pytest.MonkeyPatch.context() as patch:
        for owner, names in (
            (os, ("mkdir", "rename", "replace", "unlink", "fsync")),
            (DatabaseFile, ("execute",)),
        ):
            for name in names:
                patch.setattr(owner, name, after_a_copy(getattr(owner, name)))
        start()
    assert sum((it / "imported/member").exists() for it in copies) >= 4
    for copy in copies:
        shutil.rmtree(DATA)
        copy.rename(DATA)
        # Nothing of an incomplete database is used, not even the name.
        start("--initial-cluster-state=existing --name=renamed")
        assert len(served()) == 300_000
        assert files_in(DATA / "imported") == original


def test_unfinished_import_is_not_hidden_by_a_database_of_an_older_release() -> None:
    restore(DATA, holding(b"v"), log(ALONE))
    start()
    (DATA / "hraftd.sqlite3").rename(DATA / "imported/hraftd.sqlite3")
    with closing(Database(DATA, "default")) as empty:
        empty.open()
    assert "either may be the newer" in refusal()


@pytest.mark.medium
def test_other_nodes_do_not_load_the_code_for_snapshots() -> None:
    code = "import sys, hraftd.node; print(*sys.modules)"
    loaded = subprocess.check_output([sys.executable, "-c", code], env=environment({}))
    assert not re.search(rb"etcd_import|etcd_api\.snapshots|google\.protobuf", loaded)


def test_log_that_was_restored_elsewhere_is_moved_into_the_directory() -> None:
    restore(DATA, holding(b"v"), log(ALONE))
    elsewhere = (DATA / "member" / "wal").rename("elsewhere")
    [target] = re.findall(r"--wal-dir, .* move that directory to (\S+),", refusal())
    assert refusal().index("--wal-dir") < refusal().index("snapshot save")
    elsewhere.rename(target)
    start()
    assert served() == "v"


@pytest.mark.parametrize(
    ("revision", "is_bumped", "is_refused"),
    [
        (MAX_BUMPED_INDEX - 1, True, False),
        (MAX_BUMPED_INDEX, True, True),
        # No other restore of this snapshot would be lower.
        (MAX_BUMPED_INDEX, False, False),
    ],
)
def test_only_a_bump_is_refused_for_too_high_a_revision(
    revision: int, is_bumped: bool, is_refused: bool
) -> None:
    written = 5 if is_bumped else revision
    items, meta = {position(written): key_value(b"k", written, b"v")}, {}
    if is_bumped:
        items[position(revision)] = b""
        meta[b"scheduledCompactRev"] = position(revision)
    restore(DATA, database(key=items, meta=meta), log(ALONE))
    if is_refused:
        assert "a smaller --bump-revision" in refusal()
    else:
        start()
        assert served() == "v"
