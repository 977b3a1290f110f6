"""An old data directory comes back under a member's name."""

import errno
import re
from typing import TYPE_CHECKING

import pytest

from hraftd.interfaces import ReadConfirmation, ReadIndex
from hraftd.server.identity.floor_raising import RAISE_SECONDS
from hraftd.server.identity.floor_table import MAX_FORMER
from tests.advice.old_copies import assert_write_survives, copy_of, let_pass

if TYPE_CHECKING:
    from tests.advice.hosts import Host, Hosts

pytestmark = [pytest.mark.slow, pytest.mark.medium]

OLD = "runs from an old data directory, which lacks entries that c has acknowledged"


def replace(hosts: Hosts, a: Host, b: Host, old: Host) -> Host:
    """Remove a node, and return its successor, which has another address."""
    old.kill()
    hosts.change(a, "DELETE", f"/nodes/{old.id}")
    new = hosts.new(old.id, a, b).start()
    hosts.until_members(a, b, new)
    return new


def write_without(hosts: Hosts, a: Host, b: Host, c: Host) -> None:
    """Let b and c acknowledge a write that a lacks, and then stop all three."""
    a.kill()
    hosts.write(b, late="acknowledged")
    b.kill()
    c.kill()


def assert_no_election(hosts: Hosts, *running: Host) -> None:
    terms = [host.node.server.consensus.current_term for host in running]
    let_pass(hosts, 20)
    assert [host.status()["term"] for host in running] == terms


def test_start_the_voter_from_its_latest_directory(hosts: Hosts) -> None:
    a, b, old = hosts.cluster()
    new = replace(hosts, a, b, old)
    write_without(hosts, a, b, new)
    assert_no_election(hosts, a.start(), old.start())
    old.logs("Start c from its latest data directory")
    old.kill()
    hosts.write(new.start(), without="b")
    assert_write_survives(hosts, a, b.start(), new)


def test_start_the_other_voters_whose_leader_repairs_the_node(hosts: Hosts) -> None:
    a, b, c = hosts.cluster()
    c.kill()
    copy = copy_of(c)
    # The cluster is idle, so only the new connection tells the directories apart.
    c.start()
    hosts.until(lambda: c.status().get("leader"), "c has a leader")
    let_pass(hosts, 2)
    write_without(hosts, a, b, c)
    c.data_dir = copy
    assert_no_election(hosts, a.start(), c.start())
    a.reports(f"the node at the address of c {OLD}")
    c.reports(f"the node that calls itself c {OLD}")
    a.logs("First start b if you can")
    assert_write_survives(hosts, a, b.start(), c)


def test_copy_of_a_running_voter_stops_counting_within_seconds(hosts: Hosts) -> None:
    a, b, c = hosts.cluster()
    let_pass(hosts, 2)
    copy = copy_of(c)
    hosts.write(a, after="the copy")
    let_pass(hosts, RAISE_SECONDS + 1)
    write_without(hosts, a, b, c)
    c.data_dir = copy
    assert_no_election(hosts, a.start(), c.start())


def test_leader_repairs_a_follower_that_has_lost_only_the_last_write(
    hosts: Hosts,
) -> None:
    a, b, c = hosts.cluster()
    let_pass(hosts, 2)
    copy = copy_of(c)
    hosts.write(a, late="acknowledged")
    let_pass(hosts, 0.2)
    c.data_dir = copy
    c.start()
    a.logs("It loses its vote until it has caught up")
    assert_write_survives(hosts, a, b, c)
    assert a.status()["term"] == 2


def test_voter_keeps_its_place_while_the_others_could_not_commit_its_demotion(
    hosts: Hosts,
) -> None:
    a, b, c = hosts.cluster()
    c.kill()
    latest, c.data_dir = c.data_dir, copy_of(c)
    hosts.write(a, late="acknowledged")
    hosts.until_healthy(a, b, c.start())
    b.kill()
    latest, c.data_dir = c.data_dir, latest
    c.start()
    a.reports(OLD)
    c.data_dir = latest
    c.start()
    hosts.write(a, without="b")


def test_remove_the_member_so_that_the_old_node_can_join(hosts: Hosts) -> None:
    a, b, old = hosts.cluster()
    new = replace(hosts, a, b, old)
    hosts.write(a, late="acknowledged")
    new.kill()
    advice = old.start().logs("If the latest data of c is lost")
    old.reports("`hraftd remove c` lets one at another address join")
    assert [it["raft"] for it in a.status()["members"]][-1] == new.raft
    [name] = re.findall(r"`hraftd remove (\w+)`", advice)
    hosts.change(a, "DELETE", f"/nodes/{name}")
    assert_write_survives(hosts, a, b, old)


def test_two_old_copies_do_not_outvote_a_member_that_knows_better(
    hosts: Hosts,
) -> None:
    a, b, c = hosts.cluster()
    copies = copy_of(b), copy_of(c)
    hosts.write(a, late="acknowledged")
    let_pass(hosts, RAISE_SECONDS + 1)
    b.kill()
    c.kill()
    let_pass(hosts, 2)
    b.data_dir, c.data_dir = copies
    assert_no_election(hosts, b.start(), c.start())
    a.kill()
    assert_no_election(hosts, b, c)
    assert_no_election(hosts, b.start(), c.start())


