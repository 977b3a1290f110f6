"""The course's commands, as real processes."""

import signal
import socket
import subprocess
import sys
from contextlib import closing, suppress

import pytest

from tests.course.mistakes import OTHER, SOLUTION, edited, with_mistake
from tests.tools.nodes import Connection
from tests.tools.ports import free_port
from tests.tools.processes import DEADLINE, Program, environment, until

COURSE = (sys.executable, "-m", "hraftd.course")


def course(*words, typed=""):
    done = subprocess.run(
        [*COURSE, *words],
        input=typed,
        capture_output=True,
        text=True,
        env=environment({}),
        timeout=DEADLINE,
    )
    assert "Traceback" not in done.stderr
    return done.stdout + done.stderr


@pytest.mark.medium
def test_new_file_says_what_to_do_first(tmp_path):
    course("new", file := tmp_path / "raft.py")
    assert "self.host.send" not in file.read_text()
    assert "needed for this step: reset_election_timer" in course("mark", file)
    assert "exists" in course("new", file)


@pytest.mark.slow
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


@pytest.mark.slow
def test_file_in_utf_16_is_explained(tmp_path):
    (file := tmp_path / "raft.py").write_text(SOLUTION.read_text(), "utf-16")
    assert "save it as UTF-8" in course("mark", file)


@pytest.mark.slow
def test_last_step_leads_to_the_cluster_unless_the_class_was_renamed(tmp_path):
    (file := tmp_path / "raft.py").write_text(source := SOLUTION.read_text())
    assert f"run {file} --node 2" in course("mark", file, "--seeds", "1")
    file.write_text(source.replace("class Server", "class Raft"))
    assert "must be named Server" in course("mark", file)


def free_ports():
    """Return a value for ``--port`` with which all six ports of a cluster are free."""
    while True:
        with suppress(OSError):
            port = free_port()
            for offset in (1, 2, 1000, 1001, 1002):
                socket.create_server(("127.0.0.1", port + offset)).close()
            return port


@pytest.mark.parametrize(
    "file",
    [
        pytest.param(SOLUTION, marks=pytest.mark.medium),
        pytest.param(OTHER, marks=pytest.mark.slow),
    ],
    ids=["model", "other"],
)
def test_solution_keeps_its_keys_when_nodes_are_killed(file, tmp_path):
    def ask(numbers, method, path, body=None, status=200):
        def attempt():
            for number in numbers:
                with suppress(OSError), closing(Connection(port + number)) as node:
                    if (answer := node.ask(method, path, body)).status == status:
                        return answer.content

        return until(attempt, f"{method} {path} gets {status}")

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
