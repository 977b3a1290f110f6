"""
An operator gets a message, does just what it says, and ends with a healthy cluster.

The simulator's operator does the same with the messages of a botched recovery.
"""

import json
import os
import re
import shlex
import shutil
import ssl
import sys
from contextlib import closing
from typing import TYPE_CHECKING

import pytest

from tests.cli import real
from tests.faults.disks import SmallDisk, why_no_small_disk
from tests.integration.etcd_command import EtcdCommandCluster, Operator, cluster
from tests.integration.lifecycle import members_file, recover
from tests.integration.programs import attempt, eventually, needs
from tests.integration.releases import LAUNCHER, RELEASED, unpack
from tests.integration.secure import ATTENTIVE, run, shown, status_of
from tests.tools.nodes import ask_leader, ended_with_one_line, leader_among, write
from tests.tools.ports import free_port
from tests.tools.processes import environment, until

if TYPE_CHECKING:
    from pathlib import Path

    from tests.tools.nodes import NodeProcess, ProcessCluster

pytestmark = pytest.mark.release

__all__ = ["cluster"]

#: A commit before the first release, with database format 3 and snapshot format 2.
BEFORE_0_1 = "c60d47ca"


def refusal(node: NodeProcess) -> str:
    """Start a node that cannot start, and return its error."""
    before = node.log
    node.launch()
    return ended_with_one_line(node, before)


def start_until_logged(node: NodeProcess, advice: str) -> str:
    """Start a node, and return the first new line of its log that has the advice."""
    before = len(node.log)
    node.launch()
    until(lambda: advice in node.log[before:], f"{node.id} logs {advice!r}")
    return next(line for line in node.log[before:].splitlines() if advice in line)


def until_healthy(*nodes: NodeProcess) -> None:
    """Wait until these nodes are the voters, and all of them apply a new write."""
    wanted = {(node.id, node.raft, "voter") for node in nodes}

    def is_whole(node: NodeProcess) -> bool:
        members = node.status().get("members", ())
        return {(one["id"], one["raft"], one["suffrage"]) for one in members} == wanted

    until(lambda: all(map(is_whole, nodes)), "all nodes are voters")
    value = str(leader_among(nodes).status()["last_log_index"])
    write(nodes, healthy=value)
    for node in nodes:
        node.learns("healthy", value)


def test_advice_to_a_new_node(processes: ProcessCluster, tmp_path: Path) -> None:
    first = processes.start("node0")
    refused = real.run("remove", "--endpoints", first.http, first.id)
    assert "add another node first" in refused.stderr

    node = processes.prepare(first.id, folder="new", options=["--nonvoter"])
    assert "use --join to join an existing cluster" in refusal(node)
    node.join, node.options = [first.http], []
    start_until_logged(node, "another --id, and start with an empty data directory")
    node.kill()
    node.id = "node1"
    node.data_dir.rename(tmp_path / "aside")
    node.join = [f"localhost:{free_port()}"]
    node.start().stop()
    node.join = []
    assert "has not finished joining; start it with --join" in refusal(node)
    refused = recover(node, members_file(tmp_path, [node]))
    assert "delete it, and start the node with --join" in refused.stderr
    shutil.rmtree(node.data_dir)
    node.join = [first.http]
    until_healthy(first, node.start())

    assert "a restart may add it again" in run(
        "remove", "--endpoints", first.http, first.id
    )
    until(lambda: "to rejoin, start it with --join" in first.log, "it knows")
    first.stop()
    assert "start it with --join to make it a member again" in refusal(first)
    first.join = [node.http]
    until_healthy(first.start(), node)