@pytest.mark.parametrize("restarts", [1, 3])
@pytest.mark.parametrize("writes", [0, 20])
def test_let_a_copy_that_has_led_alone_join_with_an_empty_directory(
    hosts: Hosts, restarts: int, writes: int
) -> None:
    """With enough writes, the copy has entries that look like the cluster's."""
    [c] = hosts.cluster("c")
    copy = copy_of(c)
    c.start()
    a, b = (hosts.new(name, c).start() for name in "ab")
    hosts.until_members(a, b, c)
    let_pass(hosts, 2)
    c.kill()
    hosts.write(a, late="acknowledged")
    hosts.network.refused |= {(a.ip, c.ip), (b.ip, c.ip)}
    c.data_dir = copy
    for _ in range(restarts):
        c.start()
        for _ in range(writes + 1):
            hosts.write(c, split="1")
    hosts.network.refused.clear()
    for _ in range(2):
        c.logs("run `hraftd remove c` on another member, and let this node join")
        assert_no_election(hosts, a, b, c)
        assert "error" in c.ask("POST", "/key", {"split": "2"})
        c.start()
    hosts.change(a, "DELETE", "/nodes/c")
    c.empty().join = a, b
    assert_write_survives(hosts, a, b, c.start())


def test_learners_floor_is_newer_than_its_connection(hosts: Hosts) -> None:
    a, b = hosts.cluster("ab")
    core = a.node.server.consensus
    may_promote = core.may_promote
    core.promote_only_when(lambda _: False)
    c = hosts.new("c", a).start()
    let_pass(hosts, 3)
    earlier_end = c.node.server.consensus.log.end
    assert earlier_end == core.log.end
    c.empty().start()
    let_pass(hosts, 3)
    core.promote_only_when(may_promote)
    hosts.until(lambda: core.configuration.is_voter("c"), "c is promoted")
    assert core.log.configuration_index > earlier_end.last_index + 1
    assert core.floors["c"] > earlier_end
    hosts.until_healthy(a, b, c)


def test_directory_that_is_still_catching_up_helps_no_sleeper(hosts: Hosts) -> None:
    a, b, c = hosts.cluster()
    copy = copy_of(c)
    hosts.write(a, after="the copy")
    let_pass(hosts, RAISE_SECONDS + 1)
    b.kill()
    sleepers_end = b.node.server.consensus.log.end
    hosts.change(a, "DELETE", "/nodes/b")
    c.data_dir = copy
    core = c.start().node.server.consensus
    hosts.until(lambda: not a.node.server.configuration.is_voter("c"), "a demotion")
    while core.log.end < sleepers_end:
        hosts.world.run_until(hosts.world.now + 1e-5)
    # The floor came first, so the node would not vote if the other entries were lost.
    assert core.floors["c"] > sleepers_end
    hosts.until_healthy(a, c)


def refuse_to_write(host: Host, patch: pytest.MonkeyPatch) -> None:
    def refuse(*_: object) -> None:
        raise OSError(errno.ENOSPC, "no space")

    patch.setattr(host.storage._database._floors, "write", refuse)


def test_floors_are_saved_once_the_file_can_be_written(hosts: Hosts) -> None:
    a, b, c = hosts.cluster()
    let_pass(hosts, 2)
    copy = copy_of(c)
    hosts.write(a, after="the copy")
    with pytest.MonkeyPatch.context() as patch:
        refuse_to_write(a, patch)
        let_pass(hosts, RAISE_SECONDS + 3)
        assert sum("no space; will keep trying" in line for line in a.log) == 1
    let_pass(hosts, 1)
    write_without(hosts, a, b, c)
    c.data_dir = copy
    assert_no_election(hosts, a.start(), c.start())


def test_promotion_is_not_saved_without_its_floor(
    hosts: Hosts, monkeypatch: pytest.MonkeyPatch
) -> None:
    a, b, _ = hosts.cluster()
    refuse_to_write(b, monkeypatch)
    hosts.new("d", a).start()
    b.refuses("hraftd.sqlite3-floors: no space")
    a.kill()
    assert not b.start().node.server.configuration.is_voter("d")


def test_read_of_an_unconnected_follower_does_not_confirm_the_leader(
    hosts: Hosts,
) -> None:
    a, b, c = hosts.cluster()
    request = ReadIndex(ReadConfirmation.MAJORITY, "c", a.status()["term"])
    b.kill()
    with a.reactor.program.running():
        assert a.node.server.serve(request).called
    c.kill()
    let_pass(hosts, 0.05)
    with a.reactor.program.running():
        assert not a.node.server.serve(request).addErrback(lambda _: None).called


def test_only_the_latest_floors_of_former_members_are_kept(hosts: Hosts) -> None:
    a, _ = hosts.cluster("ab")
    core = a.node.server.consensus
    former = {f"n{number}": core.log.end._replace(term=number) for number in range(99)}
    a.node.server.voter_floors.receive(former, leader_term=1)
    assert core.floors.keys() == {"a", "b", *[*former][-MAX_FORMER:]}
