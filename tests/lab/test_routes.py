"""The laboratory's HTTP interface, with real processes and without a browser."""

import json
import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
from contextlib import closing
from http.client import HTTPConnection
from typing import TYPE_CHECKING, Any
from urllib.parse import urlsplit

import pytest

from tests.cli.dev_output import pids_of
from tests.cli.real import DEADLINE, Process, free_base, until
from tests.tools.other_processes import is_running, kill

if TYPE_CHECKING:
    from collections.abc import Iterator

pytestmark = pytest.mark.release


class Laboratory:
    """A running ``hraftd dev``, and a client for its web server."""

    def __init__(self, *options: str) -> None:
        self.dev = Process("dev", "--port", str(free_base()), *options)
        self.dev.says("Ctrl-C stops it.")
        [address] = re.findall(r"^    (http://127\.0\.0\.1:\S+)$", self.dev.text, re.M)
        self.url = urlsplit(address)
        # The page's server learns a moment later that the cluster is ready.
        self.status()

    def ask(
        self, method: str, path: str, content: object = None, **headers: str
    ) -> tuple[int, Any]:
        """Make a request. A relative path is appended to the secret prefix."""
        target = path if path.startswith("/") else self.url.path + path
        body = None if content is None else json.dumps(content)
        assert self.url.port is not None
        http = HTTPConnection("127.0.0.1", self.url.port, timeout=DEADLINE)
        with closing(http):
            http.request(method, target, body, headers)
            answer = http.getresponse()
            return answer.status, json.loads(answer.read() or "null")

    def events(self) -> list[dict[str, Any]]:
        """Return what a new page receives, before any new event."""
        events = []
        assert self.url.port is not None
        http = HTTPConnection("127.0.0.1", self.url.port, timeout=DEADLINE)
        with closing(http):
            http.request("GET", self.url.path + "events")
            for line in http.getresponse():
                if line.startswith(b"data: "):
                    events.append(json.loads(line[6:]))
                    if events[-1]["kind"] == "ready":
                        return events
        raise AssertionError("the stream has ended")

    def status(self) -> dict[str, Any]:
        return [each for each in self.events() if each["kind"] == "status"][-1]

    def last_role(self, name: str) -> dict[str, Any]:
        roles = [each for each in self.events() if each["kind"] == "role"]
        return [each for each in roles if each["node"] == name][-1]

    def member(self, name: str) -> dict[str, Any]:
        [member] = [one for one in self.status()["members"] if one["id"] == name]
        return dict(member)

    def state(self, name: str) -> str:
        return str(self.member(name)["state"])

    def end(self) -> str:
        """Stop the process with Ctrl-C, and return everything that it printed."""
        self.dev.ctrl_c()
        self.dev.ended()
        output = self.dev.text
        self.dev.end()
        return output


@pytest.fixture(scope="module")
def laboratory() -> Iterator[Laboratory]:
    """Start one laboratory for all tests."""
    laboratory = Laboratory()
    yield laboratory
    laboratory.end()


@pytest.mark.parametrize(
    ("method", "path"),
    [
        *(("GET", path) for path in ("", "page/ring.js", "events")),
        *(("POST", path) for path in ("process", "wires", "disk", "tour")),
        *(("POST", path) for path in ("txn", "nodes/node0/txn")),
    ],
)
def test_requests_without_the_url_secret_or_from_another_origin_are_refused(
    laboratory: Laboratory, method: str, path: str
) -> None:
    ask = laboratory.ask
    assert ask(method, f"/{path}", {})[0] == 403
    assert ask(method, f"/wrong/{path}", {})[0] == 403
    assert ask(method, path, {}, Host="rebound.test")[0] == 403
    assert ask(method, path, {}, Origin="http://elsewhere.test")[0] == 403


