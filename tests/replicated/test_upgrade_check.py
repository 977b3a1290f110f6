"""``check_upgrade`` gives the verdict of a real member, and leaves the data alone."""

import decimal
import json
import shutil
import sys
import tracemalloc
import warnings
from dataclasses import dataclass, field
from pathlib import Path
from types import ModuleType

import msgspec
import pytest
from twisted.internet.defer import succeed

from hraftd.replicated import CannotStart, Closed
from hraftd.replicated.testing import check_upgrade
from tests.integration.secure import run
from tests.released.inventory import Inventory
from tests.replicated.members import hraftd, members, voters
from tests.tools.processes import until

__all__ = ["members"]

slow = pytest.mark.slow

PROGRAM = """
from dataclasses import dataclass, field
from decimal import Decimal
from enum import Enum, auto
from hraftd.replicated import command

class State(Enum):
    FREE = auto()
    PAID = auto()

@dataclass
class Seat:
    state: State = State.FREE
    price: str = "0"

@dataclass
class Hall:
    seats: dict[str, Seat] = field(default_factory=dict)
    last: State = State.FREE
    share: str = ""

    @command
    def sell(self, name: str) -> None:
        self.seats[name] = Seat(State.PAID, "1.5")
        self.last = State.PAID
        self.share = str(Decimal(1) / 3)
"""

#: By name, some text of the program and its replacement.
EDITS = {
    "none": ("", ""),
    "new field": ('    share: str = ""', '    share: str = ""\n    note: str = "new"'),
    "enum member": ("    PAID = auto()", "    HELD = auto()\n    PAID = auto()"),
    "renamed field": ("price", "cost"),
    "command": ('"1.5"', '"2.5"'),
    "required parameter": ("name: str)", "name: str, row: int)"),
    "renamed class": ("class Hall", "class Hall2"),
}


@pytest.fixture
def version(tmp_path, monkeypatch):
    """Return a function that returns the replicated class after one of the edits."""

    def version(edit, addition=""):
        source = PROGRAM.replace(*EDITS[edit]) + addition
        module, path = ModuleType("program"), tmp_path / f"{edit}.py"
        monkeypatch.setitem(sys.modules, "program", module)
        path.write_text(source)
        exec(compile(source, str(path), "exec"), vars(module))
        return getattr(module, "Hall", None) or module.Hall2

    return version


def files_in(directory):
    return {path: path.read_bytes() for path in directory.iterdir()}


def checked(cls, path):
    """Return the text of the object that the check returns, or of its error."""
    try:
        with warnings.catch_warnings(action="error"):
            warnings.filterwarnings("ignore", "the code of")
            return repr(check_upgrade(cls, path))
    except AssertionError as error:
        return str(error)


def started(members, cls, name="a"):
    """Return the text of a real member's object, or the reason why it stops."""
    try:
        return members.start(cls, name).read(repr)
    except (Closed, CannotStart) as error:
        return str(error).removeprefix(f"{name} has stopped: ")


def crash(members, name="a"):
    """Stop a member, and put back the files that it had while it was running."""
    directory = members.folder / name
    # In this order, a write that happens meanwhile does no harm.
    paths = [directory / f"hraftd.sqlite3{end}" for end in ("-synced", "", "-wal")]
    contents = {path: path.read_bytes() for path in paths}
    members.stop(name)
    for path, content in contents.items():
        path.write_bytes(content)


def until_reported(member):
    """Wait until the member's checksums of all calls so far are in its log."""
    service = member._service
    until(lambda: not service.replica.checkpointer.bytes_since, "it has a checkpoint")
    comparisons = service._checksum_reports
    until(lambda: comparisons.own in comparisons._reports.values(), "it has reported")


@slow
@pytest.mark.parametrize("edit", EDITS)
@pytest.mark.parametrize("ending", ["clean stop", "crash", "crash after a report"])
def test_verdict_is_that_of_a_member_that_is_alone(members, version, ending, edit):
    old = version("none")
    member = members.start(old, "a")
    if ending == "crash":
        member._service._is_checkpoint_due = lambda: False
    member.call(old.sell, "1")
    if ending == "crash after a report":
        until_reported(member)
    members.stop("a") if ending == "clean stop" else crash(members)
    new, before = version(edit), files_in(members.folder / "a")
    verdict = checked(new, members.folder / "a")
    assert files_in(members.folder / "a") == before
    assert verdict == started(members, new)
    if edit in ("none", "new field"):
        assert verdict.startswith("Hall(seats={'1': Seat(")
    elif edit == "enum member" or (edit == "command" and ending != "clean stop"):
        assert not verdict.startswith("Hall(")


