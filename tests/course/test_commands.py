"""The course's commands, as real processes."""

import signal
import socket
from contextlib import closing, suppress
from unittest.mock import Mock

import pytest
from attrs import evolve
from twisted.internet.testing import MemoryReactorClock

from hraftd.course.host import Configuration, Saved, Snapshot
from hraftd.course.node import FOUNDERS, NAMES, Node
from hraftd.course.storage import Storage
from hraftd.raft.messages import AppendEntries, Entry
from tests.course.commands import COURSE, course
from tests.course.later_mistakes import FULL_SOLUTION, with_edits
from tests.course.mistakes import OTHER, SOLUTION, edited, with_mistake
from tests.tools.nodes import Connection
from tests.tools.ports import free_port
from tests.tools.processes import Program, until


@pytest.mark.medium
def test_new_file_says_what_to_do_first(tmp_path):
    course("new", file := tmp_path / "raft.py")
    assert "self.host.send" not in file.read_text()
    assert "needed for this step: reset_election_timer" in course("mark", file)
    assert "exists" in course("new", file)


@pytest.mark.release
@pytest.mark.parametrize(
    ("habit", "expected"),
    [
        ("import time; time.sleep(1)", "must not wait"),
        ("while True: pass", "in on_timer: while True"),
        ("import logging; logging.warning('hello')", "| WARNING:root:hello"),
        ("from helper import WORD; print(WORD)", "| beside"),
        ("breakpoint()", "(Pdb) 'follower'"),
        ("import pdb; pdb.set_trace()", "(Pdb) 'follower'"),
        ("import pdb; pdb.set_trace()", "but has not saved that"),
        ("input()", "call breakpoint() in your code, and add --debug"),
        (f"import signal; signal.raise_signal({signal.SIGINT})", "Interrupted."),
        ("if", "invalid syntax (raft.py, line"),
    ],
)
def test_habit_works_or_is_explained(tmp_path, habit, expected):
    source = edited(
        with_mistake("vote not saved"), "on_timer", "if ", f"{habit}\n        if "
    )
    (file := tmp_path / "raft.py").write_text(source)
    (tmp_path / "helper.py").write_text("WORD = 'beside'")
    options = ["--debug"] if "Pdb" in expected else []
    assert expected in course("mark", file, *options, typed="p self.role\nq\n")


@pytest.mark.release
def test_file_in_utf_16_is_explained(tmp_path):
    (file := tmp_path / "raft.py").write_text(SOLUTION.read_text(), "utf-16")
    assert "save it as UTF-8" in course("mark", file)


@pytest.mark.release
def test_last_step_leads_to_the_cluster_unless_the_class_was_renamed(tmp_path):
    (file := tmp_path / "raft.py").write_text(source := SOLUTION.read_text())
    output = course("mark", file, "--seeds", "1", status=0)
    assert f"run {file} --node 2" in output
    assert "two more steps" in output
    assert "assignment 7" in course("mark", file, "--step", "7", status=1)
    assert "def on_compact" in course("assignment", "7", status=0)
    file.write_text(source.replace("class Server", "class Raft"))
    assert "must be named Server" in course("mark", file)


def free_ports():
    """Return a ``--port`` with which all eight ports of a cluster are free."""
    while True:
        with suppress(OSError):
            port = free_port()
            for offset in (1, 2, 3, 1000, 1001, 1002, 1003):
                socket.create_server(("127.0.0.1", port + offset)).close()
            return port


def ask_nodes(port, numbers, method, path, body=None, status=200):
    """Ask nodes in turn, until one responds with a status; return its content."""

    def attempt():
        for number in numbers:
            with suppress(OSError), closing(Connection(port + number)) as node:
                if (answer := node.ask(method, path, body)).status == status:
                    return answer.content

    return until(attempt, f"{method} {path} gets {status}")


