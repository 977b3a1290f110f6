"""``hraftd recover``: its output, and the confirmation before it changes a node."""

import io
import json
import socket
import ssl
import sys
import threading
from contextlib import closing, contextmanager
from http.server import BaseHTTPRequestHandler, HTTPServer
from types import SimpleNamespace
from typing import TYPE_CHECKING

import pytest

from hraftd.cli.exit_codes import DONE, FAILED
from hraftd.cli.offline.recover import WARNING
from hraftd.cli.process import run_command
from hraftd.common.markers import MarkerFile
from hraftd.node.kv.accounts import Accounts
from hraftd.node.kv.codec import encode_command
from hraftd.node.kv.commands import Set, SetAccounts, SetUsers
from hraftd.node.kv.users import StoredUsers
from hraftd.raft.configuration import Configuration, Server, Suffrage
from hraftd.raft.messages import Entry, HardState
from hraftd.storage.database import Database
from tests.security.authority import Authority
from tests.tools.disks import CLUSTER, MEMBERS, NODE, reload
from tests.tools.ports import free_port

if TYPE_CHECKING:
    from collections.abc import Iterator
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

    def knows(self, other: Server) -> None:
        """Add a member to the configuration in the node's log."""
        with closing(Database(self.data_dir, NODE)) as database:
            database.open()
            known = Configuration((*MEMBERS.servers, other))
            database.write(HardState(1, NODE), [Entry(3, 1, known)], CLUSTER)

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
    assert rest.startswith("\n- Recover each of the listed nodes once")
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
    assert "that first lacks, so first back up its\n  data directory.\n" in said


@pytest.mark.parametrize(
    ("is_enabled", "state"), [(True, "enabled"), (False, "DISABLED")]
)
def test_recover_says_whether_etcds_authentication_will_be_enabled(
    operator: _Operator,
    capsys: pytest.CaptureFixture[str],
    is_enabled: bool,
    state: str,
) -> None:
    command = encode_command(SetAccounts(Accounts(revision=2, is_enabled=is_enabled)))
    with closing(Database(operator.data_dir, NODE)) as database:
        database.open()
        database.write(HardState(1, NODE), [Entry(3, 1, command)], CLUSTER)
    assert operator.recovers("--yes") == DONE
    assert f"etcd's authentication will be {state}" in capsys.readouterr().out


@pytest.mark.parametrize("sign", ["users", "marker"])
def test_recover_warns_that_a_secure_node_may_have_outdated_users(
    operator: _Operator, capsys: pytest.CaptureFixture[str], sign: str
) -> None:
    if sign == "marker":
        MarkerFile(operator.data_dir, "secure").write()
    else:
        command = encode_command(SetUsers(StoredUsers(1, "", "admin")))
        with closing(Database(operator.data_dir, NODE)) as database:
            database.open()
            database.write(HardState(1, NODE), [Entry(3, 1, command)], CLUSTER)
    assert operator.recovers("--yes") == DONE
    assert "Check them with hraftd\n  user --cluster --list," in capsys.readouterr().out


def test_recover_warns_that_etcd_keys_without_users_will_be_open(
    operator: _Operator, capsys: pytest.CaptureFixture[str]
) -> None:
    command = encode_command(Set((("etcd/key/a", "1"),)))
    with closing(Database(operator.data_dir, NODE)) as database:
        database.open()
        database.write(HardState(1, NODE), [Entry(3, 1, command)], CLUSTER)
    assert operator.recovers("--yes") == DONE
    assert "anyone will have access" in capsys.readouterr().out