def test_advice_about_a_members_directory_and_options(
    processes: ProcessCluster,
) -> None:
    nodes = first, _, node = processes.cluster(3)
    node.stop()
    node.id = "typo"
    assert "node node2, not to typo; start the node with that id" in refusal(node)
    node.id, node.options = "node2", ["--nonvoter"]
    start_until_logged(node, 'use POST /join with "voter": false to demote it')
    for is_voter in (False, True):
        fields = {"id": node.id, "addr": node.raft, "voter": is_voter}
        assert ask_leader(nodes, "POST", "/join", fields).status == 200
        until(lambda wanted=is_voter: node.is_voter() == wanted, "its vote changes")

    node.stop()
    node.options = []
    for file in node.data_dir.glob("*.sqlite*"):
        file.write_bytes(b"damaged" * 1000)
    assert f"remove the node from the cluster, delete {node.data_dir}" in refusal(node)
    run("remove", "--endpoints", first.http, node.id)
    shutil.rmtree(node.data_dir)
    until(node.start().is_voter, "it has joined")
    until_healthy(*nodes)

    node.kill()
    shutil.rmtree(node.data_dir)
    line = start_until_logged(node, "Remove the old member first")
    [path] = re.findall("curl -XDELETE 'http://[^/]+(.+?)'", line)
    until(lambda: first.ask("DELETE", path).status == 200, "it is removed")
    until_healthy(*nodes)


def test_advice_about_stopped_members(
    processes: ProcessCluster, tmp_path: Path
) -> None:
    nodes = processes.cluster(3)
    down, other, leader = sorted(nodes, key=lambda node: node is leader_among(nodes))
    members = members_file(tmp_path, [other])
    assert "stop the node first" in recover(down, members).stderr
    down.kill()
    assert "add it to the list" in recover(down, members).stderr
    members = members_file(tmp_path, [other, down])
    refused = recover(down, members, "--bump-index", "5")
    assert f"and {down.id} without it" in refused.stderr
    down.join = re.findall(r"with --join (\S+)\. ", recover(down, members).stderr)
    assert down.join

    missed = f"with {down.id} not responding"
    until(lambda: missed in leader.log + other.log, "it is missed")
    refused = real.run("remove", "--endpoints", leader.http, other.id)
    assert f"start or remove {down.id} first" in refused.stderr
    until_healthy(down.start(), other, leader)
    run("remove", "--endpoints", leader.http, other.id)
    other.kill()
    until_healthy(down, leader)

    down.kill()
    advice = "start the other voters"
    until(lambda: advice in (leader.status()["leaderless"] or ""), "it says why")
    status = real.run("status", "--endpoints", leader.http)
    assert re.search("start (more members|the other)", status.stdout + status.stderr)
    until_healthy(down.start(), leader)


def test_advice_to_a_node_that_has_formed_its_own_cluster(
    processes: ProcessCluster, tmp_path: Path
) -> None:
    first, node = processes.start("node0"), processes.start("node1")
    write([first], kept="1")
    node.stop()
    node.join = [first.http]
    start_until_logged(node, "move their data directories aside, and start them with")
    assert "back up node1, and start it with an empty data directory" in node.log
    node.stop()
    node.data_dir.rename(tmp_path / "aside")
    until_healthy(first, node.start())
    assert node.get("kept") == "1"


@pytest.mark.usefixtures("as_tls_admin")
def test_advice_in_a_secure_cluster(
    processes: ProcessCluster, secure_directory: Path, tmp_path: Path
) -> None:
    first = processes.start("node0", options=("--secure", str(secure_directory)))
    second = processes.start("node1", join=[first.http], options=first.options)
    node = processes.prepare("node2", join=[first.http])
    start_until_logged(node, "with --secure and a copy of the cluster's security dir")
    node.kill()
    copy = shutil.copytree(secure_directory, tmp_path / "copy")
    node.options = secure = "--secure", str(copy)

    users, password = copy / "users", copy / "admin.password"
    for path, mode in (copy, 0o707), (password, 0o604):
        path.chmod(mode)
        real.run_line(shlex.split(refusal(node).partition("run: ")[2]))
    users.write_text("")
    assert "add a comment line" in refusal(node)
    users.write_text("# No users.\n")
    run("user", str(copy), "alice", "read")
    complete = users.read_text()
    users.write_text(complete.rstrip())
    assert "if it is complete, add a newline" in refusal(node)
    users.write_text(complete)
    password.write_text("the-password-of-last-year\n")
    start_until_logged(node, "copy that file from a member's --secure directory")
    shutil.copy(secure_directory / password.name, password)
    until_healthy(first, second, node)

    status = "status", "--endpoints", first.http, *secure
    assert "copy the users file to every node" in real.run(*status).stdout
    shutil.copy(users, secure_directory)
    until(lambda: "different users" not in real.run(*status).stdout, "users agree")

    node.stop()
    node.options = ()
    assert "start it with --secure DIR" in refusal(node)
    node.options = ["--insecure"]
    start_until_logged(node, "start this node with --secure")
    node.kill()
    node.options = secure
    until_healthy(first, second, node.start())

    node.kill()
    shutil.rmtree(node.data_dir)
    line = start_until_logged(node, "Remove the old member first")
    [words] = re.findall("hraftd (remove .+)", line)
    run(*shlex.split(words.replace("DIR", str(copy))))
    until_healthy(first, second, node)


