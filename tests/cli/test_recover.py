"""``hraftd recover``: its output, and the confirmation before it changes a node."""

from __future__ import annotations

import io
import json
import ssl
import sys
import threading
from contextlib import closing
from http.server import BaseHTTPRequestHandler, HTTPServer
from types import SimpleNamespace
from typing import TYPE_CHECKING

import pytest

from hraftd.cli.exit_codes import DONE, FAILED
from hraftd.cli.process import run_command
from hraftd.cli.recover import WARNING
from hraftd.kv.codec import encode_command
from hraftd.kv.commands import Set
from hraftd.raft.configuration import Configuration, Server, Suffrage
from hraftd.raft.messages import Entry, HardState
from hraftd.storage.database import Database
from tests.disks import CLUSTER, MEMBERS, NODE, reload
from tests.security.authority import Authority

if TYPE_CHECKING:
    from pathlib import Path

NEW = Configuration(
    (
        Server(NODE, "new:12000", "new:11000"),
        Server("node1", "new:12001", "", Suffrage.NONVOTER),
    )
)


class _Operator:
    """A user at a terminal, with a stopped node and a members file."""

    def __init__(self, directory: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        self.data_dir = directory / "data"
        self.members_file = directory / "members.json"
        self._monkeypatch = monkeypatch
        self.writes(NEW)
        with closing(Database(self.data_dir, NODE)) as database:
            database.open()
            log = [
                Entry(1, 1, MEMBERS),
                Entry(2, 1, encode_command(Set((("a", "1"), ("b", "2"))))),
            ]
            database.write(HardState(1, NODE), log, CLUSTER)

    def writes(self, members: Configuration) -> None:
        document = [
            {"id": server.id, "raft": server.raft, "voter": server.is_voter}
            | ({"http": server.http} if server.http else {})
            for server in members.servers
        ]
        self.members_file.write_text(json.dumps(document), "utf-8")

    def recovers(self, *options: str, types: str = "") -> int:
        """Run the command, answer its prompt, and return its exit status."""
        arguments = [*options, str(self.data_dir), str(self.members_file)]
        self._monkeypatch.setattr(sys, "stdin", io.StringIO(types))
        return run_command("recover", arguments)

    @property
    def members(self) -> Configuration | None:
        snapshot = reload(self.data_dir).snapshot
        return None if snapshot is None else snapshot.configuration


@pytest.fixture
def operator(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> _Operator:
    return _Operator(tmp_path, monkeypatch)


def test_recover_prints_its_plan_and_proceeds_when_confirmed(
    operator: _Operator, capsys: pytest.CaptureFixture[str]
) -> None:
    """The command reports what it found, what it will do and what may go wrong."""
    assert operator.recovers(types="yes\n") == DONE
    assert operator.members == NEW
    said = capsys.readouterr()
    assert said.err == "Type yes to continue: "
    found, _, rest = said.out.partition(WARNING)
    assert found == (
        f"The log of {NODE} (cluster {CLUSTER}) ends at entry 2 of term 1; applying "
        "all of its entries gives 2 keys.\n"
        "Its current members are:\n"
        "  node0: voter, Raft at localhost:12000, HTTP at localhost:11000\n"
        "They will be:\n"
        "  node0: voter, Raft at new:12000, HTTP at new:11000\n"
        "  node1: nonvoter, Raft at new:12001\n"
    )
    assert rest.startswith("\n- Every machine needs hraftd 0.5.0 or later")
    assert rest.endswith(
        "\nnode0 has been recovered; also recover node1, then start all nodes.\n"
    )


def test_recover_warns_if_the_data_will_come_from_another_node(
    operator: _Operator, capsys: pytest.CaptureFixture[str]
) -> None:
    operator.writes(Configuration((*NEW.servers, Server("first", "new:12002"))))
    assert operator.recovers("--yes") == DONE
    said = capsys.readouterr().out
    assert "first is the first voter, so its data will replace this node's" in said


def test_recover_warns_if_the_clock_is_behind_the_data(
    operator: _Operator,
    capsys: pytest.CaptureFixture[str],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("hraftd.cli.recover.time", SimpleNamespace(time=lambda: 60.0))
    assert operator.recovers("--yes") == DONE
    assert "is behind the indexes in this data" in capsys.readouterr().out


def test_bump_index_raises_the_index(
    operator: _Operator, capsys: pytest.CaptureFixture[str]
) -> None:
    assert operator.recovers("--yes", "--bump-index", "9e13") == DONE
    snapshot = reload(operator.data_dir).snapshot
    assert snapshot is not None
    # The operator's log ends at index 2.
    assert snapshot.last_index == 2 + 9 * 10**13
    assert "puts the indexes ahead of the clock" in capsys.readouterr().out


def test_bump_index_that_clients_cannot_hold_is_refused(
    operator: _Operator, capsys: pytest.CaptureFixture[str]
) -> None:
    assert operator.recovers("--yes", "--bump-index", str(2**53)) == FAILED
    assert "JavaScript" in capsys.readouterr().err
    assert reload(operator.data_dir).snapshot is None


def test_bump_index_is_refused_on_a_member_that_does_not_choose_the_index(
    operator: _Operator, capsys: pytest.CaptureFixture[str]
) -> None:
    operator.writes(Configuration((Server("first", "new:12002"), *NEW.servers)))
    assert operator.recovers("--yes", "--bump-index", "5") == FAILED
    advice = "recover first with --bump-index, and node0 without it"
    assert advice in capsys.readouterr().err
    assert reload(operator.data_dir).snapshot is None
    assert operator.recovers("--yes") == DONE


def test_yes_option_skips_the_prompt_but_still_warns(
    operator: _Operator, capsys: pytest.CaptureFixture[str]
) -> None:
    operator.writes(MEMBERS)
    operator.recovers("--yes")
    assert operator.members == MEMBERS
    said, error = capsys.readouterr()
    assert WARNING in said
    assert "is behind the indexes" not in said
    assert error == ""
    assert said.endswith("\nnode0 has been recovered.\n")


@pytest.mark.parametrize("is_secure", [False, True])
def test_recover_refuses_to_run_while_an_old_member_reports_that_it_is_ready(
    operator: _Operator,
    tmp_path: Path,
    capsys: pytest.CaptureFixture[str],
    is_secure: bool,
) -> None:
    status = 200

    class Member(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            self.send_response(status if self.path == "/readyz" else 404)
            self.end_headers()

        def log_message(self, *_: object) -> None:
            pass

    with HTTPServer(("127.0.0.1", 0), Member) as site:
        if is_secure:
            (tmp_path / "node.pem").write_bytes(Authority().issue())
            context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
            context.load_cert_chain(tmp_path / "node.pem")
            site.socket = context.wrap_socket(site.socket, server_side=True)
        thread = threading.Thread(target=site.serve_forever, args=[0.01])
        thread.start()
        other = Server("node1", "localhost:1", f"localhost:{site.server_port}")
        with closing(Database(operator.data_dir, NODE)) as database:
            database.open()
            known = Configuration((*MEMBERS.servers, other))
            database.write(HardState(1, NODE), [Entry(3, 1, known)], CLUSTER)
        try:
            assert operator.recovers("--yes") == FAILED
            assert capsys.readouterr().err.count("add --despite-leader") == 1
            assert operator.members is None
            status = 503
            assert operator.recovers("--yes") == DONE
        finally:
            site.shutdown()
            thread.join()
    assert operator.members == NEW


@pytest.mark.parametrize("typed", ["", "\n", "y\n", "no\n", "YES\n", "yes please\n"])
def test_recover_changes_nothing_unless_the_user_answers_yes(
    operator: _Operator, capsys: pytest.CaptureFixture[str], typed: str
) -> None:
    assert operator.recovers(types=typed) == FAILED
    assert capsys.readouterr().err.endswith("hraftd recover: nothing was changed\n")
    assert operator.members is None


def test_recover_refuses_a_member_list_that_omits_the_local_node(
    operator: _Operator, capsys: pytest.CaptureFixture[str]
) -> None:
    operator.writes(Configuration((Server("node1", "new:12001"),)))
    assert operator.recovers("--yes") == FAILED
    said, error = capsys.readouterr()
    assert said == ""
    assert "not in the new list of members" in error
    assert operator.members is None


def test_recover_refuses_a_node_with_damaged_data(
    operator: _Operator, capsys: pytest.CaptureFixture[str]
) -> None:
    (operator.data_dir / "hraftd.sqlite3").write_bytes(b"")
    assert operator.recovers("--yes") == FAILED
    assert " is damaged" in capsys.readouterr().err