def test_recover_warns_if_the_clock_is_behind_the_data(
    operator: _Operator,
    capsys: pytest.CaptureFixture[str],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(
        "hraftd.cli.offline.recover.time", SimpleNamespace(time=lambda: 60.0)
    )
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


def test_advice_names_the_flags_of_a_node_that_hraftd_etcd_has_started(
    operator: _Operator, capsys: pytest.CaptureFixture[str]
) -> None:
    operator.writes(MEMBERS)
    MarkerFile(operator.data_dir, "etcd-flags").write()
    operator.recovers("--yes")
    assert "--initial-cluster-state existing" in capsys.readouterr().out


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
    done, next_steps = said.splitlines()[-2:]
    assert done == "node0 has been recovered."
    assert next_steps.endswith(f"--join {MEMBERS.servers[0].http}.")
    assert "etcd" not in said
    assert "the longest TTL (or --hold) of your locks" in said
    assert "any other node may have writes that node0 lacks" in next_steps


def test_lone_recovery_names_the_members_whose_data_is_to_be_kept(
    operator: _Operator, capsys: pytest.CaptureFixture[str], closed: str
) -> None:
    operator.knows(Server("node1", closed))
    operator.writes(Configuration((Server(NODE, "new:12000"),)))
    assert operator.recovers("--yes") == DONE
    next_steps = capsys.readouterr().out.splitlines()[-1]
    assert "newest, node1 may have writes that node0 lacks" in next_steps
    assert "--join ADDRESS." in next_steps


def test_recovered_copy_leaves_the_other_nodes_alone(
    operator: _Operator, capsys: pytest.CaptureFixture[str]
) -> None:
    operator.writes(Configuration(NEW.servers[:1]))
    assert operator.recovers("--yes", "--despite-leader") == DONE
    said = capsys.readouterr().out
    assert "leave their data as it is" in said
    assert "aside" not in said


def test_directory_of_etcd_is_sent_to_the_command_that_imports_it(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert run_command("recover", [str(tmp_path)]) == FAILED
    assert capsys.readouterr().err.endswith(" is missing\n")
    (tmp_path / "member" / "snap").mkdir(parents=True)
    assert run_command("recover", [str(tmp_path)]) == FAILED
    assert "start hraftd-etcd there, without --force" in capsys.readouterr().err


#: The status and the JSON with which a member responds, by path.
Responses = dict[str, tuple[int, object]]

HAS_LEADER, UNKNOWN = "has a leader, so the majority", "cannot tell whether node1 has"


def _status(leader: str | None, responder: str = "node1") -> Responses:
    named = leader and {"id": leader}
    return {
        "/status": (
            200,
            {
                "me": {"id": responder},
                "cluster": CLUSTER,
                "leader": named,
                "log": {"end": [0, 0]},
            },
        ),
        "/readyz": (503, {"code": "stale"}),
    }


def _behind_a_password(status: int, code: str = "") -> Responses:
    return {"/status": (401, {}), "/readyz": (status, {"code": code})}


@contextmanager
def _serving(responses: Responses, tls: ssl.SSLContext | None = None) -> Iterator[str]:
    class Member(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            status, content = responses.get(self.path, (404, None))
            self.send_response(status)
            self.end_headers()
            self.wfile.write(json.dumps(content).encode())

        def log_message(self, *_: object) -> None:
            pass

    with HTTPServer(("127.0.0.1", 0), Member) as site:
        if tls is not None:
            site.socket = tls.wrap_socket(site.socket, server_side=True)
        thread = threading.Thread(target=site.serve_forever, args=[0.01])
        thread.start()
        try:
            yield f"127.0.0.1:{site.server_port}"
        finally:
            site.shutdown()
            thread.join()


@pytest.fixture
def tls(tmp_path: Path) -> ssl.SSLContext:
    """Return a server's context, which trusts the certificate in ``node.pem``."""
    authority = Authority()
    (tmp_path / "node.pem").write_bytes(authority.issue())
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(tmp_path / "node.pem")
    context.load_verify_locations(cadata=authority.pem.decode())
    return context


@pytest.fixture
def closed() -> str:
    """Return an address at which nothing listens."""
    return f"127.0.0.1:{free_port()}"


def _check_outcome(
    operator: _Operator, capsys: pytest.CaptureFixture[str], refusal: str | None
) -> None:
    if refusal is not None:
        assert operator.recovers("--yes") == FAILED
        error = capsys.readouterr().err
        assert refusal in error
        assert error.count("add --despite-leader") == 1
        assert operator.members is None
    assert (
        operator.recovers("--yes", *(["--despite-leader"] if refusal else [])) == DONE
    )
    assert operator.members == NEW


@pytest.mark.medium
@pytest.mark.parametrize("is_secure", [False, True])
@pytest.mark.parametrize(
    ("responses", "refusal"),
    [
        (_status("node2"), HAS_LEADER),
        (_status(None), None),
        (_status(None, responder="node2"), None),
        (_behind_a_password(200), HAS_LEADER),
        (_behind_a_password(503, "no_leader"), None),
        (_behind_a_password(503, "not_member"), None),
        (_behind_a_password(503, "stale"), UNKNOWN),
        *((_behind_a_password(status), UNKNOWN) for status in (401, 403, 429, 503)),
    ],
)
def test_recover_refuses_unless_a_running_member_shows_that_it_has_no_leader(
    operator: _Operator,
    capsys: pytest.CaptureFixture[str],
    tls: ssl.SSLContext,
    closed: str,
    responses: Responses,
    refusal: str | None,
    is_secure: bool,
) -> None:
    with _serving(responses, tls if is_secure else None) as http:
        operator.knows(Server("node1", closed, http))
        _check_outcome(operator, capsys, refusal)


@pytest.mark.medium
@pytest.mark.parametrize(
    ("certificate", "leader", "refusal"),
    [
        (None, None, UNKNOWN),
        ("missing.pem", None, "cannot read"),
        ("node.pem", "node2", HAS_LEADER),
        ("node.pem", None, None),
    ],
)
def test_recover_presents_the_client_certificate(
    operator: _Operator,
    capsys: pytest.CaptureFixture[str],
    monkeypatch: pytest.MonkeyPatch,
    tmp_path: Path,
    tls: ssl.SSLContext,
    closed: str,
    certificate: str | None,
    leader: str | None,
    refusal: str | None,
) -> None:
    tls.verify_mode = ssl.CERT_REQUIRED
    if certificate:
        monkeypatch.setenv("HRAFTD_CLIENT_CERT", str(tmp_path / certificate))
    with _serving(_status(leader), tls) as http:
        operator.knows(Server("node1", closed, http))
        _check_outcome(operator, capsys, refusal)


@pytest.mark.medium
@pytest.mark.parametrize("client_url", ["none", "closed", "shared"])
@pytest.mark.parametrize(
    ("responses", "refusal"),
    [(_status("node1"), HAS_LEADER), (_status(None), None), ({}, UNKNOWN)],
)
def test_recover_asks_the_raft_port_if_the_http_address_does_not_lead_to_the_member(
    operator: _Operator,
    capsys: pytest.CaptureFixture[str],
    closed: str,
    client_url: str,
    responses: Responses,
    refusal: str | None,
) -> None:
    with _serving(_status(None, "node2")) as shared, _serving(responses) as raft:
        http = {"none": "", "closed": closed, "shared": shared}[client_url]
        operator.knows(Server("node1", raft, http))
        _check_outcome(operator, capsys, refusal)


@pytest.mark.medium
@pytest.mark.parametrize(
    "change",
    [{"leader": "malformed"}, {"me": {}}, {"leader": {"id": "node2"}, "cluster": None}],
)
def test_incomplete_status_does_not_prove_that_there_is_no_leader(
    operator: _Operator, capsys: pytest.CaptureFixture[str], closed: str, change: dict
) -> None:
    responses = _status(None)
    responses["/status"][1].update(change)
    with _serving(responses) as http:
        operator.knows(Server("node1", closed, http))
        _check_outcome(operator, capsys, UNKNOWN)


@pytest.mark.medium
def test_recover_refuses_until_a_frozen_member_is_stopped(
    operator: _Operator,
    capsys: pytest.CaptureFixture[str],
    monkeypatch: pytest.MonkeyPatch,
    closed: str,
) -> None:
    monkeypatch.setattr("hraftd.cli.offline.member_probe._PROBE_TIMEOUT", 0.1)
    with socket.create_server(("127.0.0.1", 0)) as frozen:
        operator.knows(Server("node1", closed, f"127.0.0.1:{frozen.getsockname()[1]}"))
        assert operator.recovers("--yes") == FAILED
        assert "stop node1, and run this command again" in capsys.readouterr().err
    assert operator.recovers("--yes") == DONE


@pytest.mark.medium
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
