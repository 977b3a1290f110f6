"""The puzzles of ``hraftd dev --puzzle``."""

import re
from functools import cache
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit
from urllib.request import url2pathname

import pytest

from hraftd.cli.arguments.dev_options import PUZZLES as COUNT
from hraftd.simulator.puzzles import PUZZLES, make_puzzle
from tests.cli.real import run
from tests.simulator.pages import content_of

pytestmark = pytest.mark.medium


@cache
def puzzle_page(number: int) -> dict[str, Any]:
    return content_of(make_puzzle(number))


def states(number: int) -> list[dict[str, dict[str, Any]]]:
    """Return the servers as the page shows them, after each change up to the answer."""
    puzzle = puzzle_page(number)
    history: list[dict[str, dict[str, Any]]] = [{}]
    for event in puzzle["events"]:
        if event["kind"] == "state" and event["at"] <= puzzle["at"]:
            server = history[-1].get(event["node"], {}) | event
            history.append(history[-1] | {event["node"]: server})
    return history[1:]


def explained(number: int, pattern: str) -> list[Any]:
    """Return the servers and the numbers that a puzzle's explanation names."""
    found = re.match(pattern, puzzle_page(number)["why"])
    assert found is not None
    return [int(word) if word.isdigit() else word for word in found.groups()]


def votes(number: int, term: int) -> set[tuple[str, str]]:
    """Return each server that voted in a term, with its choice."""
    return {
        (name, server["vote"])
        for servers in states(number)
        for name, server in servers.items()
        if server.get("term") == term and server.get("vote")
    }


def term_at(server: dict[str, Any], index: int) -> int | None:
    """Return the term of an entry that the page shows in a server's log."""
    first = server["last"] - len(server["tail"]) + 1
    return dict(enumerate(server["tail"], first)).get(index)


def test_first_puzzle_shows_a_second_vote() -> None:
    pattern = r"In term (\d+), (s\d) had voted for (s\d), .* voted for (s\d), too"
    term, voter, first, second = explained(1, pattern)
    assert first != second
    assert {(voter, first), (voter, second)} <= votes(1, term)
    assert states(1)[-1][voter]["vote"] == second


def test_second_puzzle_shows_a_leader_without_a_committed_entry() -> None:
    index, leader, term = explained(2, r"Entry (\d+) .* but (s\d) .* leads term (\d+)")
    servers = states(2)[-1]
    assert (servers[leader]["role"], servers[leader]["term"]) == ("leader", term)
    assert votes(2, term) == {(name, leader) for name in servers}
    committed = {term_at(it, index) for it in servers.values() if it["commit"] >= index}
    assert committed - {None, term_at(servers[leader], index)}


def test_third_puzzle_shows_two_winners_with_two_of_four_votes_each() -> None:
    *winners, term = explained(
        3, r"(s\d) and (s\d) .* term (\d+): two votes out of four"
    )
    assert [server["votes"] for server in states(3)[-1].values()] == 4 * [True]
    assert sorted(choice for _, choice in votes(3, term)) == sorted(2 * winners)
    for name in winners:
        seen = [servers.get(name, {}) for servers in states(3)]
        assert ("leader", term) in [(it.get("role"), it.get("term")) for it in seen]


def test_fourth_puzzle_shows_the_commit_of_an_entry_from_an_earlier_term() -> None:
    pattern = r"(s\d) leads term (\d+)\. .* entry (\d+), .* term (\d+), as soon as"
    name, term, index, earlier = explained(4, pattern)
    servers = states(4)[-1]
    leader = servers[name]
    assert (leader["role"], leader["term"], leader["commit"]) == ("leader", term, index)
    assert term_at(leader, index) == earlier < term
    assert sum(term_at(server, index) == earlier for server in servers.values()) >= 2
    assert sum(term in server["tail"] for server in servers.values()) < 2


def test_number_of_a_puzzle_does_not_give_its_answer_away() -> None:
    for number in range(1, COUNT + 1):
        puzzle = puzzle_page(number)
        assert puzzle["choices"][number - 1] != puzzle["answer"]


@pytest.mark.parametrize("number", range(1, COUNT + 1))
def test_each_puzzle_shows_a_violation_without_revealing_the_answer(
    number: int,
) -> None:
    puzzle = puzzle_page(number)
    assert puzzle["answer"] == PUZZLES[number - 1].rule
    assert sorted(puzzle["choices"]) == sorted(one.rule for one in PUZZLES)
    assert re.search(r"\bs\d .* term \d|^In term \d, s\d ", puzzle["why"])
    assert puzzle["begin"] < puzzle["at"] <= puzzle["end"]
    assert "violated" not in str(puzzle["events"])


def test_puzzle_command_prints_the_location_of_the_page() -> None:
    """It exits at once, without starting a node."""
    done = run("dev", "--puzzle", "1", "--no-browser")
    assert done.returncode == 0, done.stderr
    file = Path(url2pathname(urlsplit(done.stdout.split()[-1]).path))
    assert "Puzzle 1 of 4" in file.read_text("utf-8")
    file.unlink()
