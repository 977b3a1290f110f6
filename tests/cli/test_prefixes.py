"""A prefix means the same keys in every command, and ``history`` shows their past."""

import json
from itertools import cycle
from shlex import quote

import pytest

from hraftd.cli.exit_codes import FAILED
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