def test_invalid_requests_get_an_error_message(laboratory: Laboratory) -> None:
    for path, content, status in (
        ("process", [], 400),
        ("process", {"node": "node0"}, 400),
        ("process", {"node": "node9", "state": "down"}, 409),
        ("process", {"node": ["node0"], "state": "down"}, 409),
        ("process", {"node": "node0", "state": "gone"}, 409),
        ("wires", {"node": "node0", "others": "node1", "state": "cut"}, 409),
        ("wires", {"node": "node0", "others": ["node0"], "state": "cut"}, 409),
        ("wires", {"node": "node0", "others": ["node1"], "state": 1}, 409),
        ("disk", {"node": "node0"}, 400),
        ("disk", {"node": "node9", "state": "hung"}, 409),
        ("disk", {"node": "node0", "state": ["hung"]}, 409),
        ("tour", {"progress": {"revision": 1}}, 409),
        ("tour", {"progress": {"revision": 1, "step": 0, "guess": "x" * 9_999}}, 409),
        ("nodes/node9/txn", {"then": []}, 404),
    ):
        found, answer = laboratory.ask("POST", path, content)
        assert (found, len(answer["error"]) > 5) == (status, True), (path, content)


def test_only_the_first_report_of_each_step_of_the_tour_counts(
    laboratory: Laboratory,
) -> None:
    for revision, step in ((1, 1), (1, 7), (2, 2)):
        progress = {"revision": revision, "step": step}
        assert laboratory.ask("POST", "tour", {"progress": progress}) == (200, {})

    def steps() -> list[int]:
        return [
            it["progress"]["step"] for it in laboratory.events() if "progress" in it
        ]

    until(lambda: 2 in steps(), "the last report is in the session")
    assert steps() == [1, 2]


def test_nodes_do_not_serve_the_fault_injection_routes(laboratory: Laboratory) -> None:
    """Only the parent process serves them, even for nodes in a laboratory."""
    [http] = re.findall(r"node0  http://(\S+)", laboratory.dev.text)
    for path in ("/process", "/wires", "/disk", "/nodes/node0/txn", "/page/ring.js"):
        with closing(HTTPConnection(http, timeout=DEADLINE)) as connection:
            connection.request("POST", path, "{}")
            assert connection.getresponse().status in (404, 405), path


def test_nodes_can_be_killed_restarted_paused_and_resumed(
    laboratory: Laboratory,
) -> None:
    """A restarted node keeps its data. All nodes can also be changed at once."""

    def change(name: str, state: str) -> None:
        wanted = {"node": name, "state": state}
        assert laboratory.ask("POST", "process", wanted) == (200, {})
        until(lambda: laboratory.state(name) == state, f"{name} is {state}")

    write = {"then": [{"set": "k", "value": "v"}]}
    assert laboratory.ask("POST", "txn?forward", write)[0] == 200
    for name in ("node0", "node1", "node2"):
        change(name, "down")
    assert laboratory.ask("POST", "txn?forward", write)[0] == 503
    for name in ("node0", "node1", "node2"):
        change(name, "up")
    read = {"then": [{"get": "k"}]}
    until(lambda: laboratory.ask("POST", "txn?forward", read)[0] == 200, "a leader")
    _, answer = laboratory.ask("POST", "txn?forward", read)
    assert answer["results"][0]["value"] == "v"
    if sys.platform == "win32":
        # A process cannot be paused on Windows.
        return
    change("node1", "paused")
    # It is not an error if the browser disconnects before the node responds.
    assert laboratory.url.port is not None
    with closing(HTTPConnection("127.0.0.1", laboratory.url.port)) as browser:
        browser.request("POST", f"{laboratory.url.path}nodes/node1/txn", "{}")
        laboratory.status()
    change("node1", "up")
    assert "Traceback" not in laboratory.dev.text


@pytest.mark.skipif(sys.platform == "win32", reason="needs SIGSTOP")
def test_silent_node_is_not_said_to_be_paused_or_resumed() -> None:
    laboratory = Laboratory()
    pid = pids_of(laboratory.dev)["node1"]

    def texts() -> list[str | None]:
        return [event.get("text") for event in laboratory.events()]

    try:
        os.kill(pid, signal.SIGSTOP)
        until(lambda: "node1 has stopped reporting" in texts(), "it is silent")
        os.kill(pid, signal.SIGCONT)
        until(lambda: "node1 reports again" in texts(), "it is back")
    finally:
        os.kill(pid, signal.SIGCONT)
        laboratory.end()


