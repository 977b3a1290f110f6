"""The programs in ``docs/examples``, each as three processes that lose their leader."""

import re
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from itertools import count, takewhile
from runpy import run_path
from threading import Event

import pytest

from tests.replicated.clusters import processes, until_voters
from tests.tools.nodes import Connection, leader_among
from tests.tools.ports import free_port
from tests.tools.processes import DEADLINE, ROOT, until

__all__ = ["processes"]

pytestmark = pytest.mark.release

EXAMPLES = ROOT / "docs" / "examples"


def ask(port, method, path, content=None):
    """Return an answer's status and content, retrying during a start or an election."""

    def answered():
        try:
            with closing(Connection(port, DEADLINE)) as connection:
                answer = connection.ask(method, path, content)
        except ConnectionRefusedError:
            return None
        return answer.status not in (503, 504) and (answer.status, answer.content)

    return until(answered, f"{method} {path} is answered")


def launch(nodes):
    for node in nodes:
        node.launch()
    until_voters(nodes)


def kill_leader(nodes):
    """Return the killed leader, and then the survivors."""
    leader = leader_among(nodes)
    leader.kill()
    return leader, *(node for node in nodes if node is not leader)


def test_job_queue_example_loses_no_jobs_in_simulation(monkeypatch):
    monkeypatch.syspath_prepend(EXAMPLES)
    run_path(str(EXAMPLES / "test_job_queue.py"))["test_no_job_or_result_is_lost"]()


def test_job_queue_example_finishes_all_jobs_after_the_leader_is_killed(processes):
    jobs = [f"job{number}" for number in range(9)]
    nodes = [processes.prepare(name) for name in "abc"]
    for node in nodes:
        node.line = [
            *(sys.executable, EXAMPLES / "job_queue.py", "--id", node.id),
            *("--haddr", node.http, "--raddr", node.raft),
            *("--join", ",".join(each.http for each in nodes), *jobs),
        ]

    def results(node):
        return dict(re.findall(r"^(job\d): done by (\w)$", node.log, re.M))

    launch(nodes)
    until(lambda: "working on" in leader_among(nodes).log, "the leader holds a job")
    killed, first, second = kill_leader(nodes)
    until(lambda: sorted(results(first)) == jobs, "all jobs are done")
    until(lambda: results(second) == results(first), "the survivors agree")

    killed.log_file.unlink()
    killed.launch()
    until(lambda: results(killed) == results(first), "the old leader agrees")
    assert "working on" not in killed.log


def test_bookings_example_keeps_its_data_after_the_leader_is_killed(processes):
    pytest.importorskip("fastapi")
    pytest.importorskip("uvicorn")
    nodes = [processes.prepare(name) for name in "abc"]
    ports = {node: free_port() for node in nodes}
    for node in nodes:
        node.line = [
            *(sys.executable, "-m", "uvicorn", "bookings:app"),
            *("--app-dir", EXAMPLES, "--port", str(ports[node])),
        ]
        node.environment = {
            "MEMBER_ID": node.id,
            "MEMBER_HADDR": node.http,
            "MEMBER_RADDR": node.raft,
            "MEMBER_JOIN": ",".join(each.http for each in nodes),
        }
    ada, bob = (200, {"guest": "ada"}), (200, {"guest": "bob"})

    launch(nodes)
    assert ask(ports[nodes[0]], "PUT", "/seats/1A?guest=ada") == ada
    killed, first, second = kill_leader(nodes)
    assert ask(ports[first], "PUT", "/seats/1A?guest=bob")[0] == 409
    assert ask(ports[first], "PUT", "/seats/1A?guest=ada") == ada
    assert ask(ports[second], "GET", "/seats/1B")[0] == 404
    assert ask(ports[first], "PUT", "/seats/1B?guest=bob") == bob
    assert ask(ports[second], "GET", "/seats/1B") == bob

    killed.launch()
    assert ask(ports[killed], "GET", "/seats/1A") == ada
    assert ask(ports[killed], "GET", "/seats/1B") == bob