@pytest.mark.skipif(os.name == "nt", reason="Windows has no such limit")
def test_advice_about_file_descriptors(processes: ProcessCluster) -> None:
    script = 'ulimit -n "$0" && exec "$@"'
    # Twenty descriptors are too few for a node to start.
    node = processes.prepare("node0", prefix=("sh", "-c", script, "20"))
    [needed] = re.findall(r"at least (\d+) .* raise it with ulimit -n", refusal(node))
    node.prefix = "sh", "-c", script, needed
    until_healthy(node.start())


def test_advice_about_a_missing_security_directory(
    processes: ProcessCluster, tmp_path: Path
) -> None:
    directory = tmp_path / "empty"
    directory.mkdir(mode=0o700)
    secure = "--secure", str(directory)
    node = processes.prepare("node0", options=secure, prefix=ATTENTIVE)
    [words] = re.findall("create them with: hraftd (.+) -- or", refusal(node))
    run(*shlex.split(words))
    start_until_logged(node, "leads term")
    setting = "set", "--endpoints", node.http, "a", "1"
    assert "use --secure DIR instead" in real.run(*setting).stderr
    outdated = shutil.copytree(directory, tmp_path / "outdated")
    (outdated / "admin.password").write_text("the-password-of-last-year\n")
    refused = real.run(*setting, "--secure", str(outdated))
    assert "copy the directory from one of its nodes" in refused.stderr
    shutil.copytree(directory, outdated, dirs_exist_ok=True)
    run(*setting, "--secure", str(outdated))

    ca = directory / "ca.pem"
    login = environment({"HRAFTD_CA": str(ca), "HRAFTD_USER": "app:forgotten"})
    refused = real.run_line(real.command(*setting), env=login)
    assert "administrator can give you a new password" in refused.stderr
    # The advice to a client that uses a host name which the certificate lacks.
    with pytest.raises(ssl.SSLCertVerificationError):
        shown(node, "db0", ca.read_bytes())
    (directory / "names").write_text("db0\n")
    user = run("user", str(directory), "app", "write").strip()
    until(lambda: status_of(node, ca, user, "a") == 200, "the new password works")
    assert shown(node, "db0", ca.read_bytes())


def test_advice_about_formats_from_before_the_first_release(
    processes: ProcessCluster, tmp_path_factory: pytest.TempPathFactory
) -> None:
    launcher = unpack("early", BEFORE_0_1, tmp_path_factory)
    launcher.write_text(LAUNCHER.replace("import __main__", "import cli as __main__"))
    early = sys.executable, str(launcher)
    first = sys.executable, str(unpack("0.1.0", RELEASED["0.1.0"], tmp_path_factory))
    node = processes.start("node0", prefix=early)
    write([node], kept="1")
    assert node.ask("POST", "/snapshot").status == 200
    node.stop()

    node.prefix = ()
    assert "run hraftd 0.1.0 once to upgrade it" in refusal(node)
    node.prefix = first
    until(node.start().leads, "it leads")
    node.stop()

    node.prefix = ()
    assert "run hraftd 0.1.0 and make a backup to convert it" in refusal(node)
    node.prefix = first
    until(node.start().leads, "it leads")
    # Until it has applied a later entry, that release would reuse the old snapshot.
    write([node], later="2")
    assert node.ask("GET", "/backup").status == 200
    node.stop()

    node.prefix = ()
    until_healthy(node.start())
    assert node.get("kept") == "1"


