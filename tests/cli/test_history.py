"""``history`` under a kept prefix, ``undo`` and ``export --at``."""

import errno
import json
import re
from argparse import Namespace

import pytest
from twisted.internet.defer import Deferred, succeed
from twisted.web.client import Agent

from hraftd import Refused
from hraftd.cli import process
from hraftd.cli.dispatch import describe_error, perform
from hraftd.cli.exit_codes import CONDITION_FAILED, DONE, FAILED, UNKNOWN, USAGE
from hraftd.cli.output import OutputError
from hraftd.client.transport.agents import new_pool
from hraftd.node.web.routes import history as routes
from hraftd.node.web.routes.history import HistoryAPI
from tests.cli import Shell, Terminal

pytestmark = pytest.mark.medium

TIME = r"\d{4}-\d\d-\d\d \d\d:\d\d"


@pytest.fixture
def shell():
    shell = Shell()
    assert shell.run("history flags --keep").status == DONE
    return shell


def write(shell, line):
    return json.loads(shell.run(f"{line} --json").out)["index"]


def exported(shell, more=""):
    return json.loads(shell.run(f"export flags/ --allow-empty {more}").out)


def test_history_shows_who_changed_what_and_when(shell):
    first = write(shell, "set flags/checkout 10%")
    second = write(shell, "set flags/checkout on")
    for typed in ("flags", "flags/", "flags/checkout --since 14d"):
        ran = shell.run(f"history {typed}")
        assert re.fullmatch(
            rf"{first}  {TIME}  \S+  flags/checkout  \(none\) -> 10%\n"
            rf"{second}  {TIME}  \S+  flags/checkout  10% -> on\n",
            ran.out,
        )
        assert re.fullmatch(rf".*complete from index {first} \({TIME}\)\n", ran.err)
    assert shell.run(f"history flags/ --after {first}").out.startswith(f"{second} ")
    assert shell.run("history flags/ --since 0.000001").out == ""


def test_json_only_gains_fields(shell):
    for line in (
        "set flags/a 1",
        "set flags/a 2 --ttl 1h",
        "set flags/b 1",
        "delete flags/b",
    ):
        shell.run(line)
    lasting, recent = (
        [*map(json.loads, shell.run(f"history flags/ --json {it}").out.splitlines())]
        for it in ("", "--recent")
    )
    assert all(
        old.items() < new.items() for old, new in zip(recent, lasting, strict=True)
    )
    assert [it["temporary"] for it in lasting] == [False, True, False, False]


def test_advice_for_another_prefix_makes_its_history_last(shell):
    assert shell.run("history 'my app' --since 1d").status == FAILED
    advice = shell.run("history 'my app'").err.partition("run: hraftd ")[2]
    assert shell.run(advice.strip()).status == DONE
    assert shell.run("history 'my app' --since 1d").status == DONE
    assert shell.run("history --kept").out == "flags/\nmy app/\n"
    assert "has only 'flags/', 'my app/'" in shell.run("history ''").err


def test_advice_for_a_key_makes_the_history_of_that_key_last(shell):
    shell.run("set db/host a")
    advice = shell.run("history db/host").err.partition("run: hraftd ")[2]
    assert shell.run(advice.strip()).status == DONE
    shell.run("set db/host b")
    assert shell.run("history db/host --since 1d").out.endswith("a -> b\n")


def test_history_of_a_prefix_is_not_passed_off_as_that_of_a_key(shell):
    shell.run("set flags on")
    ran = shell.run("history flags")
    assert "flags = on" in ran.out
    assert "the lasting history has only 'flags/'" in ran.err
    shell.run("delete flags")
    assert "'flags/' is complete from" in shell.run("history flags").err


def test_dropped_history_is_gone(shell):
    shell.run("set flags/a 1")
    assert shell.run("history flag/ --drop").status == CONDITION_FAILED
    assert shell.run("history flags/ --drop").status == DONE
    assert shell.run("history --kept").out == ""
    shell.run("history flags/ --keep")
    assert shell.run("history flags/").out == ""


