"""A prefix means the same keys in every command, and ``history`` shows their past."""

import json
from itertools import count, cycle, repeat
from shlex import quote

import pytest

from hraftd.cli.exit_codes import FAILED
from hraftd.client import Compacted
from hraftd.client.watching import Watch
from hraftd.common.prefixes import complete_prefix
from tests.cli import Shell

pytestmark = pytest.mark.medium

#: These end in a letter, a vowel sign, a combining accent, a bracket and an emoji.
NAMES = "app", "\u0938\u0947\u0935\u093e", "cafe\u0301", "app (old)", "\U0001f680"


def hide_behind_load_balancer(shell):
    """Return the only address left, which gives each request to the next node."""
    sites = shell.network.sites
    front, *_ = nodes = [*sites.values()]
    for address in [*sites]:
        del sites[address]
    roots = cycle([node.getResourceFor(None) for node in nodes])
    front.getResourceFor = lambda _: next(roots)
    sites["balancer:80"] = front
    return "balancer:80"


def keys_in(shell):
    return shell.run("list --null").out.split("\0")[:-1]


@pytest.mark.parametrize("typed", ["", "app/", "app:", "APP_", "app.", "app-"])
def test_prefix_that_ends_in_a_separator_is_complete(typed):
    assert complete_prefix(typed, is_literal=False) == typed


@pytest.mark.parametrize("name", NAMES)
@pytest.mark.parametrize("neighbour", ["", "-dev/token", "2/token"])
def test_no_command_touches_a_neighbour_unless_told_to(name, neighbour):
    shell = Shell()
    own, other = f"{name}/color", name + neighbour
    for key in (own, other):
        shell.run(f"set {quote(key)} x")
    assert json.loads(shell.run(f"export {quote(name)}").out) == {"color": "x"}
    lines = shell.run(f"history {quote(name)} --json").out.splitlines()
    shown = [json.loads(line)["key"] for line in lines]
    assert shown == ([own] if neighbour else [own, other])
    refused = shell.run(f"delete --prefix {quote(name)}")
    assert (refused.status, sorted(keys_in(shell))) == (FAILED, sorted([own, other]))
    assert "--literal" in refused.err
    assert len(json.loads(shell.run(f"export {quote(name)} --literal").out)) == 2
    shell.run(f"delete --prefix {quote(name)} --literal")
    assert keys_in(shell) == []


def test_delete_needs_no_slash_if_both_readings_agree():
    shell = Shell()
    for key in ("ap", "app/a", "app/\U0010ffff/b", "apq"):
        shell.run(f"set {key} x")
    assert "2 keys deleted" in shell.run("delete --prefix app").out


def test_history_shows_each_change_with_its_value_and_ends():
    shell = Shell()
    for line in ("set db/port 1", "set other 1", "set db/port 2", "delete db/port"):
        shell.run(line)
    ran = shell.run("history db")
    first, *_ = rows = [line.split() for line in ran.out.splitlines()]
    assert [row[1:] for row in rows] == [
        ["set", "db/port", "=", "1"],
        ["set", "db/port", "=", "2"],
        ["delete", "db/port"],
    ]
    assert "complete from index 1\n" in ran.err
    assert shell.run(f"history db --after {first[0]}").out.count("\n") == len(rows) - 1
    unknown = shell.run("history nothing")
    assert (unknown.status, unknown.out) == (0, "")


def test_history_reports_only_the_first_neighbour_that_it_skips():
    shell = Shell()
    for key in ("dba", "db/port", "dbb"):
        shell.run(f"set {key} 1")
    ran = shell.run("history db")
    assert [line.split()[2] for line in ran.out.splitlines()] == ["db/port"]
    skipped, complete, _ = ran.err.splitlines()
    assert "skipping keys such as 'dba', which are not under 'db/'" in skipped
    assert complete == "hraftd history: complete from index 1"


def test_history_ends_at_the_present(monkeypatch):
    shell = Shell(expires=False)
    present = json.loads(shell.run("set db/port 1 --json").out)["index"]
    enter, starts = Watch.__aenter__, {}

    async def enter_after_a_write(watch):
        if watch not in starts:
            starts[watch] = watch.index
            await shell.begin("set db/port later").outcome
        return await enter(watch)

    monkeypatch.setattr(Watch, "__aenter__", enter_after_a_write)
    assert shell.run("history db/").out == f"{present}  set     db/port = 1\n"
    ahead = shell.run(f"history db/ --after {present + 99}")
    assert (ahead.status, ahead.out, [*starts.values()]) == (0, "", [0, present + 1])