@slow
@pytest.mark.parametrize("edit", ["new field", "enum member", "required parameter"])
def test_verdict_is_that_of_a_member_of_a_running_cluster(
    members, version, tmp_path, edit
):
    old, backup = version("none"), tmp_path / "backup"
    first = members.start(old, "a")
    cluster = [first, *(members.start(old, name, first) for name in "bc")]
    until(lambda: voters(first) == len(cluster), "all are voters")
    for member in cluster:
        member.call(old.sell, member.id)
    until_reported(first)
    assert hraftd("backup", backup, "--endpoint", first.address).returncode == 0
    members.stop("c")
    new = version(edit)
    verdict = checked(new, members.folder / "c")
    assert verdict == started(members, new, "c")
    assert verdict.startswith("Hall(") == (edit == "new field")
    assert checked(new, backup).startswith("Hall(") == (edit == "new field")


@pytest.fixture
def stopped(members, version):
    """Return the directory of a member that sold a seat, and stopped cleanly."""
    old = version("none")
    members.start(old, "a").call(old.sell, "1")
    members.stop("a")
    return members.folder / "a"


@slow
def test_error_names_every_path_and_its_advice_works(stopped, version):
    with pytest.raises(AssertionError) as raised:
        check_upgrade(version("enum member"), stopped)
    message, _, advice = str(raised.value).partition("deliberate, set ")
    assert "last" in message
    assert "seats[].state" in message
    switch = "    " + advice.removesuffix(" in the class")
    # The command names the member whose value has changed.
    with pytest.warns(UserWarning, match="sell was changed"):
        hall = check_upgrade(version("enum member", switch), stopped)
    assert hall.last.name == "HELD"


@slow
def test_edited_command_is_reported(members, version):
    old, backup = version("none"), members.folder / "backup"
    member = members.start(old, "a")
    member.call(old.sell, "1")
    until_reported(member)
    members.stop("a")
    member = members.start(old, "a")
    member.read(repr)
    run("backup", "--endpoint", member.address, str(backup))
    members.stop("a")
    for path in backup, members.folder / "a":
        with pytest.warns(UserWarning, match=r"Hall\.sell was changed.*@retired"):
            check_upgrade(version("command"), path)
        with warnings.catch_warnings(action="error"):
            check_upgrade(version("new field"), path)


@slow
def test_edited_command_is_only_reported_if_a_backup_has_unchecked_calls(
    members, version
):
    old, backup = version("none"), members.folder / "backup"
    member = members.start(old, "a")
    member._service._is_checkpoint_due = lambda: False
    # A backup keeps the calls that arrive after its checkpoint.
    member._service.prepare_backup = lambda: succeed(None)
    member.call(old.sell, "1")
    run("backup", "--endpoint", member.address, str(backup))
    with pytest.warns(UserWarning, match=r"Hall\.sell was changed"):
        check_upgrade(version("command"), backup)
    with pytest.raises(AssertionError, match="row"):
        check_upgrade(version("required parameter"), backup)


@slow
def test_commands_run_with_the_default_decimal_context(members, version):
    cls = version("none")
    member = members.start(cls, "a")
    member.call(cls.sell, "1")
    share = member.read(lambda hall: hall.share)
    crash(members)
    with decimal.localcontext(prec=3):
        assert check_upgrade(cls, members.folder / "a").share == share


@slow
def test_directory_of_a_running_member_is_refused(members, version):
    cls = version("none")
    member = members.start(cls, "a")
    with pytest.raises(ValueError, match="stop the node first, or use a backup"):
        check_upgrade(cls, members.folder / "a")
    member.call(cls.sell, "1")
    # The member still holds its lock against other processes.
    listing = members.folder / "members.json"
    listing.write_text(json.dumps([{"id": "a", "raft": "127.0.0.1:1"}]))
    assert "in use" in hraftd("recover", "--yes", members.folder / "a", listing).stderr

    backup = members.folder / "backup"
    run("backup", "--endpoint", member.address, str(backup))
    assert [*check_upgrade(cls, backup).seats] == ["1"]
    members.stop("a")
    assert [*check_upgrade(cls, members.folder / "a").seats] == ["1"]


