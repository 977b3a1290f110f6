"""Volumes are restored, and the advice has to lead to the newest data."""

import re
from shutil import copytree
from typing import TYPE_CHECKING

import pytest
from zope.interface.verify import verifyObject

from hraftd.cli.exit_codes import DONE
from hraftd.cli.process import run_command
from hraftd.interfaces import IFloorStorage
from hraftd.node.joining.joiner import LEADER_TIMEOUT
from hraftd.node.recovery_source import RunningMember
from hraftd.node.status import NodeStatus
from hraftd.server.identity.floor_raising import RAISE_SECONDS
from hraftd.server.identity.lineage import LineageGuard
from hraftd.storage.floor_file import FloorFile
from tests.advice.old_copies import assert_write_survives, copy_of, let_pass

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

    from hraftd.raft.configuration import Server
    from tests.advice.hosts import Host, Hosts

pytestmark = [pytest.mark.slow, pytest.mark.medium]


@pytest.fixture
def recover(
    hosts: Hosts, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> Callable[..., str]:
    """Return a function that stops a node, recovers it, and returns any error."""

    def probe(server: Server, **_) -> RunningMember | None:
        [host] = (it for it in hosts.all if it.http == server.http)
        if not host.is_running:
            return None
        return RunningMember.from_status(NodeStatus.parse(host.status()))

    def run(host: Host, *options: str) -> str:
        host.kill()
        status = run_command("recover", [str(host.data_dir), "--yes", *options])
        error = capsys.readouterr().err
        assert (status == DONE) == (error == "")
        return error

    monkeypatch.setattr("hraftd.cli.offline.recover.probe", probe)
    return run


def test_nodes_storage_declares_that_it_keeps_floors(hosts: Hosts) -> None:
    assert verifyObject(IFloorStorage, hosts.new("a").start().storage)


def stop(*hosts: Host) -> None:
    for host in hosts:
        host.kill()


def follow_steps(hosts: Hosts, adviser: Host, recover: Callable[..., str]) -> None:
    advice = adviser.logs("(1) stop all nodes")
    [name] = re.findall(r"\(2\) copy the data directory of (\w+)", advice)
    recover_cluster(hosts, name, recover)
    assert_write_survives(hosts, *hosts.all)


def recover_cluster(
    hosts: Hosts, name: str, recover: Callable[..., str], *options: str
) -> None:
    [source] = (it for it in hosts.all if it.id == name)
    stop(*hosts.all)
    assert recover(source, *options) == ""
    source.start()
    for host in hosts.all:
        if host is not source:
            host.empty().join = [source]
            host.start()


def restore_all_but_the_last(hosts: Hosts, ids: str) -> list[Host]:
    """Return running nodes, each with newer data than the one before."""
    nodes, copies = hosts.cluster(ids), []
    for node in nodes[:-1]:
        copies.append(copy_of(node))
        hosts.write(node, late="acknowledged" if node is nodes[-2] else "older")
        let_pass(hosts, RAISE_SECONDS + 1)
    stop(*nodes)
    for node, copy in zip(nodes, copies, strict=False):
        node.data_dir = copy
    return [node.start() for node in nodes]


@pytest.mark.parametrize("ids", ["ab", "abc"])
def test_every_node_names_the_newest_of_staggered_snapshots(
    hosts: Hosts, recover: Callable[..., str], ids: str
) -> None:
    oldest, *_, newest = nodes = restore_all_but_the_last(hosts, ids)
    for node in nodes:
        advice = node.logs(f"{newest.id} has the newest data")
        assert "hraftd remove" not in advice
        assert node.ask("GET", "/key/late?level=linearizable")["error"] in advice
    assert f"{newest.id} has newer data than a" in recover(oldest)
    follow_steps(hosts, oldest, recover)


def test_old_copy_is_recovered_only_on_request_even_if_nobody_responds(
    hosts: Hosts, recover: Callable[..., str]
) -> None:
    a, b = restore_all_but_the_last(hosts, "ab")
    a.logs("b has the newest data")
    b.kill()
    a.logs("First start b if you can")
    assert "add --despite-newer" in recover(a)
    assert recover(a, "--despite-newer") == ""
    hosts.until_healthy(a.start())


def test_floors_file_is_not_blamed_unless_the_silent_node_was_restored_too(
    hosts: Hosts,
) -> None:
    a, b = restore_all_but_the_last(hosts, "ab")
    assert "-floors" not in a.logs("b has the newest data")
    b.kill()
    assert "a backup on every node (a, b), " in a.logs("-floors may be left over")


def test_emptied_node_learns_that_it_cannot_be_removed_without_a_leader(
    hosts: Hosts, recover: Callable[..., str]
) -> None:
    a, b = restore_all_but_the_last(hosts, "ab")
    a.kill()
    a.empty().join = [b]
    a.start().logs("needs a leader, and b has none")
    b.reports("stop all nodes, recover the node whose data you want to keep")
    a.kill()
    assert recover(b) == ""
    assert_write_survives(hosts, b.start(), a.start())


def fork(
    hosts: Hosts, *, reuses_term: bool = False, compacts: bool = True
) -> list[Path]:
    """Let copies of a and b outgrow c, which is down; return their real directories."""
    a, b, c = hosts.cluster(options=["--snapshot-trailing", "1"])
    let_pass(hosts, 2)
    copies = copy_of(a), copy_of(b)
    if reuses_term:
        hosts.change(a, "POST", "/leader", {"id": "b"})
    hosts.write(a, late="acknowledged")
    let_pass(hosts, 2)
    stop(a, b, c)
    originals = [a.data_dir, b.data_dir]
    a.data_dir, b.data_dir = copies
    a.start()
    b.start()
    for number in range(8):
        hosts.write(a, since=str(number))
    if reuses_term:
        assert a.node.server.consensus.log.contains(c.node.server.consensus.log.end)
    if compacts:
        compact(hosts, a, b)
    return originals


def compact(hosts: Hosts, a: Host, b: Host) -> None:
    let_pass(hosts, 1)
    for host in a, b:
        index = host.ask("POST", "/snapshot")["index"]
        assert host.start().status()["first_log_index"] >= index
    hosts.write(a, since="the snapshot")


def assert_withdrawn(c: Host) -> None:
    c.logs("entries that c knows to be committed are missing on a, b")
    assert "Then, to continue from c:" in c.ask("GET", "/key/late")["error"]
    assert c.ask("GET", "/key/late?level=none") == {"late": "acknowledged"}


@pytest.mark.parametrize("reuses_term", [False, True])
@pytest.mark.parametrize("compacts", [False, True])
def test_survivor_keeps_its_data_from_a_leader_that_lacks_it(
    hosts: Hosts, recover: Callable[..., str], reuses_term: bool, compacts: bool
) -> None:
    fork(hosts, reuses_term=reuses_term, compacts=compacts)
    a, b, c = hosts.all
    refusal = recover(c)
    assert "lacks entries which c knows to be committed" in refusal
    assert "join" not in refusal
    assert_withdrawn(c.start())
    hosts.write(a, still="available")
    b.kill()
    assert "c may have writes that a lacks, so first back up c" in recover(a)
    follow_steps(hosts, c, recover)


def fork_during_an_election(hosts: Hosts) -> None:
    """Stop all nodes once c has a term's first entry; let copies reuse that entry."""
    a, b, c = hosts.cluster()
    let_pass(hosts, 2)
    copies = copy_of(a), copy_of(b)
    hosts.write(a, late="acknowledged")
    core = c.node.server.consensus
    term = core.current_term
    a.begin("POST", "/leader", {"id": "b"})
    while core.log.term_at(core.stable_index) == term:
        let_pass(hosts, 1e-5)
    assert c.node.server.lineage.summary().starts[-1].term == term
    stop(a, b, c)
    a.data_dir, b.data_dir = copies
    a.start()
    hosts.write(b.start(), since="the restore")
    let_pass(hosts, 0.5)
    assert a.node.server.consensus.log.end == core.log.end


def test_survivor_that_has_no_record_of_its_last_term_keeps_its_data(
    hosts: Hosts, recover: Callable[..., str]
) -> None:
    fork_during_an_election(hosts)
    a, _, c = hosts.all
    assert "lacks entries which c knows to be committed" in recover(c)
    c.start().logs("entries that c knows to be committed are missing on a, b")
    hosts.write(a, still="available")
    follow_steps(hosts, c, recover)


def test_survivor_that_has_no_record_of_its_last_term_cannot_lead_the_copies(
    hosts: Hosts,
) -> None:
    fork_during_an_election(hosts)
    a, b, c = hosts.all
    stop(a, b)
    # So c campaigns first, with a log that seems to be the same as that of a.
    a.options = ["--election-timeout", "5"]
    a.start()
    c.start()
    let_pass(hosts, 15)
    assert [it.status()["leader"] for it in (a, c)] == [None, None]


def test_replace_the_survivor_of_a_deliberate_rollback(hosts: Hosts) -> None:
    fork(hosts)
    a, b, c = hosts.all
    advice = c.start().logs("the restored data instead, stop c, run `hraftd remove c`")
    assert "a, b may have writes that c lacks, so first back up a, b" in advice
    assert "gives up the writes that only c has" in advice
    let_pass(hosts, LEADER_TIMEOUT + 2)
    assert not any("joined cluster" in line for line in c.log)
    c.kill()
    assert "needs a leader" not in c.empty().start().logs("Remove the old member")
    hosts.change(a, "DELETE", "/nodes/c")
    hosts.until_healthy(a, b, c)


def test_survivor_that_the_restored_nodes_do_not_list_need_not_be_removed(
    hosts: Hosts,
) -> None:
    [a] = hosts.cluster("a")
    copy = copy_of(a)
    nonvoter = hosts.new("n", a, options=["--nonvoter"]).start()
    nonvoter.logs("joined cluster")
    hosts.write(a, late="unwanted")
    let_pass(hosts, 2)
    stop(a, nonvoter)
    a.data_dir = copy
    hosts.write(a.start(), since="the restore")
    nonvoter.start().logs("data instead, stop n and move its data directory aside;")
    nonvoter.kill()
    nonvoter.empty().start().logs("joined cluster")


def test_finish_a_deliberate_rollback_that_left_out_a_nonvoter(
    hosts: Hosts, recover: Callable[..., str]
) -> None:
    voters = a, *_ = hosts.cluster()
    nonvoter = hosts.new("n", a, options=["--nonvoter"]).start()
    nonvoter.logs("joined cluster")
    let_pass(hosts, 2)
    copies = [*map(copy_of, voters)]
    hosts.write(a, kept="unwanted")
    let_pass(hosts, RAISE_SECONDS + 1)
    stop(*voters)
    for voter, copy in zip(voters, copies, strict=True):
        voter.data_dir = copy
        voter.start()
    for node in hosts.all:
        advice = node.logs("To keep the restored data instead, follow those steps")
    [(name, option)] = re.findall(r"with (\w+) in place of n, and add (\S+)\.", advice)
    recover_cluster(hosts, name, recover, option)
    for node in hosts.all:
        hosts.until(lambda node=node: node.status()["keys"], f"{node.id} has data")
        assert node.ask("GET", "/key/kept?level=none") == {"kept": "1"}


def test_survivor_serves_again_once_a_real_directory_is_back(hosts: Hosts) -> None:
    originals = fork(hosts)
    a, b, c = hosts.all
    assert_withdrawn(c.start())
    stop(a, b)
    a.data_dir, b.data_dir = originals
    hosts.write(a.start(), without="b")
    assert_write_survives(hosts, a, b.start(), c)


def test_conflict_with_a_leader_of_1_0_0_is_remembered_until_its_snapshot_comes(
    hosts: Hosts, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(LineageGuard, "starts_to_send", lambda _: None)
    fork(hosts, compacts=False)
    a, b, c = hosts.all
    assert_withdrawn(c.start())
    c.kill()
    # A leader keeps the entries that a member needs, until it has long been silent.
    let_pass(hosts, 35)
    compact(hosts, a, b)
    c.start()
    let_pass(hosts, 5)
    assert_withdrawn(c)


def test_follower_that_has_missed_more_terms_than_are_recorded_catches_up(
    hosts: Hosts, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("hraftd.server.identity.lineage.MAX_TERMS", 2)
    a, b, c = hosts.cluster(options=["--snapshot-trailing", "1"])
    c.kill()
    for name in "bab":
        hosts.change(a, "POST", "/leader", {"id": name})
        hosts.write(a, late="acknowledged")
    compact(hosts, a, b)
    assert_write_survives(hosts, a, b, c.start())
    assert len(c.status()["log"]["starts"]) == 2


@pytest.mark.parametrize("is_from_1_0_0", [False, True])
def test_leftover_floors_file_is_ignored_or_named(
    hosts: Hosts, is_from_1_0_0: bool
) -> None:
    nodes = hosts.cluster()
    let_pass(hosts, 1)
    copies, cluster_id = [*map(copy_of, nodes)], nodes[0].status()["cluster"]
    hosts.write(nodes[0], after="the backup")
    let_pass(hosts, RAISE_SECONDS + 1)
    stop(*nodes)
    files = [FloorFile(it.data_dir / "hraftd.sqlite3") for it in nodes]
    for node, copy, file in zip(nodes, copies, files, strict=True):
        (copy / file.path.name).unlink()
        copytree(copy, node.data_dir, dirs_exist_ok=True)
        if is_from_1_0_0:
            file.write(cluster_id, file.read(cluster_id))
        node.start()
    if is_from_1_0_0:
        for node in nodes:
            node.logs("-floors may be left over: stop all nodes, delete that file")
        stop(*nodes)
        for node, file in zip(nodes, files, strict=True):
            file.path.unlink()
            node.start()
    else:
        nodes[0].logs("-floors is left over from a later database")
    hosts.until_healthy(*nodes)