def test_key_value_example_keeps_its_data_after_the_leader_is_killed(processes):
    program = EXAMPLES / "key_value.py"
    assert len(program.read_text("utf-8").splitlines()) < 100
    nodes = [processes.prepare(name) for name in "abc"]
    ports = {node: free_port() for node in nodes}
    for node in nodes:
        join = () if node is nodes[0] else ("--join", nodes[0].http)
        node.line = [
            *(sys.executable, program, "--id", node.id),
            *("--haddr", f"127.0.0.1:{ports[node]}", "--maddr", node.http),
            *("--raddr", node.raft, *join, node.data_dir),
        ]

    launch(nodes)
    port = ports[nodes[1]]
    assert ask(port, "POST", "/key", {"a b": "1", "old": "2"}) == (200, {})
    for invalid in (b"{", {"a": 1}, {"large": "x" * 2**20}):
        assert ask(port, "POST", "/key", invalid)[0] == 400
    assert ask(port, "GET", "/keys")[0] == 404

    killed, first, second = kill_leader(nodes)
    assert ask(ports[first], "GET", "/key/a%20b") == (200, {"a b": "1"})
    assert ask(ports[first], "DELETE", "/key/old") == (200, {})
    assert ask(ports[second], "POST", "/key", {"new": "3"}) == (200, {})

    killed.launch()
    assert ask(ports[killed], "GET", "/key/old") == (200, {"old": ""})
    assert ask(ports[killed], "GET", "/key/new") == (200, {"new": "3"})
    killed.terminate()
    assert killed.ended() == 0


def test_tickets_example_sells_each_ticket_once_while_members_are_killed(processes):
    pytest.importorskip("gunicorn")
    nodes = [processes.prepare(name) for name in "abc"]
    web, port = processes.prepare("web"), free_port()
    for node in nodes:
        node.line = [sys.executable, EXAMPLES / "tickets.py", node.id]
        node.line += [node.http, node.raft]
    web.line = [
        *(sys.executable, "-m", "gunicorn", "tickets:app", "--preload"),
        *("--workers", "4", "--pythonpath", EXAMPLES, "--bind", f"127.0.0.1:{port}"),
    ]
    for node in (*nodes, web):
        node.environment = {"MEMBERS": ",".join(each.http for each in nodes)}
    launch(nodes)
    # Unlike a kill, a clean stop also ends the workers.
    with web.running():
        assert ask(port, "GET", "/nobody") == (200, [])
        responses = buy_while_members_are_killed(port, nodes)
        assert {answer.status for answer in responses.values()} == {200}
        sold = {answer.content: buyer for buyer, answer in responses.items()}
        # A call that ran twice would leave a gap, and a lost one would repeat a number.
        assert sorted(sold) == list(range(1, len(responses) + 1))
        assert ask(port, "POST", "/last") == (200, len(responses) + 1)
        for number in range(1, len(sold), 10):
            assert ask(port, "GET", f"/{sold[number]}") == (200, [number])


def buy_while_members_are_killed(port, nodes):
    """Return the response to each buyer."""
    responses, done = {}, Event()

    def buy(thread):
        for number in takewhile(lambda _: not done.is_set(), count()):
            with closing(Connection(port, 2 * DEADLINE)) as connection:
                buyer = f"{thread}-{number}"
                responses[buyer] = connection.ask("POST", f"/{buyer}")

    def until_more_are_sold():
        enough = len(responses) + 50
        until(lambda: len(responses) > enough, "more tickets are sold")

    with ThreadPoolExecutor(6) as threads:
        buyers = [threads.submit(buy, thread) for thread in range(6)]
        try:
            # The first three kills reach each member once, and the last the leader.
            for node in (*nodes, None):
                until_more_are_sold()
                victim = node or leader_among(nodes)
                victim.kill()
                until_more_are_sold()
                victim.launch()
                ask(victim.http_port, "GET", "/readyz")
        finally:
            done.set()
    for each in buyers:
        each.result()
    return responses