@slow
def test_directory_of_a_secure_member_needs_no_credentials(members, version, tmp_path):
    cls = version("none")
    run("secure", str(tmp_path / "secure"))
    members.start(cls, "a", secure=tmp_path / "secure").call(cls.sell, "1")
    members.stop("a")
    shutil.rmtree(tmp_path / "secure")
    assert [*check_upgrade(cls, members.folder / "a").seats] == ["1"]


# Data of earlier releases.


@pytest.fixture(params=["0.4.0", "0.5.0"])
def released(request, tmp_path):
    archive = Path(__file__).parents[1] / "released" / request.param / "formats.zip"
    shutil.unpack_archive(archive, tmp_path / "released")
    return tmp_path / "released"


@pytest.mark.medium
@pytest.mark.parametrize("name", ["journal", "journal.backup"])
def test_released_data_passes_with_a_warning(released, name):
    before = files_in(released / "journal")
    for path in before:
        path.chmod(0o400)
    with pytest.warns(UserWarning, match="from hraftd 0.5.0 or earlier"):
        inventory = check_upgrade(Inventory, released / name)
    expected = json.loads((released / "expected.json").read_text("utf-8"))
    assert json.loads(msgspec.json.encode(inventory)) == expected[name]["object"]
    assert files_in(released / "journal") == before


@slow
def test_following_the_warning_gives_a_full_check(released, members):
    (released / "journal").rename(members.folder / "node0")
    member = members.start(Inventory, "node0")
    member.call(Inventory.issue)
    backup = members.folder / "backup"
    run("backup", "--endpoint", member.address, str(backup))
    assert checked(Inventory, backup).startswith("Inventory(")
    members.stop("node0")
    assert checked(Inventory, members.folder / "node0").startswith("Inventory(")


@dataclass
class Forgetful:
    hraftd_name = "Inventory"
    add, issue = Inventory.add, Inventory.issue
    serials: list[int] = field(default_factory=list)


@pytest.mark.medium
@pytest.mark.parametrize("name", ["journal", "journal.backup"])
def test_released_data_still_shows_a_lost_field(released, name):
    with pytest.raises(AssertionError, match="has a field articles, which is missing"):
        check_upgrade(Forgetful, released / name)


# Bad input.


@pytest.mark.medium
@pytest.mark.parametrize("name", ["snapshot", "log", "snapshot.backup"])
def test_data_of_plain_nodes_is_refused(released, name):
    with pytest.raises(ValueError, match="holds no replicated object"):
        check_upgrade(Inventory, released / name)


def test_missing_data_is_refused(tmp_path):
    with pytest.raises(FileNotFoundError):
        check_upgrade(Inventory, tmp_path / "missing")
    with pytest.raises(ValueError, match="not a node's data directory"):
        check_upgrade(Inventory, tmp_path)
    assert not [*tmp_path.iterdir()]


@pytest.mark.medium
@pytest.mark.parametrize("name", ["journal.backup", "journal/hraftd.sqlite3"])
@pytest.mark.parametrize(
    "damage",
    [lambda _: b"", lambda data: data[:5000], lambda _: b"some text\n" * 99],
    ids=["empty", "truncated", "foreign"],
)
def test_damaged_data_is_refused_under_its_own_name(released, name, damage):
    path = released / name
    # A write-ahead log could have intact copies of all pages.
    for file in path, *path.parent.glob("*-wal"):
        file.write_bytes(damage(file.read_bytes()))
    with pytest.raises(ValueError, match=r"damaged|truncated|not a backup") as raised:
        check_upgrade(Inventory, released / name.partition("/")[0])
    assert str(path) in str(raised.value)


def test_large_foreign_file_is_not_read_whole(tmp_path):
    size = 20_000_000
    with (tmp_path / "video").open("wb") as file:
        file.truncate(size)
    tracemalloc.start()
    try:
        with pytest.raises(ValueError, match="not a backup"):
            check_upgrade(Inventory, tmp_path / "video")
        assert tracemalloc.get_traced_memory()[1] < size / 2
    finally:
        tracemalloc.stop()
