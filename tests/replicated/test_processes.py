"""Members in separate processes: crashes, foreign nodes, and a large object."""

import sys
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.integration.releases import released
from tests.integration.secure import as_tls_admin, run
from tests.replicated.clusters import processes, until_voters
from tests.replicated.processes import RemoteMember, Traffic, take_snapshots
from tests.tools.nodes import leader_among
from tests.tools.ports import free_port
from tests.tools.processes import DEADLINE, until

__all__ = ["as_tls_admin", "processes", "released"]

pytestmark = pytest.mark.slow


def start_members(processes, names, **settings):
    """Start a cluster of these members, or add them to the existing one."""
    members = []
    for name in names:
        join = [node.http for node in processes.nodes]
        member = RemoteMember(processes._directory / name, name, join=join)
        member.settings = settings
        processes.nodes.append(member)
        members.append(member)
        member.launch()
    return members


@pytest.fixture
def secure_directory(tmp_path):
    run("secure", str(tmp_path / "secure"))
    return tmp_path / "secure"


def restart(killed):
    """Kill these members at the same time, and start them again."""
    for member in killed:
        member.process.kill()
    for member in killed:
        member.ended()
    for member in killed:
        member.launch()


@pytest.mark.parametrize(
    "is_secure",
    [False, pytest.param(True, marks=pytest.mark.release)],
    ids=["plain", "tls"],
)
def test_calls_run_exactly_once_despite_crashes(processes, request, is_secure):
    settings = {"timeout": 1.5, "snapshot_threshold": 100, "snapshot_trailing": 10}
    if is_secure:
        request.getfixturevalue("as_tls_admin")
        settings["secure"] = str(request.getfixturevalue("secure_directory"))
    members = start_members(processes, "abc", **settings)
    until_voters(members)
    assert (members[0].status()["users"] is not None) == is_secure

    with Traffic.running() as traffic:
        for member in members:
            traffic.add(member)
        traffic.wait_for_more(members)
        for _ in range(2):
            restart([leader_among(members)])
            traffic.wait_for_more(members)

        # The third leader dies with a follower, so that some calls are certain to fail.
        leader = leader_among(members)
        follower, survivor = (member for member in members if member is not leader)
        leader.kill()
        follower.kill()
        traffic.wait_for_more([survivor], "failed", times=1)
        restart([leader, follower])
        traffic.wait_for_more(members)

        take_snapshots(members)
        [fourth] = start_members(processes, "d", **settings)
        members.append(fourth)
        traffic.add(fourth)
        traffic.wait_for_more(members)
        until_voters(members)
        assert "restored the leader's snapshot" in fourth.log

        restart(members)
        traffic.wait_for_more(members)
    traffic.verify(members)


def test_first_call_waits_for_all_expected_members_and_survives_the_founder(processes):
    a, b, c = members = [RemoteMember(processes._directory / one, one) for one in "abc"]
    processes.nodes += members
    for member in members:
        member.join = [each.http for each in members]
        member.settings = {"expect": 3, "timeout": 1.5}
    # It takes part in choosing the founder, but the leader cannot connect to it.
    c.settings["radv"] = f"localhost:{free_port()}"
    for member in members:
        member.launch()
    until_voters([a, b])

    def is_refused(member):
        outcome, reason = member.attempt("append", "early")
        assert outcome != "answered"
        return outcome == "failed" and "waits for 3 voters (so far: a, b)" in reason

    until(lambda: is_refused(a), "a refuses the call")
    until(lambda: is_refused(b), "b refuses the call")
    for member in (a, c):
        member.kill()
        member.settings = {"expect": 3, "timeout": DEADLINE}
    a.launch()
    assert a.request("tags") == []
    with ThreadPoolExecutor(1) as thread:
        first_call = thread.submit(a.attempt, "append", "first")
        c.launch()
        outcome, position = first_call.result()
    a.kill()
    assert outcome == "answered"
    assert b.request("tags")[position - 1] == "first"
    assert c.request("append", "second") == position + 1


def assert_stranger_is_refused(processes, refusal, **more):
    [member] = start_members(processes, "a")
    member.request("append", "before")
    stranger = processes.start("stranger", join=[member.http], **more)
    until(lambda: refusal in stranger.log, "the stranger is refused")

    member.request("append", "after")
    assert [each["id"] for each in member.status()["members"]] == ["a"]
    assert stranger.status()["members"] == []
    # Even a brief membership would have left an entry in its log.
    assert stranger.status()["last_log_index"] == 0


def test_key_value_node_cannot_join_a_replicated_object_cluster(processes):
    refusal = "it replicates Archive, but this node replicates only keys"
    assert_stranger_is_refused(processes, refusal)


def test_node_from_an_earlier_release_cannot_join_the_cluster(processes, released):
    refusal = "it replicates Archive, but this node replicates only keys"
    prefix = sys.executable, str(released)
    assert_stranger_is_refused(processes, refusal, prefix=prefix)


@pytest.mark.release
def test_replicating_a_million_records_does_not_trigger_an_election(processes):
    total, batch, step = 1_000_000, 10_000, 9_999
    settings = {"timeout": DEADLINE, "election_timeout": "1s", "snapshot_trailing": 1}
    members = start_members(processes, "abc", **settings)
    until_voters(members)
    for member in members:
        # A full garbage collection of so many records stops all threads, on a busy
        # machine for longer than the election timeout. Our own pauses are tested here.
        member.request("disable_gc")
    leader = leader_among(members)
    term = leader.status()["term"]
    for start in range(0, total, batch):
        assert leader.request("add_records", start, batch) == start + batch

    with Traffic.running() as traffic:
        for member in members:
            member.request("count_tags")
            traffic.add(member, callers=1)
        position = leader.request("request_checkpoint")
        until(
            lambda: all(m.request("checkpoint_position") >= position for m in members),
            "a checkpoint holds all records",
        )
    print(f"longest call during a checkpoint: {max(traffic.latencies):.2f} s")

    assert take_snapshots(members) > 10 * total
    [fourth] = start_members(processes, "d", **settings)
    members.append(fourth)
    sample = [{"number": n, "name": f"r{n}"} for n in range(0, total, step)]
    for member in members:
        assert member.request("sample_records", step) == [total, sample]
    until_voters(members)
    assert "restored the leader's snapshot" in fourth.log
    traffic.verify(members)
    assert [member.status()["term"] for member in members] == [term] * 4