def test_advice_for_a_deleted_key_keeps_that_key(shell):
    shell.run("set mode on")
    shell.run("delete mode")
    shell.run(shell.run("history mode").err.partition("run: hraftd ")[2])
    shell.run("set mode off")
    assert shell.run("history mode").out.endswith("(none) -> off\n")


def test_keeping_a_single_key_needs_literal(shell):
    shell.run("set mode on")
    assert "--literal" in shell.run("history mode --keep").err
    shell.run("history mode --keep --literal")
    shell.run("set mode off")
    assert shell.run("history mode").out.endswith("on -> off\n")


@pytest.mark.parametrize(
    "line",
    [
        "import {file} --prefix flags/ --prune",
        "delete --prefix flags/",
        "set flags/a 3",
        "set flags/a 3 --ttl 1h",
        "ttl flags/a 1h",
    ],
)
def test_undo_and_export_bring_back_the_state_before_a_write(shell, tmp_path, line):
    (file := tmp_path / "flags.json").write_text('{"a": "new", "c": "added"}')
    shell.run("set flags/a 1")
    shell.run("set flags/b 2")
    before = exported(shell)
    assert shell.run(line.format(file=file.as_posix())).status == DONE
    *_, last = shell.run("history flags/ --json").out.splitlines()
    index, after = json.loads(last)["index"], exported(shell)
    assert exported(shell, f"--at {index - 1}") == before != after
    preview = shell.run(f"undo {index} --dry-run")
    assert ("flags/a" in preview.out, exported(shell)) == (True, after)
    assert re.search(r"^dry run: \d keys? would be reverted$", preview.out, re.M)
    undone = write(shell, f"undo {index}")
    assert exported(shell) == before
    assert exported(shell, f"--at {index}") == after
    assert shell.run(f"undo {index}").status == CONDITION_FAILED
    # The history does not keep a value's TTL.
    assert shell.run(f"undo {undone}").status == (FAILED if "ttl" in line else DONE)
    assert exported(shell) == (before if "ttl" in line else after)


def test_erasure_leaves_the_history_incomplete_only_for_its_key(shell, monkeypatch):
    # These nodes cannot ask each other for their status.
    monkeypatch.setattr(HistoryAPI, "_members_before", lambda *_: succeed([]))
    other = write(shell, "set flags/other 1")
    shell.run("set flags/token hunter2")
    shell.run("delete flags/token")
    erased = write(shell, "history flags/token --erase")
    for line in ("history flags/", "history flags/ --recent", "history ''"):
        ran = shell.run(line)
        assert "hunter2" not in ran.out
        assert f"complete from index {erased + 1}" in ran.err
    refused = shell.run(f"export flags/ --at {other}")
    assert (refused.status, refused.out) == (FAILED, "")
    assert f"before index {erased}" in refused.err
    assert shell.run(f"undo {other}").status == DONE


@pytest.mark.parametrize(
    ("line", "status", "reason"),
    [
        ("export other/ --at 1", FAILED, "--keep"),
        ("export flags/ --at 99999", FAILED, "only reached"),
        ("export flags/ --at 1 --backup file", USAGE, "excludes --backup"),
        ("undo 1", FAILED, "no such write"),
        ("undo 1.x", USAGE, "whole number"),
        ("history", USAGE, "PREFIX"),
        ("history flags/ --keep --erase", USAGE, "not allowed with"),
        ("history flags/ --erase --since 1d", USAGE, "--since"),
        ("history flags/ --keep --after 0", USAGE, "--after"),
        ("history --kept --since 1d", USAGE, "--since"),
        ("history '' --erase", USAGE, "empty"),
    ],
)
def test_refusal_says_why(shell, line, status, reason):
    ran = shell.run(line)
    assert (ran.status, ran.out) == (status, "")
    assert reason in ran.err