def test_node_that_is_restarted_with_the_printed_command_is_shown() -> None:
    laboratory = Laboratory()
    [(line, name)] = re.findall(r"hraftd\S* (--id (\w+) .*)", laboratory.dev.text)
    kill(pids_of(laboratory.dev)[name])
    until(lambda: laboratory.state(name) == "down", "it is down")
    outside = Process(*shlex.split(line.replace("\\", "\\\\")))
    try:
        until(lambda: laboratory.state(name) == "up", "it is shown as running")
        write = {"then": [{"set": "k", "value": "v"}]}
        until(lambda: laboratory.ask("POST", "txn?forward", write)[0] == 200, "a write")

        def logs() -> set[tuple[int, int]]:
            return {(it["term"], it["commit"]) for it in laboratory.status()["members"]}

        until(lambda: len(logs()) == 1, "it is shown as having caught up")
        term = laboratory.member(name)["term"]
        until(lambda: laboratory.last_role(name)["term"] == term, "its role is known")
        _, refusal = laboratory.ask("POST", "process", {"node": name, "state": "down"})
        assert "stop it there and start it here" in refusal["error"]
        outside.kill()
        until(lambda: laboratory.state(name) == "down", "it is down again")
        assert (
            laboratory.ask("POST", "process", {"node": name, "state": "up"})[0] == 200
        )
        until(lambda: laboratory.member(name)["tail"], "it reports its entries again")
    finally:
        outside.end()
        laboratory.end()


def test_node_with_a_hung_disk_can_be_killed_repaired_or_stopped() -> None:
    laboratory = Laboratory()
    members = laboratory.status()["members"]
    name = next(member["id"] for member in members if member["role"] == "follower")

    def change(what: str, state: str) -> None:
        assert laboratory.ask("POST", what, {"node": name, "state": state}) == (200, {})

    def unsaved_entries() -> int:
        member = laboratory.member(name)
        return int(member["last"] - member["stable"])

    def hang_a_save() -> None:
        change("disk", "hung")
        write = {"then": [{"set": "k", "value": "v"}]}

        def has_piled_up() -> bool:
            laboratory.ask("POST", "txn?forward", write)
            return unsaved_entries() > 1

        until(has_piled_up, "entries wait for the disk")

    try:
        hang_a_save()
        stable = laboratory.member(name)["stable"]
        for state in ("down", "up"):
            change("process", state)
            until(lambda wanted=state: laboratory.state(name) == wanted, state)
        # The entries were lost with the process, and the disk still hangs.
        until(unsaved_entries, "the leader sends the entries again")
        member = laboratory.member(name)
        assert (member["disk"], member["stable"]) == ("hung", stable)
        change("disk", "healthy")
        until(lambda: not unsaved_entries(), "the entries are saved")
        hang_a_save()
    finally:
        output = laboratory.end()
    assert "all nodes stopped" in output
    for complaint in ("Traceback", "was killed", "shutdown has not finished"):
        assert complaint not in output


def test_killing_the_parent_stops_all_nodes_even_a_paused_one() -> None:
    laboratory = Laboratory("--nodes", "2")
    pids = pids_of(laboratory.dev)
    if sys.platform != "win32":
        wanted = {"node": "node1", "state": "paused"}
        assert laboratory.ask("POST", "process", wanted)[0] == 200
    kill(laboratory.dev.pid)
    until(lambda: not any(map(is_running, pids.values())), "all ended")


def test_secure_dev_cluster_accepts_writes_from_its_ui_and_its_curl_example() -> None:
    laboratory = Laboratory("--nodes", "1", "--secure", "--no-browser")
    try:
        write = {"then": [{"set": "k", "value": "v"}]}
        until(lambda: laboratory.ask("POST", "txn?forward", write)[0] == 200, "a write")
        if shutil.which("curl") is None:
            return
        lines = laboratory.dev.text.splitlines()
        [typed] = [line for line in lines if "curl" in line and "-XPUT" in line]
        done = subprocess.run(
            typed, shell=True, capture_output=True, text=True, check=True
        )
        assert '"index"' in done.stdout
    finally:
        laboratory.end()
