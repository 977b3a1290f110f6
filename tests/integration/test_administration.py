"""Administration of real nodes: users, backups, options and moving a member."""

import json
import os
import re
import shutil
import subprocess
import sys
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path
from typing import TYPE_CHECKING

import pytest

from hraftd.client import Refused
from hraftd.client.blocking import Client
from tests.cli import real
from tests.integration.secure import ATTENTIVE, run, status_of
from tests.tools.nodes import write
from tests.tools.ports import free_port
from tests.tools.processes import DEADLINE, ROOT, command, environment, until

if TYPE_CHECKING:
    from tests.tools.nodes import ProcessCluster

pytestmark = pytest.mark.release


@pytest.mark.usefixtures("as_tls_admin")
def test_user_subcommand_changes_access_rights_on_a_running_node(
    processes: ProcessCluster, secure_directory: Path
) -> None:
    directory, ca = str(secure_directory), secure_directory / "ca.pem"
    node = processes.start("node0", options=("--secure", directory), prefix=ATTENTIVE)
    until(node.leads, "it leads")

    def until_answered(user: str, key: str, status: int) -> None:
        until(lambda: status_of(node, ca, user, key) == status, f"{key}: {status}")

    with (
        Client(node.http, ca=ca, user="till:wrong") as client,
        pytest.raises(Refused, match="wrong user name or password"),
    ):
        client.status()
    first = run("user", directory, "till", "write").strip()
    until_answered(first, "shops/berlin", 200)
    made = real.run("user", directory, "till", "write:shops/")
    assert "already had a password, which still works" in made.stderr
    assert f"hraftd user {directory} --set-rights till RIGHT..." in made.stderr
    second = made.stdout.strip()
    until_answered(second, "shops/berlin", 200)
    assert status_of(node, ca, second, "other") == 403
    assert status_of(node, ca, first, "other") == 200
    run("user", directory, "--remove-old", "till")
    until_answered(first, "shops/berlin", 401)
    assert status_of(node, ca, second, "shops/berlin") == 200
    run("user", directory, "--set-rights", "till", "read")
    until_answered(second, "shops/berlin", 403)
    assert "could not be loaded" not in node.log, "it read a partially written file"
    # Simulate a copy that was truncated by a full disk.
    users = (secure_directory / "users").read_text()
    (secure_directory / "users").write_text("")
    until(lambda: "the users file is empty" in node.log, "it refuses the file")
    assert status_of(node, ca, second, "shops/berlin") == 403
    (secure_directory / "users").write_text(users)
    run("user", directory, "--remove", "till")
    until_answered(second, "shops/berlin", 401)
    assert run("user", directory, "--list") == ""
    assert b"\nhraftd_insecure_requests_total 0" in node.ask("GET", "/metrics").body


def printed_backups() -> list[str]:
    """Return the documented backup commands, including the cron job."""
    text = "".join(path.read_text("utf-8") for path in (ROOT / "docs").rglob("*.rst"))
    [daily] = re.findall(
        r"^    15 3 \* \* \* backup /\S+/(hraftd backup .*)$", text, re.M
    )
    daily = re.sub(r"/srv/backup/\S+ \S+", "hraftd.backup", daily)
    return [daily, *re.findall(r"^    (?:\$ )?(curl .*/backup.*)$", text, re.M)]


@pytest.mark.skipif(shutil.which("curl") is None, reason="needs curl")
def test_documented_backup_commands_never_save_an_error_as_a_backup(
    processes: ProcessCluster, tmp_path: Path
) -> None:
    """They replace the previous backup only with a new backup."""
    alone = processes.start("alone", join=[f"localhost:{free_port()}"])
    node = processes.start("node0")
    until(node.leads, "it leads")
    file = tmp_path / "hraftd.backup"
    lines = printed_backups()
    assert {line.split()[0] for line in lines} == {"hraftd", "curl"}
    for line in lines:
        for asked, is_done in ((alone, False), (node, True)):
            file.write_text("precious")
            path = f"{Path(command('hraftd')).parent}{os.pathsep}{os.environ['PATH']}"
            done = subprocess.run(
                ["sh", "-c", re.sub(r"localhost:\d+", asked.http, line)],
                cwd=tmp_path,
                env=environment({"PATH": path, "HRAFTD_ENDPOINTS": asked.http}),
                timeout=DEADLINE,
            )
            assert (done.returncode == 0) == is_done
            assert file.read_bytes().startswith(b"hraftd backup ") == is_done
            assert (file.read_bytes() == b"precious") != is_done