@pytest.mark.parametrize(
    "file",
    [
        pytest.param(SOLUTION, marks=pytest.mark.medium),
        pytest.param(OTHER, marks=pytest.mark.release),
    ],
    ids=["model", "other"],
)
def test_solution_keeps_its_keys_when_nodes_are_killed(file, tmp_path):
    def ask(*arguments, **options):
        return ask_nodes(port, *arguments, **options)

    def launch_all():
        # Wine sometimes keeps listening on a killed process's port, so take new ones.
        port = free_ports()
        line = [*COURSE, "run", str(file), "--port", str(port), "--node"]
        for number, node in enumerate(nodes):
            node.line = [*line, str(number)]
            node.launch()
        return port

    everyone = range(3)
    nodes = [Program(tmp_path / str(number)) for number in everyone]
    try:
        port = launch_all()
        leader = int(ask([0], "POST", "/key", {"a": "1"})["leader"][-1])
        assert f"curl http://127.0.0.1:{port}/key/foo" in nodes[0].log
        nodes[leader].kill()
        # This does not fit into one value of AMP.
        ask(everyone, "POST", "/key", large := {"b": "v" * 70_000})
        ask(everyone, "DELETE", "/key/a")
        for node in nodes:
            node.kill()
        port = launch_all()
        assert ask([leader], "GET", "/key/b") == large
        ask(everyone, "GET", "/key/a?level=linearizable", status=404)
    finally:
        for node in nodes:
            node.kill()
            print(node.log)


@pytest.mark.release
def test_fourth_node_joins_from_a_snapshot_and_replaces_a_founder(tmp_path):
    def ask(*arguments, **options):
        return ask_nodes(port, *arguments, **options)

    port, everyone = free_ports(), range(4)
    nodes = [Program(tmp_path / str(number)) for number in everyone]
    try:
        for number, node in enumerate(nodes):
            options = ["--port", str(port), "--node", str(number)]
            node.line = [*COURSE, "run", str(FULL_SOLUTION), *options]
            node.launch()
        ask([0], "POST", "/key", {"first": "1"})
        for _ in range(110):
            ask([0], "POST", "/key", {"large": "v" * 5000})
        assert "not a member" in ask([3], "POST", "/key", {}, status=503)["error"]
        assert len(ask(everyone, "POST", "/members/node3")["members"]) == 4
        assert ask([3], "GET", "/key/first") == {"first": "1"}
        assert (tmp_path / "3" / "node3.saved").stat().st_size < 50 * 5000
        for number in (0, 1):
            ask(everyone, "DELETE", f"/members/node{number}")
            nodes[number].kill()
        ask([2, 3], "DELETE", "/members/node3", status=409)
        leader = int(ask([2, 3], "POST", "/key", {"last": "2"})["leader"][-1])
        nodes[5 - leader].kill()
        # Without a majority, it cannot know that nobody is adding node0 again.
        ask([leader], "DELETE", "/members/node0", status=504)
        nodes[leader].kill()
        for node in nodes[2:]:
            node.launch()
        assert ask([2, 3], "GET", "/key/last?level=linearizable") == {"last": "2"}
        assert ask([2], "GET", "/members") == {"members": ["node2", "node3"]}
    finally:
        for node in nodes:
            node.kill()
            print(node.log)


def test_removed_leader_does_not_name_itself(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    node = Node(MemoryReactorClock(), Mock(), 0, 0)
    node.start(Mock())
    monkeypatch.setattr(node, "call", Mock())
    node.send("node1", AppendEntries(1, "node0", 0, 0, (), 0))
    node.apply(Entry(1, 1, Configuration(NAMES)))
    assert node.leader == "node0"
    node.apply(Entry(2, 1, Configuration(NAMES[1:])))
    assert node.leader == ""


_SNAPSHOT = Snapshot(5, 1, b"{}", FOUNDERS)
_WITHOUT_STEP_8 = with_edits([]).replace("def on_add_server", "def unused")


@pytest.mark.release
@pytest.mark.parametrize(
    ("source", "state", "expected"),
    [
        (SOLUTION.read_text(), Saved(1, snapshot=_SNAPSHOT), "needs step 7"),
        (
            with_edits([("save", ", self.snapshot", "")]),
            Saved(1, snapshot=_SNAPSHOT),
            "would lose the snapshot",
        ),
        (
            _WITHOUT_STEP_8,
            Saved(1, log=(Entry(1, 1, Configuration(NAMES)),)),
            "needs step 8",
        ),
        (
            _WITHOUT_STEP_8,
            Saved(1, snapshot=evolve(_SNAPSHOT, members=NAMES)),
            "needs step 8",
        ),
    ],
    ids=["six steps", "unfinished", "change in the log", "change in the snapshot"],
)
def test_earlier_file_leaves_the_data_of_a_later_step_alone(
    tmp_path, monkeypatch, source, state, expected
):
    monkeypatch.chdir(tmp_path)
    (file := tmp_path / "raft.py").write_text(source)
    Storage("node0.saved").write(state)
    assert expected in course("run", file, "--port", str(free_ports()), status=1)
    assert Storage("node0.saved").read() == state
