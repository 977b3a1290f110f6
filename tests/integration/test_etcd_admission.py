"""Who may become a member of a real cluster that has etcd's users."""

import json
import re
import shutil

import pytest

from tests.integration.etcd_command import (
    READY,
    EtcdCommandCluster,
    ask,
    cluster,
    hraftd,
    until_logged,
)
from tests.tools.ports import free_port
from tests.tools.processes import until

from .etcd_users import Members, log_in, send

pytestmark = pytest.mark.release

__all__ = ["cluster"]

EXISTING = "--initial-cluster-state=existing"


def listed(members: Members) -> dict[str, dict]:
    found = members.call("cluster/member/list", linearizable=True)["members"]
    return {it.get("name", ""): it for it in found}


def urls_of(cluster: EtcdCommandCluster, name: str) -> list[str]:
    return [f"http://localhost:{cluster.peer[name]}"]


def test_node_joins_and_moves_only_with_the_consent_of_root(
    cluster: EtcdCommandCluster,
) -> None:
    members = Members(cluster)
    members.enable("app", "app/")
    before, leader = listed(members), members.leader()
    new = cluster.start("d", EXISTING, members="abcd", scheme="http")
    until_logged("etcdctl member add d", new)
    for name in "abcd":
        for change in ({}, {"voter": False}, {"http": f"localhost:{free_port()}"}):
            fields = {"id": name, "addr": f"localhost:{cluster.peer[name]}", **change}
            send(cluster.peer[leader], "/join?redirect=false", fields)
    assert listed(members) == before

    members.call("cluster/member/add", peerURLs=urls_of(cluster, "d"), isLearner=True)
    until_logged(READY, new)
    assert listed(members)["d"]["isLearner"]

    new.kill()
    cluster.peer["d"] = free_port()
    moved = cluster.start("d", EXISTING, members="abcd", scheme="http")
    advice = until(lambda: re.search(r"member update (\w+)", moved.log), "the advice")
    assert send(cluster.peer["d"], "/status")[1]["last_contact_ms"] is None
    urls = urls_of(cluster, "d")
    members.call("cluster/member/update", ID=int(advice[1], 16), peerURLs=urls)
    until(lambda: listed(members)["d"]["peerURLs"] == urls, "the move")


def stop_all(members: Members) -> None:
    for program in members.programs.values():
        program.kill()


def until_moved(cluster: EtcdCommandCluster, members: Members) -> None:
    wanted = {name: urls_of(cluster, name) for name in "abc"}
    # The member list needs no leader, so a restarted node may not know the token yet.
    members.call("auth/status")
    until(
        lambda: {k: it.get("peerURLs") for k, it in listed(members).items()} == wanted,
        "the moves",
    )


@pytest.mark.parametrize("swaps", [False, True])
def test_majority_moves_at_once(cluster: EtcdCommandCluster, swaps: bool) -> None:
    members, ports = Members(cluster), cluster.peer
    members.enable("app", "app/")
    stop_all(members)
    if swaps:
        ports.update(a=ports["b"], b=ports["c"], c=ports["a"])
    else:
        ports.update(b=free_port(), c=free_port())
    for name in "abc":
        cluster.start(name, EXISTING, scheme="http")
    until_moved(cluster, members)


def test_node_that_stays_trusts_no_list_unless_it_is_open(
    cluster: EtcdCommandCluster,
) -> None:
    members, old, new = Members(cluster), cluster.peer["b"], free_port()
    members.enable("app", "app/")

    def restart_without_c(port_of_b: int) -> None:
        stop_all(members)
        cluster.peer["b"] = port_of_b
        members.programs = {it: cluster.start(it, scheme="http") for it in "ab"}

    log_in(members.ports["b"], "root")
    # With a complete log, b could win an election and record its own address.
    members.programs["b"].kill()
    members.call("auth/role/add", name="missed")
    restart_without_c(new)
    until(
        lambda: "return to the old address" in str(send(new, "/status")), "the advice"
    )
    restart_without_c(old)
    members.call("auth/disable")
    members.programs["c"] = cluster.start("c", scheme="http")
    members.programs["b"].kill()
    members.call("auth/role/add", name="missed too")
    # A node that is killed may not have saved what is committed.
    assert send(members.port, "/snapshot", {})[0] == 200
    restart_without_c(new)
    until_moved(cluster, members)


def test_root_adds_the_other_nodes_after_a_recovery(
    cluster: EtcdCommandCluster,
) -> None:
    members = Members(cluster)
    members.enable("app", "app/")
    stop_all(members)
    survivor = {"id": "a", "raft": f"localhost:{cluster.peer['a']}"}
    (cluster.directory / "members.json").write_text(json.dumps([survivor]))
    done = hraftd(cluster.directory, "recover", "a/a.etcd", "members.json", "--yes")
    assert done.returncode == 0, done.stderr
    shutil.rmtree(cluster.directory / "b")
    cluster.start("a", scheme="http")
    empty = cluster.start("b", EXISTING, scheme="http")
    until_logged("etcdctl member add b", empty)
    members.call("cluster/member/add", peerURLs=urls_of(cluster, "b"))
    until_logged(READY, empty)


def test_peer_port_admits_only_the_allowed_names(cluster: EtcdCommandCluster) -> None:
    other = cluster.authorities["peer"].issue(["app.test"])
    (cluster.directory / "app.pem").write_bytes(other)
    flag = "--peer-cert-allowed-hostname=db.test,localhost"
    nodes = [cluster.start(name, flag, members="ab") for name in "ab"]
    until_logged(READY, *nodes)
    assert ask(cluster.peer["a"], cluster.tls("peer"), "/status")[0] == 200
    assert ask(cluster.peer["a"], cluster.tls("app"), "/status")[0] == 0
    until_logged("none of the allowed names", nodes[0])


def test_peer_port_refuses_a_certificate_for_another_host(cluster):
    other = cluster.authorities["peer"].issue(["*.app.test"])
    (cluster.directory / "app.pem").write_bytes(other)
    strict = cluster.start("a", members="ab")
    lax = cluster.start("b", "--peer-skip-client-san-verification", members="ab")
    until_logged(READY, strict, lax)
    assert ask(cluster.peer["a"], cluster.tls("peer"), "/status")[0] == 200
    assert ask(cluster.peer["a"], cluster.tls("app"), "/status")[0] == 0
    until_logged("start this node with --peer-skip-client-san-verification", strict)
    assert ask(cluster.peer["b"], cluster.tls("app"), "/status")[0] == 200


def test_authentication_needs_an_unstarted_member_to_be_removed(
    cluster: EtcdCommandCluster,
) -> None:
    until_logged(READY, *(cluster.start(name, scheme="http") for name in "ab"))
    port = cluster.client["a"]
    for method, fields in (
        ("role/add", {"name": "root"}),
        ("user/add", {"name": "root", "password": "a long enough password"}),
        ("user/grant", {"user": "root", "role": "root"}),
    ):
        assert send(port, f"/v3/auth/{method}", fields)[0] == 200
    for name in "ab":
        _, refusal = send(cluster.client[name], "/v3/auth/enable", {})
        assert "because c may not know that there are users" in refusal["message"]
    members = send(port, "/v3/cluster/member/list", {})[1]["members"]
    [absent] = [it["ID"] for it in members if "clientURLs" not in it]
    assert send(port, "/v3/cluster/member/remove", {"ID": absent})[0] == 200
    assert send(port, "/v3/auth/enable", {})[0] == 200