def test_trust_proxy_and_allow_origin_options_take_effect(
    processes: ProcessCluster,
) -> None:
    """The proxy can pass on a client's address, and the page's script is allowed."""
    page = "https://page.example"
    node = processes.start(
        "node0",
        # With a single dash, as in the original hraftd.
        options=[
            *("-allow-origin", page, "-trust-proxy", "127.0.0.1"),
            *("--audit-log", "audit"),
        ],
    )
    until(node.leads, "it leads")
    with closing(HTTPConnection("127.0.0.1", node.http_port, timeout=15)) as client:
        headers = {"X-Forwarded-For": "10.1.2.3", "Origin": page}
        client.request("PUT", "/key/a", "x", headers)
        answer = client.getresponse()
        assert answer.status == 200
        assert answer.headers["Access-Control-Allow-Origin"] == page
    node.stop()
    [line] = map(json.loads, (node.directory / "audit").open())
    assert line["address"] == "10.1.2.3"


def test_member_announces_its_new_address_only_if_started_with_the_join_option(
    processes: ProcessCluster,
) -> None:
    """Without ``--join`` it cannot hear from the leader, and says why."""
    nodes = processes.cluster(3)
    moved = nodes[0]
    moved.stop()
    moved.join = [nodes[1].http]
    moved.start()
    assert "--join is ignored as long as" in moved.log
    until(moved.is_voter, "it is back where it was")
    moved.stop()
    moved.join, moved.raft_port = (), free_port()
    moved.start()
    reason = f"is not receiving its messages; {moved.id} is at {moved.raft}, but"
    until(lambda: reason in (moved.status()["leaderless"] or ""), "it says why")
    assert "will keep using it; start with --join to change it" in moved.log
    moved.stop()
    moved.join = [nodes[1].http]
    moved.start()
    write(nodes[1:], after="x")
    moved.learns("after", "x")


def test_pipelines_restore_only_what_a_backup_has(
    processes: ProcessCluster, tmp_path: Path
) -> None:
    node = processes.start("node0")
    until(node.leads, "it leads")
    sessions = {f"session/{number}": "x" for number in range(1001)}
    backup = str(tmp_path / "hraftd.backup")
    assert node.set(**{"config/color": "red"}, other="1", single="1").status == 200
    run("backup", backup, "--endpoint", node.http)
    assert node.set(**sessions, **{"config/color": "blue", "other": "2"}).status == 200
    assert node.set(**{"new/a": "2"}, single="2").status == 200
    hraftd = [sys.executable, "-m", "hraftd"]
    importing = [*hraftd, "import", "-", "--endpoint", node.http]
    damaged = tmp_path / "damaged.backup"
    damaged.write_bytes((tmp_path / "hraftd.backup").read_bytes()[:-1])
    for reading, options, is_restored in (
        (["export", "config", "--backup", damaged], ["--prefix", "config"], False),
        (["export", "new", "--backup", backup], ["--prefix", "new", "--prune"], False),
        (["get", "new/a", "--export", "--backup", backup], [], False),
        (["export", "config", "--backup", backup], ["--prefix", "config"], True),
        (["get", "single", "--export", "--backup", backup], [], True),
    ):
        read = subprocess.run([*hraftd, *reading], capture_output=True, check=False)
        done = subprocess.run(
            [*importing, *options], input=read.stdout, capture_output=True, check=False
        )
        assert (done.returncode == 0) == is_restored, done.stderr
    run("delete", "--prefix", "session/", "--endpoint", node.http)
    left = node.ask("GET", "/key").content["keys"]
    assert {one["key"]: one["value"] for one in left} == {
        "config/color": "red",
        "new/a": "2",
        "other": "2",
        "single": "1",
    }
