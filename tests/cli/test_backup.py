"""``backup`` and ``restore``: atomic files, confirmation prompts and progress bars."""

import gzip
import io
import json
import os
import sys
from typing import TYPE_CHECKING

import pytest
from twisted.internet.defer import fail

from hraftd.cli.exit_codes import FAILED, UNAVAILABLE, USAGE
from hraftd.common.causes import Cause
from hraftd.errors import SnapshotImpossible, Stopped
from hraftd.server.monitoring.status import Leaderless
from hraftd.server.requests.error_codes import ErrorCode
from hraftd.server.requests.refusals import unavailable

from . import Shell, Terminal

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path


class _Buffer(io.BytesIO):
    """A buffer that supports ``peek``, as the real standard input does."""

    def peek(self, size: int = 0) -> bytes:
        return self.getbuffer()[self.tell() :].tobytes()


class _Bytes(io.TextIOWrapper):
    def __init__(self, data: bytes = b"", is_terminal: bool = False) -> None:
        super().__init__(_Buffer(data), "utf-8")
        self._is_terminal = is_terminal

    def isatty(self) -> bool:
        return self._is_terminal


@pytest.mark.medium
def test_restore_brings_back_exactly_the_keys_in_the_backup(tmp_path: Path) -> None:
    shell = Shell()
    for number in range(20):
        shell.run(f"set k/{number} {number}")
    file = tmp_path / "all.backup"
    done = shell.run(f"backup {file} --endpoint localhost:11002")
    assert (done.status, done.err) == (0, "")
    assert done.out == f"20 keys, {file.stat().st_size} bytes in {file}\n"
    assert [path.name for path in tmp_path.iterdir()] == ["all.backup"]
    shell.run("set k/0 changed")
    shell.run("set later x")
    done = shell.run(f"restore {file} --yes --json --endpoint localhost:11001")
    assert (done.status, json.loads(done.out)["keys"]) == (0, 20)
    assert shell.run("get k/0").out == "0\n"
    assert shell.run("get later").status == 3


def test_restore_passes_on_the_bump_and_shows_the_warnings(tmp_path: Path) -> None:
    shell, file = Shell(), tmp_path / "all.backup"
    shell.run(f"backup {file}")
    assert shell.run(f"restore {file} --yes --bump-index -1").status == USAGE
    done = shell.run(f"restore {file} --yes --json --bump-index 9e13")
    restored = json.loads(done.out)
    assert restored["index"] > 9 * 10**13
    assert done.err == f"hraftd restore: warning: {restored['warnings'][0]}\n"
    done = shell.run(f"restore {file} --yes")
    assert done.status == 0
    assert "warning: the clock is behind" in done.err


def test_backup_overwrites_only_regular_files_even_with_force(tmp_path: Path) -> None:
    places = [tmp_path]
    if sys.platform != "win32":
        places.append(tmp_path / "pipe")
        os.mkfifo(places[-1])
    shell = Shell()
    for place in places:
        refused = shell.run(f"backup {place} --force")
        assert refused.status == FAILED
        assert "cannot be used as a backup file" in refused.err
        assert not place.is_file()


