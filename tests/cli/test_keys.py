"""get, set, delete, list and watch: their effects, output and exit statuses."""

import io
import json
import shlex
from time import process_time
from unittest.mock import AsyncMock, Mock

import pytest

from hraftd.cli.client.keys import read_value
from hraftd.cli.exit_codes import (
    CONDITION_FAILED,
    FAILED,
    UNAVAILABLE,
    UNKNOWN,
    USAGE,
    CommandError,
)
from hraftd.cli.output import Screen
from hraftd.client import Client, Item, Page

from . import Ran, Shell, Terminal


@pytest.fixture(scope="module")
def shell() -> Shell:
    return Shell()


def test_value_set_on_one_node_can_be_read_on_another(shell: Shell) -> None:
    done = shell.run("set greeting 'hello world' --endpoint localhost:11001")
    assert (done.status, done.err) == (0, "")
    assert done.out.startswith("done, index ")
    read = shell.run("get greeting --endpoint localhost:11002 --level linearizable")
    assert read == Ran(0, "hello world\n", "")


def test_get_with_the_raw_option_prints_only_the_value(shell: Shell) -> None:
    shell.run("set raw 'a\n\nb\t'")
    assert shell.run("get raw --raw").out == "a\n\nb\t"
    assert shell.run("get raw").out == "a\n\nb\t\n"


def test_json_output_is_one_line_with_all_fields(shell: Shell) -> None:
    text = 'quoted "ü"\n\x1b[31m'
    index = json.loads(shell.run(f"set json '{text}' --json").out)["index"]
    read = shell.run("get json --json")
    assert read.out.count("\n") == 1
    assert json.loads(read.out) == {
        "key": "json",
        "value": text,
        "index": index,
        "ttl": None,
    }
    deleted = json.loads(shell.run("delete json --json").out)
    assert deleted == {"index": deleted["index"], "deleted": True}


def test_missing_key_exits_with_status_3_and_prints_nothing_to_stdout(
    shell: Shell,
) -> None:
    assert shell.run("get nothing") == Ran(
        CONDITION_FAILED, "", "key 'nothing' not found"
    )
    gone = shell.run("delete nothing")
    assert gone == Ran(CONDITION_FAILED, "", "key 'nothing' not found")
    gone = shell.run("delete nothing --json")
    assert (gone.status, json.loads(gone.out)["deleted"]) == (CONDITION_FAILED, False)
    assert gone.err == "key 'nothing' not found"


def test_failed_condition_exits_with_status_3_and_reports_the_current_index(
    shell: Shell,
) -> None:
    index = json.loads(shell.run("set lock node1 --if-absent --json").out)["index"]
    again = shell.run("set lock node2 --if-absent")
    assert (again.status, again.out) == (CONDITION_FAILED, "")
    assert f"'lock' already exists, with index {index}" in again.err
    wrong = shell.run(f"delete lock --if-index {index - 1}")
    assert wrong.status == CONDITION_FAILED
    assert shell.run("get lock").out == "node1\n"
    right = shell.run(f"set lock node2 --if-index {index}")
    assert right.status == 0
    gone = shell.run("set nothing x --if-index 5")
    assert gone == Ran(
        CONDITION_FAILED, "", "nothing was changed: key 'nothing' not found"
    )


def test_key_set_with_a_ttl_expires(shell: Shell) -> None:
    shell.run("set brief x --ttl 1.5")
    assert shell.run("get brief").status == 0
    shell.group.ticks(200)
    assert shell.run("get brief").status == CONDITION_FAILED


def test_value_from_stdin_is_read_verbatim() -> None:
    """Input that is not text, or is too large, is refused."""
    assert read_value("-", io.BytesIO(b"a\n\n")) == "a\n\n"
    assert read_value("--", io.BytesIO(b"a")) == "--"
    assert read_value("-", io.BytesIO(bytes(8 << 20))) == "\0" * (8 << 20)
    for data, said in (
        (b"\xff", "not valid UTF-8"),
        ("a".encode("utf-16"), "is not valid UTF-8"),
        (bytes((8 << 20) + 1), "exceeds"),
    ):
        with pytest.raises(CommandError, match=said) as stopped:
            read_value("-", io.BytesIO(data))
        assert stopped.value.status == FAILED