@pytest.mark.parametrize(
    ("fault", "advice", "remedy"),
    [
        (
            "nr_inodes=1",
            "has run out of inodes (see df -i), so enlarge",
            "nr_inodes=99",
        ),
        (
            "nr_inodes=2",
            "has run out of inodes (see df -i), so enlarge",
            "nr_inodes=99",
        ),
        ("ro", "is read-only, so check the disk and mount it writable", "rw"),
        ("", "the disk is full", "size=300m"),
    ],
)
def test_advice_about_a_file_system_that_prevents_the_start(
    processes: ProcessCluster, fault: str, advice: str, remedy: str
) -> None:
    if (missing := why_no_small_disk()) is not None:
        pytest.skip(missing)
    node = processes.prepare("node0")
    with closing(SmallDisk(node.data_dir, "16m")) as disk:
        node.prefix = disk.prefix
        if fault.startswith("nr_inodes"):
            disk.remount(fault)
        else:
            node.start().stop()
            disk.remount(fault) if fault else disk.fill()
        assert advice in refusal(node)
        disk.remount(remedy)
        until_healthy(node.start())
        processes.end()


def pair_of_etcd_members(cluster: EtcdCommandCluster) -> Operator:
    operator = Operator(cluster)
    eventually(operator.line("a", "put", "kept", "yes"))
    operator.start("b", operator.add("a", "b")[1])
    until(lambda: "b" in operator.ids("a"), "b votes")
    return operator


@needs("etcdctl", "etcd")
def test_advice_about_peer_urls_with_https(cluster: EtcdCommandCluster) -> None:
    operator = pair_of_etcd_members(cluster)
    urls = {name: f"https://localhost:{cluster.peer[name]}" for name in "ab"}
    number = operator.ids("a")["b"]
    update = operator.line("a", "member", "update", number, f"--peer-urls={urls['b']}")
    advice = "stop them all, and then start each with https peer URLs and the --peer-*"
    assert advice in attempt(update).stderr
    for node in operator.nodes.values():
        node.kill()
    files = cluster.directory / "peer"
    for name, url in urls.items():
        flags = [
            f"--listen-peer-urls={url}",
            f"--initial-cluster={','.join(map('='.join, urls.items()))}",
            f"--peer-cert-file={files}.pem",
            f"--peer-key-file={files}.pem",
            f"--peer-trusted-ca-file={files}.ca",
        ]
        operator.start(name, flags)
    assert "yes" in eventually(operator.line("b", "get", "kept"))
    assert attempt(update).returncode == 0


@needs("etcdctl", "etcd")
def test_advice_about_recovering_etcd_members(cluster: EtcdCommandCluster) -> None:
    operator = pair_of_etcd_members(cluster)
    a, b = operator.nodes.values()
    members = cluster.directory / "members.json"
    members.write_text(
        json.dumps([{"id": "a", "raft": f"localhost:{cluster.peer['a']}"}])
    )
    a.kill()
    b.kill()
    done = real.run("recover", "--yes", str(a.directory / "a.etcd"), str(members))
    flags = "all members in --initial-cluster and --initial-cluster-state existing"
    assert flags in done.stdout.splitlines()[-1]
    a.launch()
    shutil.rmtree(b.directory / "b.etcd")
    b = cluster.start(
        "b", "--initial-cluster-state=existing", members="ab", scheme="http"
    )
    until(lambda: operator.ids("b").keys() == {"a", "b"}, "both vote")
    assert "yes" in eventually(operator.line("b", "get", "kept"))

    # A third member keeps the leader in office while b is stopped.
    operator.start("c", operator.add("a", "c")[1])
    until(lambda: "c" in operator.ids("a"), "c votes")
    b.kill()
    eventually(operator.line("a", "put", "elected", ""))
    members.write_text(
        json.dumps([{"id": "b", "raft": f"localhost:{cluster.peer['b']}"}])
    )
    refused = real.run("recover", "--yes", str(b.directory / "b.etcd"), str(members))
    assert f"(for hraftd-etcd, with {flags})" in refused.stderr
    cluster.start("b", "--initial-cluster-state=existing", scheme="http")
    assert "elected" in eventually(operator.line("b", "get", "elected"))