def test_dash_as_the_file_name_selects_stdout_or_stdin(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    shell = Shell()
    shell.run("set a b")
    monkeypatch.setattr(sys, "stdout", out := _Bytes())
    piped = shell.run("backup -")
    data = out.buffer.getvalue()
    assert (piped.status, piped.out) == (0, "")
    assert piped.err == f"1 key, {len(data)} bytes written to standard output\n"
    file = tmp_path / "file"
    shell.run(f"backup {file}")
    assert len(data) == file.stat().st_size
    shell.run("delete a")
    monkeypatch.setattr(sys, "stdin", _Bytes(data))
    assert shell.run("restore - --yes").status == 0
    assert shell.run("get a").out == "b\n"


def test_partitioned_node_serves_a_backup_only_if_stale_reads_are_allowed(
    tmp_path: Path,
) -> None:
    shell = Shell()
    shell.run("set a b")
    shell.group.cut("node2")
    file = tmp_path / "all.backup"
    command = f"backup {file} --endpoint localhost:11002 --timeout 2s"
    assert shell.run(command).status == UNAVAILABLE
    assert not file.exists()
    assert shell.run(f"{command} --level none").status == 0
    assert file.exists()


def test_unusable_backup_destination_is_reported_before_any_request(
    tmp_path: Path,
) -> None:
    """An existing file is left unchanged."""
    shell = Shell(output=Terminal)
    file = tmp_path / "there"
    file.write_text("precious")
    refused = shell.run(f"backup {file}")
    assert (refused.status, file.read_text()) == (FAILED, "precious")
    assert "--force" in refused.err
    assert shell.run(f"backup {tmp_path}").status == FAILED
    assert shell.run(f"backup {tmp_path}/no/where").status == FAILED
    assert shell.run("backup -").status == USAGE
    shell.output = io.StringIO
    assert shell.run("backup - --json").status == USAGE
    assert shell.run(f"backup {file} --force").status == 0
    assert b"precious" not in file.read_bytes()


def test_interrupted_backup_keeps_the_old_file_and_leaves_no_partial_one(
    tmp_path: Path,
) -> None:
    shell = Shell()
    shell.run(f"set a {'x' * 1000}")
    file = tmp_path / "old"
    file.write_text("yesterday's")
    running = shell.begin(f"backup {file} --force")
    # The command has started to write the file.
    shell.until(lambda: any(tmp_path.glob("old.*.part")))
    running.outcome.cancel()
    shell.until(lambda: running.outcome.called)
    assert shell.ended(running).status == 130
    assert [path.name for path in tmp_path.iterdir()] == ["old"]
    assert file.read_text() == "yesterday's"
    nobody = shell.run(f"backup {file} --force --endpoint localhost:1 --timeout 1s")
    assert nobody.status == UNAVAILABLE
    assert file.read_text() == "yesterday's"


@pytest.mark.medium
def test_restore_requires_confirmation(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    shell = Shell()
    shell.run("set a b")
    file = tmp_path / "all.backup"
    shell.run(f"backup {file}")
    shell.run("set a c")
    for said in ("no\n", "", "y\n"):
        monkeypatch.setattr(sys, "stdin", io.StringIO(said))
        refused = shell.run(f"restore {file}")
        assert refused.status == FAILED
        assert "nothing was changed" in refused.err
        assert shell.run("get a").out == "c\n"
    monkeypatch.setattr(sys, "stdin", io.StringIO("yes\n"))
    done = shell.run(f"restore {file}")
    assert done.status == 0
    assert "all keys at localhost:11000" in done.err
    assert shell.run("get a").out == "b\n"


@pytest.mark.medium
def test_restoring_an_invalid_backup_fails_and_keeps_all_keys(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    shell = Shell()
    shell.run("set a b")
    file = tmp_path / "letter"
    file.write_text("Dear Sir or Madam")
    assert shell.run(f"restore {file} --yes").status == FAILED
    assert shell.run(f"restore {tmp_path / 'nothing'} --yes").status == FAILED
    assert shell.run(f"restore {tmp_path} --yes").status == FAILED
    shell.run(f"backup {tmp_path / 'all'}")
    data = (tmp_path / "all").read_bytes()
    file.write_bytes(data[:-1])
    assert shell.run(f"restore {file} --yes").status == FAILED
    monkeypatch.setattr(sys, "stdin", _Bytes(data))
    assert shell.run("restore -").status == USAGE
    monkeypatch.setattr(sys, "stdin", _Bytes(data, is_terminal=True))
    assert shell.run("restore - --yes").status == USAGE
    assert shell.run("get a").out == "b\n"


@pytest.mark.medium
@pytest.mark.parametrize(
    ("change", "said"),
    [
        (lambda data: b"", "is empty"),
        (gzip.compress, "is compressed; decompress it first"),
        (lambda data: data.replace(b"\n", b"\r\n"), "hraftd backup FILE"),
        (lambda data: b"\xef\xbb\xbf" + data, "is not a hraftd backup"),
        (lambda data: data.decode("cp437").encode("utf-16"), "is not a hraftd backup"),
        (lambda data: b'{"a": "b", "c": "d"}', "is not a hraftd backup"),
        (lambda data: b"a=b\r\n" * 9, "is not a hraftd backup"),
    ],
    ids=["empty", "gzip", "crlf", "bom", "utf16", "json", "text"],
)
def test_corrupt_backup_is_reported_before_the_confirmation_prompt(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    change: Callable[[bytes], bytes],
    said: str,
) -> None:
    shell = Shell()
    file = tmp_path / "all.backup"
    shell.run(f"backup {file}")
    changed = change(file.read_bytes())
    file.write_bytes(changed)
    ran = shell.run(f"restore {file}")
    assert (ran.status, ran.out) == (FAILED, "")
    assert ran.err.startswith(f"{file} ")
    assert said in ran.err
    monkeypatch.setattr(sys, "stdin", _Bytes(changed))
    piped = shell.run("restore - --yes")
    assert piped.status == FAILED
    assert said in piped.err


def test_progress_bars_go_to_stderr_and_only_on_a_terminal(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("TERM", "xterm")
    shell = Shell(output=Terminal)
    shell.run("set a b")
    file = tmp_path / "all.backup"
    for command in (f"backup {file}", f"restore {file} --yes"):
        done = shell.run(command)
        assert done.status == 0
        assert command.partition(" ")[0] in done.err
        assert "bytes" in done.err
        assert "\x1b" not in done.out.replace("\x1b[32m", "")


@pytest.mark.skipif(os.name == "nt", reason="Windows has no such modes")
def test_backup_is_readable_only_by_its_owner(tmp_path: Path) -> None:
    """A backup contains all data. This holds even after a killed earlier attempt."""
    (tmp_path / "all.part").touch(0o644)
    assert Shell().run(f"backup {tmp_path / 'all'}").status == 0
    assert (tmp_path / "all").stat().st_mode & 0o777 == 0o600


@pytest.mark.skipif(sys.platform == "win32", reason="there such a file is just missing")
def test_backup_to_an_overlong_path_fails_cleanly(tmp_path: Path) -> None:
    ran = Shell().run(f"backup '{tmp_path / ('x' * 300)}'")
    assert ran.status == 1
    assert "cannot write" in ran.err


THREE = "localhost:11000,localhost:11001,localhost:11002"


def _backup_from(shell: Shell, file: Path, cluster: str) -> bytes:
    """Write a backup whose header names a cluster; ``{}`` stands for the shell's."""
    shell.run(f"backup {file}")
    ours = shell.group.servers["node0"].cluster_id
    data = file.read_bytes().replace(ours.encode(), cluster.format(ours).encode(), 1)
    file.write_bytes(data)
    return data


@pytest.mark.medium
@pytest.mark.parametrize("endpoints", ["localhost:11000", THREE])
def test_backup_of_another_cluster_is_kept_until_it_is_moved_away(
    tmp_path: Path, endpoints: str
) -> None:
    shell, file = Shell(), tmp_path / "Mon.backup"
    old = _backup_from(shell, file, "lost")
    assert shell.run(f"restore {file} --yes").status == 0
    nightly = f"backup {file} --force --endpoint {endpoints}"
    refused = shell.run(nightly)
    assert (refused.status, file.read_bytes()) == (FAILED, old)
    assert "is a backup of cluster lost" in refused.err
    assert "as after a restore, move the old backups away" in refused.err
    assert list(tmp_path.iterdir()) == [file]
    file.rename(tmp_path / "old")
    assert shell.run(nightly).status == 0


@pytest.mark.medium
@pytest.mark.parametrize("change", [(b"backup 1", b"backup 2"), (b"{", b"[")])
def test_backup_with_an_unreadable_header_is_kept_until_it_is_moved_away(
    tmp_path: Path, change: tuple[bytes, bytes]
) -> None:
    shell, file = Shell(), tmp_path / "Mon.backup"
    file.write_bytes(old := _backup_from(shell, file, "lost").replace(*change, 1))
    refused = shell.run(f"backup {file} --force")
    assert (refused.status, file.read_bytes()) == (FAILED, old)
    assert "move it away and back up again" in refused.err
    file.rename(tmp_path / "old")
    assert shell.run(f"backup {file} --force").status == 0


def test_recovery_does_not_make_a_backup_another_clusters(tmp_path: Path) -> None:
    shell, file = Shell(), tmp_path / "Mon.backup"
    old = _backup_from(shell, file, "{}.2.5.1000.aa")
    assert shell.run(f"backup {file} --force").status == 0
    assert file.read_bytes() != old


@pytest.mark.medium
@pytest.mark.parametrize("endpoints", ["localhost:11000", THREE])
@pytest.mark.parametrize("names", ["ab", "aa"])
def test_overlapping_backups_both_succeed(
    tmp_path: Path, endpoints: str, names: str
) -> None:
    """The first is still being read when a write makes the second need a snapshot."""
    shell, running = Shell(), []
    disk = shell.group.disk("node0")
    disk.hold("read")
    for name in names:
        shell.run(f"set {len(running)} x")
        command = f"backup {tmp_path / name} --force --endpoint {endpoints}"
        running.append(shell.begin(command))
        shell.until(lambda: disk.waits("read"))
    shell.run("get 0")
    disk.release()
    shell.until(lambda: all(one.outcome.called for one in running))
    first, second = map(shell.ended, running)
    assert (first.status, first.err, second.status, second.err) == (0, "", 0, "")
    assert second.out.startswith("2 keys")
    assert {path.name for path in tmp_path.iterdir()} == set(names)
    for name in names:
        assert shell.run(f"restore {tmp_path / name} --yes").status == 0


def test_backup_deletes_only_its_own_abandoned_temporary_files(tmp_path: Path) -> None:
    abandoned, recent, other = "a.0123abcd.part", "a.abcd0123.part", "a.mine.part"
    for name in (abandoned, recent, other):
        (tmp_path / name).touch()
        if name != recent:
            os.utime(tmp_path / name, (0, 0))
    assert Shell().run(f"backup {tmp_path / 'a'}").status == 0
    assert {path.name for path in tmp_path.iterdir()} == {"a", recent, other}


def _refuse_snapshots(shell: Shell, name: str, reason: str) -> None:
    shell.group.servers[name].read_snapshot = lambda: fail(SnapshotImpossible(reason))


@pytest.mark.medium
def test_backup_goes_on_to_a_node_that_has_room(tmp_path: Path) -> None:
    shell = Shell()
    command = f"backup {tmp_path / 'a'} --force --endpoint {THREE}"
    for name in ("node0", "node1"):
        _refuse_snapshots(shell, name, f"no room on {name}")
        assert shell.run(command).status == 0
    _refuse_snapshots(shell, "node2", "no room on node2")
    refused = shell.run(command)
    assert refused.status == UNAVAILABLE
    assert refused.err.count("no room on") == 3


def test_backup_goes_on_whatever_the_reason_for_a_refusal(tmp_path: Path) -> None:
    shell = Shell()
    shell.group.servers["node0"].read_snapshot = lambda: fail(Stopped("stopping"))
    assert shell.run(f"backup {tmp_path / 'a'} --endpoint {THREE}").status == 0


@pytest.mark.medium
@pytest.mark.parametrize("cause", [None, Cause.USERS_NEED_LEADER])
def test_backup_suggests_another_level_only_if_that_can_help(
    tmp_path: Path, cause: Cause | None
) -> None:
    shell = Shell()
    refusal = unavailable(ErrorCode.NO_LEADER, "reworded", cause)
    for server in shell.group.servers.values():
        server.read_snapshot = lambda: fail(refusal)
    ran = shell.run(f"backup {tmp_path / 'a'}")
    assert "reworded" in ran.err
    assert ("add --level none" in ran.err) == (cause is None)
    assert "add --level" not in shell.run(f"backup {tmp_path / 'a'} --level none").err


@pytest.mark.medium
def test_backup_without_a_leader_names_the_level_that_works(tmp_path: Path) -> None:
    shell = Shell()
    shell.group.cut("node0")
    shell.group.until(lambda: shell.group.servers["node0"].status().leader is None)
    assert "add --level none" in shell.run(f"backup {tmp_path / 'a'}").err
    assert shell.run(f"backup {tmp_path / 'a'} --level none").status == 0


@pytest.mark.medium
def test_backup_does_not_go_on_to_a_node_whose_data_may_be_old(tmp_path: Path) -> None:
    shell = Shell()
    shell.group.cut("node2")
    shell.group.until(lambda: shell.group.servers["node2"].status().leader is None)
    shell.group.servers["node2"].health.record_leaderless(Leaderless("it is cut off"))
    for name in ("node0", "node1"):
        _refuse_snapshots(shell, name, "no room")
    ran = shell.run(f"backup {tmp_path / 'a'} --level none --endpoint {THREE}")
    assert ran.status == UNAVAILABLE


@pytest.mark.medium
def test_backup_does_not_wait_for_a_busy_node_for_ever(tmp_path: Path) -> None:
    shell = Shell()
    _refuse_snapshots(shell, "node0", "this node is busy; try again")
    running = shell.begin(f"backup {tmp_path / 'a'}")
    for _ in range(70):
        shell.network.settle()
        shell.group.clock.advance(1)
    assert running.outcome.called
    assert shell.ended(running).status == UNAVAILABLE


@pytest.mark.parametrize("command", ["get a", "set a b", "watch", "backup {}/a"])
@pytest.mark.parametrize("cause", [None, Cause.NO_MAJORITY])
@pytest.mark.medium
def test_node_that_lacks_a_majority_has_the_last_word(
    tmp_path: Path, command: str, cause: Cause | None
) -> None:
    shell = Shell()
    shell.group.cut("node0")
    # A node that has caught up since its start would accept the watch.
    shell.lose(0)
    server = shell.group.start("node0")
    shell.serve("node0")
    server.health.record_leaderless(Leaderless("do this", cause=cause))
    level = " --level linearizable" if command.startswith(("get", "backup")) else ""
    ran = shell.run(f"{command.format(tmp_path.as_posix())}{level} --timeout 9s")
    reason, _, _ = ran.err.partition(". To back up one node")
    assert reason.endswith("do this" if cause else "with --endpoint")