@pytest.mark.parametrize("erase", [False, True])
def test_slash_is_suggested_only_if_it_could_help(erase):
    options = Namespace(prefix="flags", erase=erase, secure=None)
    _, message = describe_error(Refused("not allowed", 403), options)
    assert ("write 'flags/'" in message) is not erase


def test_names_and_values_stay_text_in_a_terminal(shell):
    index = write(shell, "set 'flags/\x1b[2J' '\x1b]0;title\x07'")
    shell.output = Terminal
    for line in ("history flags/", "history flags/ --json", f"undo {index} --dry-run"):
        out = shell.run(line).out
        assert "title" in out
        assert "\x1b" not in out


@pytest.mark.parametrize(
    ("user", "address", "shown"),
    [("ann", "::1", "ann"), (None, "::1", "::1"), (None, None, "-")],
)
def test_author_is_the_user_or_else_the_address(
    shell, monkeypatch, user, address, shown
):
    """The time of a write that no gateway has signed is unknown too."""
    index = write(shell, "set flags/a 1")
    described = routes._described
    fields = {"user": user, "address": address, "time": None}
    monkeypatch.setattr(routes, "_described", lambda it: described(it) | fields)
    assert shell.run("history flags/").out.startswith(f"{index}  -  {shown}  flags/a")
    assert json.loads(shell.run("history flags/ --json").out).items() > fields.items()


def test_changes_say_what_they_have_done(shell):
    shell.run("set flags/a 1")
    index = write(shell, "delete flags/a")
    assert re.fullmatch(
        r"flags/a  \(none\) -> 1\ndone, index \d+: 1 key reverted\n",
        shell.run(f"undo {index}").out,
    )
    assert shell.run("history more --keep").out.endswith("of 'more/' is kept\n")
    assert json.loads(shell.run("history m --kept --json").out) == {"prefix": "more/"}


def test_deleted_key_is_shown_if_a_wider_prefix_keeps_it(shell):
    for line in ("history flags/a/ --keep", "set flags/a 1", "delete flags/a"):
        shell.run(line)
    ran = shell.run("history flags/a")
    assert ran.out.endswith("flags/a  1 -> (none)\n")
    assert ran.err.startswith("hraftd history: complete from")


@pytest.mark.parametrize(
    ("prefix", "advised"),
    [("etcd/key/", "PREFIX"), ("et --literal", "PREFIX"), ("etc/", "etc/")],
)
def test_advice_never_names_a_prefix_that_overlaps_the_keys_of_etcd(
    shell, prefix, advised
):
    assert f"hraftd history {advised} --keep" in shell.run(f"history {prefix}").err


@pytest.mark.parametrize(("option", "status"), [("--keep", UNKNOWN), ("", FAILED)])
def test_lost_output_leaves_the_outcome_unknown_only_after_a_change(
    shell, monkeypatch, option, status
):
    def run_on_a_full_disk(name, options, screen):
        clock = shell.group.clock
        agent = Agent.usingEndpointFactory(clock, shell.network, new_pool(clock))
        done = Deferred.fromCoroutine(perform(name, options, screen, clock, agent))
        shell.until(lambda: done.called)
        raise OutputError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(process, "_run_on_reactor", run_on_a_full_disk)
    monkeypatch.setattr(process, "discard_buffered_output", lambda: None)
    assert process.run_command("history", ["more/", *option.split()]) == status


def test_advice_is_only_for_keys_that_have_no_lasting_history(shell):
    shell.run("set flags/a 1")
    assert "only in memory" not in shell.run("history flags/ --recent").err
    assert shell.run("history flags/ --recent --since 1d").err.endswith("--recent")
    for line in ("set db/ 1", "set app/a 1"):
        shell.run(line)
    for typed in ("db/", "app"):
        assert shell.run(f"history {typed}").err.endswith("/ --keep\n")