def test_empty_and_overlong_keys_are_refused(shell: Shell) -> None:
    """An empty key is a usage error; an overlong key is refused by the node."""
    empty = shell.run("set '' x")
    assert (empty.status, empty.out) == (USAGE, "")
    assert empty.err.endswith("(see hraftd set --help)")
    long = shell.run(f"set {'k' * 1025} x")
    assert long.status == FAILED
    assert "1024" in long.err


def test_list_prints_an_aligned_table_and_truncates_nothing_in_a_pipe(
    shell: Shell,
) -> None:
    wide = "w" * 300
    shell.run("set l/1 x")
    shell.run(f"set l/日本 {wide}")
    shell.run("set l/3 'a\nb'")
    listed = shell.run("list l/").out.splitlines()
    assert [line.split()[0] for line in listed] == ["KEY", "l/1", "l/3", "l/日本"]
    assert listed[2].endswith(r"a\nb")
    assert listed[3].endswith(wide)
    # Columns are aligned by display width, not by the number of characters.
    assert len(listed[1].partition("x")[0]) == len(listed[3].partition("w")[0]) + 2


def test_list_supports_its_output_and_pagination_options(shell: Shell) -> None:
    for number in range(5):
        shell.run(f"set s/{number} {number}")
    assert shell.run("list s/ --keys").out == "s/0\ns/1\ns/2\ns/3\ns/4\n"
    assert shell.run("list s/ --keys --after s/1 --limit 2").out == "s/2\ns/3\n"
    lines = shell.run("list s/ --json --limit 2").out.splitlines()
    assert [json.loads(line)["value"] for line in lines] == ["0", "1"]
    assert shell.run("list nothing/") == Ran(0, "", "")