def test_history_ends_soon_after_a_lagging_node_has_caught_up():
    shell = Shell(expires=False)
    shell.run("set db/port 1")
    shell.group.cut("node2")
    shell.run("set other 1")
    front, _, lagging = shell.network.sites.values()
    own, other = front.getResourceFor(None), lagging.getResourceFor(None)
    front.getResourceFor = lambda it: other if b"watch" in it.path else own
    running = shell.begin("history db/")
    shell.until(lambda: running.out)
    assert not running.outcome.called
    shell.group.heal()
    healed = shell.group.clock.seconds()
    shell.until(lambda: running.outcome.called)
    assert shell.group.clock.seconds() - healed < 1


@pytest.mark.parametrize(
    ("oldest", "is_complete"),
    [
        (lambda: count(100, 10), True),
        (lambda: count(100, 1000), True),
        # A node may refuse for another reason, and report an earlier index.
        (lambda: iter([100, 10, 1]), True),
        (lambda: count(100, 10**15), False),
        (lambda: repeat(None), False),
    ],
    ids=["slow", "fast", "receding", "beyond the present", "not reported"],
)
def test_history_gives_up_more_changes_while_the_oldest_keep_going(
    oldest, is_complete, monkeypatch, tmp_path
):
    shell, backup = Shell(expires=False), quote(str(tmp_path / "backup"))
    # A restore raises the index far enough.
    shell.run(f"backup {backup}")
    present = json.loads(shell.run(f"restore {backup} --yes --json").out)["index"]
    firsts, tried = oldest(), {}

    async def enter(watch):
        tried[watch] = watch.index
        assert len(tried) < 10
        first = next(firsts)
        if first in (None, 10) or watch.index < first - 1:
            raise Compacted("they are gone", first)
        # Without an oldest index, this error ends the search.
        raise Compacted("it would have worked", None)

    monkeypatch.setattr(Watch, "__aenter__", enter)
    ran = shell.run("history db/")
    assert ran.err == ("it would have worked" if is_complete else "they are gone")
    assert [*tried.values()] == sorted(set(tried.values()))
    assert max(tried.values()) <= present
    assert all(watch.is_closed for watch in tried)


def test_history_says_where_it_begins_once_older_changes_are_gone(tmp_path):
    shell = Shell()
    backup = quote(str(tmp_path / "backup"))
    for line in ("set db/port 1", f"backup {backup}", f"restore {backup} --yes"):
        assert shell.run(line).status == 0
    index = json.loads(shell.run("set db/port 2 --json").out)["index"]
    ran = shell.run("history db")
    assert ran.out == f"{index}  set     db/port = 2\n"
    assert f"complete from index {index}\n" in ran.err


@pytest.mark.parametrize("furthest", range(3))
@pytest.mark.parametrize("is_balanced", [False, True])
def test_history_uses_the_node_that_reaches_back_furthest(furthest, is_balanced):
    shell = Shell()

    def forget(*numbers):
        shell.group.ticks(20)
        for number in numbers:
            shell.group.stores[f"node{number}"].history.forget()

    shell.run("set db/port 1")
    forget(0, 1, 2)
    shell.run("set db/port 2")
    forget(*{0, 1, 2} - {furthest})
    shell.run("set db/port 3")
    endpoint = hide_behind_load_balancer(shell) if is_balanced else "localhost:11000"
    lines = shell.run(f"history db --endpoint {endpoint}").out.splitlines()
    assert [line[-1] for line in lines] == ["2", "3"]


@pytest.mark.parametrize(
    "command", ["list", "list --keys", "list --json", "history ''"]
)
def test_each_item_has_one_line_whatever_its_key(command):
    shell = Shell()
    breaks = [
        chr(it) for it in range(1, 0x3000) if len(f"a{chr(it)}b".splitlines()) > 1
    ]
    for character in breaks:
        assert shell.run(f"set 'a{character}b' 'c{character}d'").status == 0
    heading = command == "list"
    assert len(shell.run(command).out.splitlines()) == heading + len(breaks)