def test_list_follows_all_pages_without_duplicates(
    shell: Shell, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("hraftd.client.failover.retry.Session.page_keys", 2)
    for number in range(5):
        shell.run(f"set m/{number} x")
    keys = [f"m/{number}" for number in range(5)]
    assert shell.run("list m/ --keys").out.split() == keys
    assert shell.run("list m/ --keys --limit 3").out.split() == keys[:3]
    assert shell.run("list m/ --keys --limit 4").out.split() == keys[:4]
    # The header row is printed only above the first page.
    first, *rows = shell.run("list m/").out.splitlines()
    assert first.split() == ["KEY", "INDEX", "VALUE"]
    assert [row.split()[0] for row in rows] == keys


def test_watch_prints_one_line_per_change_until_ctrl_c(shell: Shell) -> None:
    watching = shell.begin("watch w/")
    scripted = shell.begin("watch w/ --json")
    shell.until(lambda: shell.network.open_connections)
    shell.group.ticks(8)
    shell.run("set w/1 'a\nb'")
    shell.run("set x x")
    shell.run("delete w/1")
    shell.until(lambda: watching.out.count("\n") == scripted.out.count("\n") == 2)
    first, second = map(json.loads, scripted.out.splitlines())
    assert first == {
        "event": "set",
        "key": "w/1",
        "value": "a\nb",
        "index": first["index"],
    }
    assert (second["event"], second["value"]) == ("delete", None)
    assert watching.out == (
        f"{first['index']}  set     w/1 = a\\nb\n{second['index']}  delete  w/1\n"
    )
    for running in (watching, scripted):
        assert not running.outcome.called
        running.outcome.cancel()
        shell.until(lambda running=running: running.outcome.called)
        assert shell.ended(running).status == 130
    # A watch can catch up on changes that it missed.
    later = shell.begin(f"watch w/ --after {first['index']}")
    shell.until(lambda: later.out)
    assert later.out == f"{second['index']}  delete  w/1\n"
    later.outcome.cancel()
    shell.until(lambda: later.outcome.called)
    shell.ended(later)


# Failures.


@pytest.mark.medium
def test_slow_request_notice_is_printed_once_and_only_on_a_terminal() -> None:
    told = "still waiting for localhost:11000; trying for up to 8 s\n"
    shell = Shell(output=Terminal)
    assert "still waiting" not in shell.run("set a b").err
    shell.group.cut("node1", "node2")
    assert shell.run("set a b --timeout 8s").err.startswith(told)
    shell.output = io.StringIO
    assert told not in shell.run("set a b --timeout 8s").err


@pytest.mark.parametrize("command", ["get a", "set a b", "watch", "status", "list"])
def test_command_fails_fast_when_no_node_is_listening(
    shell: Shell, command: str
) -> None:
    began = shell.group.clock.seconds()
    ran = shell.run(f"{command} --endpoint localhost:1 --timeout 60s")
    assert shell.group.clock.seconds() - began < 2
    assert ran == Ran(
        UNAVAILABLE,
        "",
        "localhost:1: connection refused; try again, or choose other nodes with "
        "--endpoint",
    )


@pytest.mark.medium
def test_write_without_a_majority_exits_with_status_4_or_5() -> None:
    """The status is 4 if the outcome is unknown, and 5 if nothing was written."""
    shell = Shell()
    for name in ("node1", "node2"):
        shell.group.cut(name)
    # The leader has not noticed yet.
    unknown = shell.run("set a b --timeout 15s")
    assert (unknown.status, unknown.out) == (UNKNOWN, "")
    assert "may still take effect later" in unknown.err
    refused = shell.run("set a b --timeout 15s")
    assert refused.status == UNAVAILABLE
    assert refused.err.count("try again") == 1


def test_keys_are_not_escaped_in_a_pipe(shell: Shell) -> None:
    """A script can reuse the keys that it reads; only a terminal gets escapes."""
    keys = ["p/\t\u200b\x07 ", "p/\\x07", "p/caf\u00e9", "p/two\nlines"]
    for key in keys:
        assert shell.run(f"set {shlex.quote(key)} v").status == 0
    assert shell.run("list p/ --null").out.split("\0") == [*sorted(keys), ""]
    one_line = [key for key in sorted(keys) if "\n" not in key]
    listed = shell.run("list p/ --keys").out.split("\n")
    assert [key for key in listed if key in one_line] == one_line
    table = shell.run("list p/").out
    assert "p/\t\u200b\x07 " in table
    assert "p/two\\nlines" in table


def test_json_output_preserves_undecodable_bytes_in_a_file_name() -> None:
    output = io.TextIOWrapper(io.BytesIO(), "utf-8")
    Screen(output, output).json("b\udcff")
    assert output.buffer.getvalue() == b'"b\xff"\n'


# On a terminal.


@pytest.mark.medium
def test_printing_a_table_to_a_terminal_is_as_fast_as_to_a_pipe() -> None:

    def seconds(output: io.StringIO) -> float:
        screen = Screen(output, output)
        began = process_time()
        screen.table(("KEY", ">INDEX", "VALUE"), rows)
        return process_time() - began

    rows = [(f"key{number}", number, "v" * 100) for number in range(3000)]
    pipe, terminal = (
        min(seconds(kind()) for _ in range(3)) for kind in (io.StringIO, Terminal)
    )
    # 0.1 ms per row is far more than either needs.
    assert terminal < 5 * pipe + 0.3


def test_control_characters_are_escaped_on_a_terminal() -> None:
    shell = Shell(output=Terminal)
    shell.run("set 'e/\x1b[2J' 'a\n\x07\u202eb'")
    for command in ("get 'e/\x1b[2J'", "list e/", "list e/ --keys"):
        out = shell.run(command).out
        assert "\x07" not in out
        assert "\x1b[2J" not in out
        assert "\u202e" not in out
        assert "\\x07" in out or "--keys" in command
    assert shell.run("get 'e/\x1b[2J'").out == "a\n\\x07\\u202eb\n"
    # Some terminals interpret U+009B as Escape followed by a bracket.
    shell.run("set ö 'a\x9b2J\u202eb'")
    out = shell.run("get ö --json").out
    assert out.isascii()
    assert json.loads(out)["value"] == "a\x9b2J\u202eb"


def test_wide_values_are_truncated_to_fit_the_terminal(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setenv("COLUMNS", "60")
    shell = Shell(output=Terminal)
    shell.run(f"set wide {'w' * 5000}")
    lines = shell.run("list").out.splitlines()
    assert len(lines) == 2
    assert "www…" in lines[1]


def test_delete_prefix_removes_only_the_matching_keys(shell: Shell) -> None:
    for key in ("tree/a", "tree/b/c", "trees"):
        shell.run(f"set {key} 1")
    assert shell.run("delete --prefix ''").status == USAGE
    assert shell.run("delete --prefix tree/ --if-index 3").status == USAGE
    assert shell.run("delete trees --literal").status == USAGE
    done = shell.run("delete --prefix tree/ --endpoint localhost:11001")
    assert (done.status, done.out.partition(": ")[2]) == (0, "2 keys deleted\n")
    assert shell.run("list tree --keys").out == "trees\n"
    assert json.loads(shell.run("delete --prefix tree/ --json").out)["deleted"] == 0


@pytest.mark.medium
def test_ttl_can_be_displayed_changed_and_preserved_on_set() -> None:
    shell = Shell()
    assert shell.run("ttl a").status == shell.run("ttl a 1h").status == CONDITION_FAILED
    shell.run("set a 1")
    assert shell.run("ttl a").out == "none\n"
    assert shell.run("ttl a 1d1h30s").out == "1d1h30s\n"
    shell.run("set a 2 --keep-ttl")
    read = json.loads(shell.run("get a --json --endpoint localhost:11002").out)
    assert read["value"] == "2"
    assert 90_020 < read["ttl"] < 90_030
    assert "TTL" not in shell.run("list").out
    assert " 1d1h" in shell.run("list --ttl").out
    shell.output = Terminal
    assert " 1d1h" in shell.run("list").out
    assert json.loads(shell.run("ttl a none --json").out) == {"key": "a", "ttl": None}
    assert "TTL" not in shell.run("list").out


def test_get_with_the_wait_option_blocks_until_the_key_exists(shell: Shell) -> None:
    late = shell.run("get ready --wait 1s")
    assert late == Ran(CONDITION_FAILED, "", "key 'ready' not found after 1 s")
    waiting = shell.begin("get ready --wait 60s")
    shell.run("set ready/not yet")
    assert not waiting.outcome.called
    shell.run("set ready yes")
    shell.until(lambda: waiting.outcome.called)
    assert shell.ended(waiting) == Ran(0, "yes\n", "")


@pytest.mark.medium
def test_get_with_the_wait_option_retries_while_the_cluster_is_unreachable() -> None:
    shell = Shell()
    shell.run("set ready yes")
    site = shell.network.sites.pop("localhost:11000")
    waiting = shell.begin("get ready --wait 60s")
    assert shell.run("get ready --wait 2s").status == UNAVAILABLE
    shell.network.sites["localhost:11000"] = site
    shell.until(lambda: waiting.outcome.called)
    assert shell.ended(waiting) == Ran(0, "yes\n", "")


CUT_OFF_FIRST = "--endpoint localhost:11002,localhost:11000"


def test_get_with_the_wait_option_leaves_a_node_that_is_cut_off() -> None:
    shell = Shell()
    waiting = shell.begin(f"get ready --wait 20s {CUT_OFF_FIRST}")
    shell.group.cut("node2")
    shell.run("set ready yes")
    shell.until(lambda: waiting.outcome.called)
    assert shell.ended(waiting) == Ran(0, "yes\n", "")


@pytest.mark.parametrize("read", ["get a", "get a --wait 5s", "list", "ttl a"])
def test_read_without_a_majority_fails_and_names_a_level_that_works(read: str) -> None:
    shell = Shell()
    shell.run("set a 1")
    shell.until(lambda: shell.run("get a --endpoint localhost:11002").status == 0)
    shell.group.cut("node2")
    failed = shell.run(f"{read} --endpoint localhost:11002")
    assert (failed.status, failed.out) == (UNAVAILABLE, "")
    assert "--level local keeps working" in failed.err
    assert "mirror" not in failed.err
    assert shell.run(f"{read} --level local --endpoint localhost:11002").status == 0


@pytest.mark.medium
def test_level_variable_is_the_default_for_the_level_option(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    shell = Shell()
    shell.run("set a old")
    shell.group.cut("node2")
    shell.run("set a new")
    assert shell.run(f"get a {CUT_OFF_FIRST}") == Ran(0, "new\n", "")
    assert "new" in shell.run(f"list {CUT_OFF_FIRST}").out
    monkeypatch.setenv("HRAFTD_LEVEL", "none")
    assert shell.run(f"get a {CUT_OFF_FIRST}") == Ran(0, "old\n", "")
    assert "old" in shell.run(f"list {CUT_OFF_FIRST}").out
    assert shell.run(f"get a --level lease {CUT_OFF_FIRST}").out == "new\n"
    monkeypatch.setenv("HRAFTD_LEVEL", "newest")
    refused = shell.run("get a")
    assert refused.status == USAGE
    assert "HRAFTD_LEVEL must be one of none, local" in refused.err


@pytest.mark.parametrize("timeout", ["1s", "4s", "10s"])
@pytest.mark.parametrize("is_frozen", [False, True])
def test_timeout_blames_only_a_node_that_does_not_respond(timeout, is_frozen):
    shell = Shell()
    shell.group.cut("node2")
    shell.group.ticks(200)
    if is_frozen:
        shell.lose(2)
    ran = shell.run(f"get a --timeout {timeout} --endpoint localhost:11002")
    assert ran.status == UNAVAILABLE
    assert ("there is no leader" in ran.err) != is_frozen
    assert is_frozen or "no response" not in ran.err


@pytest.mark.parametrize(
    "command", ["export app", "delete --prefix app", "get a --level lease"]
)
def test_no_command_blames_a_node_that_waits_for_a_leader(command):
    shell = Shell()
    shell.group.cut("node2")
    shell.group.ticks(200)
    ran = shell.run(f"{command} --timeout 1s --endpoint localhost:11002")
    assert ran.status == UNAVAILABLE
    assert "there is no leader" in ran.err
    assert "no response" not in ran.err


def test_empty_standard_input_is_stored_only_on_request(shell, monkeypatch):
    def run(line, piped=b""):
        monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(piped)))
        return shell.run(line).status, shell.run("get a --raw").out

    assert run("set a -", b"\n") == (0, "\n")
    assert run("set a -") == (FAILED, "\n")
    assert run("set a - --allow-empty") == (0, "")
    assert run("set a ''", b"unread") == (0, "")


def test_list_reports_what_any_of_its_pages_has_left_out(shell, monkeypatch):
    first = Page(1, (Item("a", "1", 1),), more=True, left_out="some keys")
    read = AsyncMock(side_effect=[first, Page(1, (), more=False)])
    monkeypatch.setattr(Client, "_partial_reader", lambda *_: Mock(read=read))
    assert shell.run("list --keys") == Ran(0, "a\n", "left out some keys\n")


def test_client_certificate_comes_from_the_environment(shell, monkeypatch, tmp_path):
    monkeypatch.setenv("HRAFTD_CLIENT_CERT", str(tmp_path / "missing.pem"))
    ran = shell.run("get a")
    assert (ran.status, "missing.pem" in ran.err) == (USAGE, True)
