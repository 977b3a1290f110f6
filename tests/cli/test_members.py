"""status, nodes, remove and transfer: inspecting and changing the cluster."""

import json
import re
from typing import TYPE_CHECKING, Any
from unittest.mock import Mock

import pytest
from twisted.internet.defer import Deferred, fail
from twisted.internet.protocol import Factory, Protocol
from twisted.web.resource import Resource
from twisted.web.server import Site

from hraftd import __version__
from hraftd.cli.arguments.parsing import read_options
from hraftd.cli.client.authorities import missed_steps
from hraftd.cli.client.members import (
    _ago,
    _explain_no_tolerance,
    _Member,
    _member_warnings,
)
from hraftd.cli.client.survey import Survey, why_leaderless
from hraftd.cli.exit_codes import FAILED, UNAVAILABLE, UNKNOWN
from hraftd.client import OutcomeUnknown, Refused, Unavailable
from hraftd.client.keys import OUTAGE_ADVICE
from hraftd.client.transport.transport_errors import NotSent
from hraftd.node.gateway.cluster_changes import ClusterChanges
from hraftd.node.status import ListedMember, NodeStatus
from hraftd.security.certificates import digest_of_issuer, digest_of_trusted
from hraftd.security.directory import make_directory, read_directory
from hraftd.server.identity.other_clusters import OtherCluster

from . import Shell, Terminal

if TYPE_CHECKING:
    from pathlib import Path


class _Stale(Resource):
    """A fake node that responds with a fixed status."""

    isLeaf = True

    def __init__(self, status: object) -> None:
        super().__init__()
        self._status = status

    def render_GET(self, request: object) -> bytes:
        return json.dumps(self._status).encode()


def status_of(shell: Shell, number: int) -> dict[str, Any]:
    return json.loads(shell.run("status --json").out)["members"][number]["status"]


def pretend(shell: Shell, address: str, status: object) -> None:
    """Put a fake node at an address."""
    shell.network.sites[address] = Site(_Stale(status), timeout=None)


def reporting(name: str, **fields: Any) -> _Member:
    """Return a member whose status has these fields."""
    return _Member(ListedMember(name), NodeStatus(**fields))


def rows_of(out: str) -> dict[str, list[str]]:
    """Return the rows of a table, keyed by node id."""
    rows = [line.removeprefix("*").split() for line in out.splitlines()]
    return {row[0]: row[1:] for row in rows if row and row[0].startswith("node")}


def test_status_lists_all_members_and_identifies_the_leader() -> None:
    shell = Shell()
    shell.run("set a b")
    # The leader's view is shown, whichever node is queried.
    ran = shell.run("status --endpoint localhost:11002")
    assert (ran.status, ran.err) == (0, "")
    first, second, head, *table, version = ran.out.splitlines()
    assert re.fullmatch(r"Cluster [0-9a-f-]{36}", first)
    assert second.startswith("Leader: node0, term 2; 3 of 3 members reachable")
    assert " ".join(head.split()) == "ID ROLE HTTP TERM APPLIED LAG CONTACT STATE"
    assert [line[0] for line in table] == ["*", " ", " "]
    assert version == f"Version: {__version__} on node0, node1, node2"
    rows = rows_of(ran.out)
    applied = shell.group.servers["node0"].status().last_applied
    assert rows["node0"][:5] == ["leader", "localhost:11000", "2", str(applied), "0"]
    for name, http in (("node1", "localhost:11001"), ("node2", "localhost:11002")):
        assert rows[name][:5] == ["follower", http, "2", str(applied), "0"]
        assert rows[name][5].isdigit()
    assert all(row[-2:] == ["1", "key"] for row in rows.values())


@pytest.mark.medium
@pytest.mark.parametrize("form", ["", "--json"])
def test_status_check_fails_if_there_is_a_warning(form: str) -> None:
    shell = Shell()
    assert shell.run(f"status --check {form}").status == 0
    shell.group.servers["node1"].health.other_clusters = (
        OtherCluster("two", ("x:1",)),
    )
    ran = shell.run(f"status --check {form}")
    assert (ran.status, "x:1" in ran.out) == (FAILED, True)
    assert "the check failed: second cluster: cluster two" in ran.err
    assert not ran.err.endswith("more)")
    shell.lose(2)
    shell.group.ticks(40)
    assert shell.run(f"status --check {form}").err.endswith(" (and 2 more)")
    assert shell.run(f"status {form}").status == 0


def test_status_check_accepts_a_small_cluster() -> None:
    shell = Shell()
    shell.run("remove node2")
    shell.group.ticks(40)
    ran = shell.run("status --check")
    assert (ran.status, "the cluster has only 2 voters" in ran.out) == (0, True)


@pytest.mark.parametrize(
    ("contacts", "why", "is_fault"),
    [
        ([None, 499], "only 2", False),
        ([0, 500], "heard from 1", True),
        ([0, None], "heard from 1", True),
        ([0] * 3, "lag", True),
    ],
)
def test_lack_of_tolerance_is_a_fault_unless_the_cluster_is_just_small(
    contacts: list[int | None], why: str, is_fault: bool
) -> None:
    members = [
        {"id": str(number), "suffrage": "voter", "last_contact_ms": milliseconds}
        for number, milliseconds in enumerate(contacts)
    ]
    leader = NodeStatus.parse({"me": {"id": "0"}, "members": members})
    text, verdict = _explain_no_tolerance(leader)
    assert (why in text, verdict) == (True, is_fault)


def recover_node0(shell: Shell) -> str:
    """Replace the leader with one that was recovered alone; return its cluster id."""
    status = json.loads(shell.run("status --json").out)["members"][0]["status"]
    cluster = f"{status['cluster']}.1.5.1000.aa"
    status |= {"cluster": cluster, "members": status["members"][:1], "term": 10**12}
    shell.lose(0)
    shell.network.sites["localhost:11000"] = site = Site(_Stale(status))
    site.timeOut = None
    return cluster


def test_status_as_json_keeps_the_fields_of_a_later_release() -> None:
    shell = Shell()
    status = json.loads(shell.run("status --json").out)["members"][1]["status"]
    status |= {"unknown": [1], "tokens": "another type"}
    shell.lose(1)
    shell.network.sites["localhost:11001"] = Site(_Stale(status), timeout=None)
    assert json.loads(shell.run("status --json").out)["members"][1]["status"] == status


def test_status_follows_a_former_member_to_the_recovered_cluster() -> None:
    shell = Shell()
    former, recovered = shell.group.servers["node2"].cluster_id, recover_node0(shell)
    shell.lose(1)
    shell.group.ticks(200)
    document = json.loads(shell.run("status --json --endpoint localhost:11002").out)
    assert (document["cluster"], document["leader"]) == (recovered, "node0")
    assert document["other_clusters"] == [
        {"cluster": former, "addresses": ["localhost:11002"]}
    ]


@pytest.mark.parametrize("ports", [[11002], [11000, 11001, 11002]])
def test_stray_recovery_does_not_hide_a_majority_with_a_leader(
    ports: list[int],
) -> None:
    shell = Shell()
    cluster = shell.group.servers["node2"].cluster_id
    recover_node0(shell)
    shell.group.ticks(200)
    endpoints = ",".join(f"localhost:{port}" for port in ports)
    said = shell.run(f"status --endpoint {endpoints}").out
    assert re.match(rf"Cluster {cluster}\nLeader: node[12], .*; 2 of 3 members", said)
    assert "first back up node0:" in said
    assert "out of date" not in said


def test_status_finds_the_former_members_that_an_endpoint_lists() -> None:
    shell = Shell()
    recover_node0(shell)
    shell.group.cut("node1")
    shell.group.ticks(200)
    ran = shell.run("status --json --endpoint localhost:11000,localhost:11002")
    [former] = json.loads(ran.out)["other_clusters"]
    assert former["addresses"] == ["localhost:11001", "localhost:11002"]


@pytest.mark.parametrize("rival", ["cut off", "recovered"])
def test_status_with_a_leader_advises_to_continue_from_a_node_that_follows_it(
    rival: str,
) -> None:
    """The rival has the longest log, but the advice must not stop the cluster."""
    shell = Shell()
    status = json.loads(shell.run("status --json").out)["members"][2]["status"]
    status["log"]["end"][1] += 5
    status["log"]["committed"] = status["log"]["end"]
    recovered = status | {"cluster": f"{status['cluster']}.1.5.1000.aa"}
    recovered["log"] = status["log"] | {"recovered_from": [status["log"]]}
    if rival == "cut off":
        recovered["leader"] = status["leader"] = None
    for address, own in ("recovered:1", recovered), ("cut:1", status):
        shell.network.sites[address] = site = Site(_Stale(own))
        site.timeOut = None
    other = "cut:1" if rival == "cut off" else "localhost:11001"
    said = shell.run(f"status --endpoint localhost:11000,recovered:1,{other}").out
    assert "\nTo continue from node0: " in said


@pytest.mark.parametrize(("timeout", "seconds"), [(0.5, 0.5), (60, 2)])
def test_search_for_a_leader_after_a_timeout_is_brief(
    timeout: float, seconds: float
) -> None:
    client = Mock(status=Mock(return_value=fail(Unavailable("timed out"))))
    options = read_options("transfer", [f"--timeout={timeout}", "--endpoint=a:1"])
    assert Deferred.fromCoroutine(why_leaderless(client, options)).result is None
    assert client.status.call_args.kwargs["timeout"] == seconds


def test_status_does_not_take_the_leader_of_a_new_cluster_for_its_own() -> None:
    """An emptied member was started without ``--join``, and its term is higher."""
    shell = Shell()
    before = json.loads(shell.run("status --json").out)
    status = before["members"][2]["status"]
    status |= {"cluster": "new", "role": "leader", "term": 9}
    status["members"] = status["members"][2:]
    shell.network.sites["localhost:11002"] = site = Site(_Stale(status))
    site.timeOut = None
    after = json.loads(shell.run("status --json").out)
    for name in ("cluster", "leader", "term"):
        assert after[name] == before[name]
    assert [one["reachable"] for one in after["members"]] == [True, True, False]
    assert after["other_clusters"] == [
        {"cluster": "new", "addresses": ["localhost:11002"]}
    ]


def test_status_reports_a_second_cluster_among_the_endpoints() -> None:
    """Its node is too old to look for other clusters, and is not a member."""
    shell = Shell()
    document = json.loads(shell.run("status --json").out)
    assert document["other_clusters"] == []
    status = document["members"][0]["status"] | {"cluster": "second\x1b"}
    del status["other_clusters"]
    shell.network.sites["other:1"] = site = Site(_Stale(status))
    site.timeOut = None
    command = "status --endpoint localhost:11000,other:1,down:1"
    ran = shell.run(command)
    assert ran.status == 0
    assert f"at other:1 instead of cluster {document['cluster']}," in ran.out
    assert "\x1b" not in ran.out
    assert json.loads(shell.run(f"{command} --json").out)["other_clusters"] == [
        {"cluster": "second\x1b", "addresses": ["other:1"]}
    ]


def test_nodes_warns_that_a_removed_node_has_an_outdated_list() -> None:
    shell = Shell()
    assert shell.run("nodes --endpoint localhost:11002").err == ""
    shell.run("remove node2")
    shell.group.ticks(40)
    ran = shell.run("nodes --endpoint localhost:11002")
    assert ran.status == 0
    assert "may be out of date; node2 says: this node was removed" in ran.err


def test_status_reports_once_what_several_members_have_found() -> None:
    shell = Shell()
    for name, address in (("node1", "x:1"), ("node2", "y:1")):
        shell.group.servers[name].health.other_clusters = (
            OtherCluster("two", (address,)),
        )
    [line] = [one for one in shell.run("status").out.splitlines() if "two" in one]
    assert line.startswith("second cluster: cluster two responds at x:1, y:1 instead")
    assert "start them with --join. Keep" in line


def test_status_shows_an_unreachable_member_and_its_lag() -> None:
    shell = Shell()
    shell.lose(2)
    shell.run("set a b")
    shell.run("set a c")
    ran = shell.run("status")
    assert ran.status == 0
    assert "2 of 3 members reachable" in ran.out
    row = rows_of(ran.out)["node2"]
    assert (row[0], row[-1]) == ("voter", "unreachable")
    assert ran.out.splitlines()[-1].startswith("node2: localhost:11002: ")
    document = json.loads(shell.run("status --json").out)
    assert document["leader"] == "node0"
    lost = document["members"][2]
    assert (lost["id"], lost["reachable"], lost["status"]) == ("node2", False, None)
    assert "localhost:11002" in lost["error"]
    assert lost["lag"] == 2
    here = document["members"][1]
    assert (here["reachable"], here["error"], here["lag"]) == (True, None, 0)
    assert here["status"]["last_applied"] >= 7


def test_status_reports_problems_that_an_administrator_should_fix() -> None:
    """Nodes whose users differ are reported too."""
    shell = Shell()
    members = [
        reporting(name, users=users, weaknesses=weaknesses)
        for name, users, weaknesses in (
            ("node0", "aa", []),
            ("node1", "bb", ["the port is open"]),
            ("node2", "aa", []),
        )
    ]
    assert _member_warnings(members) == [
        "node1: the port is open",
        "node1 and node0, node2 have different users; copy the users file to "
        "every node",
    ]
    assert "users" not in shell.run("status").out


def test_status_does_not_compare_the_users_that_the_cluster_keeps() -> None:
    members = [
        reporting("a", users="aa", users_revision=2, admin_passwords=1),
        reporting("b", users="bb", users_revision=1, admin_passwords=2),
    ]
    [warning] = _member_warnings(members)
    assert "different admin passwords" in warning


def test_status_takes_a_version_from_the_leader_only_for_a_silent_member() -> None:
    shell = Shell()
    status = status_of(shell, 0)
    members = status["members"]
    members[1]["version"] = members[2]["version"] = "2.0.0"
    members.append(members[2] | {"id": "node3", "http": "", "version": None})
    pretend(shell, "localhost:11000", status)
    shell.lose(2)
    out = shell.run("status").out
    assert f"{__version__} on node0, node1; 2.0.0 on node2; unknown on node3\n" in out
    assert rows_of(out)["node3"][:4] == ["voter", "-", "-", "-"]
    assert "\nnode3: its HTTP address is not known\n" in out


@pytest.mark.parametrize("reason", ["do this", None])
def test_cluster_without_a_leader_is_explained_by_a_node_if_it_can(
    reason: str | None, monkeypatch: pytest.MonkeyPatch
) -> None:
    shell = Shell()
    status = status_of(shell, 2) | {"leader": None, "leaderless": reason}
    shell.network.sites.clear()
    pretend(shell, "localhost:11002", status)
    said = shell.run("status --endpoint localhost:11002").err
    assert (reason or "1 of 3 voters can be reached") in said
    timeout = Mock(side_effect=Unavailable("timed out"))
    monkeypatch.setattr("hraftd.cli.dispatch._action", lambda *_: timeout)
    said = shell.run("transfer --endpoint localhost:11002").err
    assert said == f"timed out: localhost:11002: {reason or 'there is no leader'}"


@pytest.mark.parametrize("change", [{"leader": None}, {"term": 1}])
def test_unreachable_leader_is_attested_only_by_its_current_followers(
    change: dict[str, object],
) -> None:
    shell = Shell()
    pretend(shell, "localhost:11002", status_of(shell, 2) | change)
    del shell.network.sites["localhost:11000"]
    out = shell.run("status --endpoint localhost:11001").out
    assert "node0 is the leader according to node1, but its own" in out


def test_status_does_not_warn_that_an_unrelated_cluster_lacks_a_leader() -> None:
    shell = Shell()
    lost = {"cluster": "other", "leader": None, "leaderless": "do this"}
    pretend(shell, "other:1", status_of(shell, 1) | lost)
    out = shell.run("status --endpoint localhost:11000,other:1").out
    assert "second cluster" in out
    assert "do this" not in out
    assert "None" not in out


def test_cut_off_endpoint_is_not_mistaken_for_a_former_member() -> None:
    """More nodes know the leader of a recovery, but the cluster still has its own."""
    shell = Shell()
    ours, status = status_of(shell, 0)["cluster"], status_of(shell, 2)
    extra = [status["members"][2] | {"id": it, "http": f"{it}:1"} for it in "xy"]
    for member in extra:
        recovered = {"cluster": f"{ours}.1.5.1000.aa", "me": {"id": member["id"]}}
        pretend(shell, member["http"], status | recovered)
    status |= {"leader": None, "members": status["members"] + extra}
    pretend(shell, "localhost:11002", status)
    document = json.loads(shell.run("status --json --endpoint localhost:11002").out)
    assert (document["cluster"], document["leader"]) == (ours, "node0")


def test_node_without_a_cluster_has_neither_relatives_nor_the_newest_data() -> None:
    shell = Shell()
    status = status_of(shell, 1) | {"cluster": None, "leader": None}
    pretend(shell, "localhost:11001", status)
    command = "status --endpoint localhost:11001"
    assert shell.run(command).out.startswith("No cluster yet\n")
    shell.lose(0)
    shell.lose(2)
    assert "Newest data" not in shell.run(command).out


@pytest.mark.parametrize(("counts", "warnings"), [((1, 2, 1), 1), ((2, 2, None), 0)])
def test_status_reports_a_leftover_admin_password(counts: tuple, warnings: int) -> None:
    members = [
        reporting(name, admin_passwords=count)
        for name, count in zip("abc", counts, strict=True)
    ]
    found = [line.partition(";")[0] for line in _member_warnings(members)]
    assert found == warnings * ["b and a, c have different admin passwords"]


@pytest.mark.parametrize("field", ["trusted_cas", "issuing_ca"])
def test_status_does_not_compare_the_authorities_of_an_older_node(field: str) -> None:
    members = [reporting("a", **{field: "aa"}), reporting("old", version="1.1.0")]
    assert _member_warnings(members) == []


@pytest.mark.parametrize(
    ("issuing_ca", "is_untrusted", "is_advised"),
    [
        ("aa", True, True),
        ("aa", False, False),
        # Nodes with certificates from elsewhere have no ca.key.
        (None, True, False),
    ],
)
def test_status_suggests_that_an_untrusted_member_has_missed_a_new_authority(
    issuing_ca: str | None, is_untrusted: bool, is_advised: bool
) -> None:
    error = Unavailable("reworded")
    error.__cause__ = cause = NotSent()
    cause.has_unknown_authority = is_untrusted
    survey = Survey(Mock(status=lambda *_, **__: fail(error)), 1)
    Deferred.fromCoroutine(survey.query(["b:1"]))
    members = [
        reporting("a", issuing_ca=issuing_ca),
        _Member(ListedMember("b", http="b:1"), error=survey.errors["b:1"]),
    ]
    [warning] = _member_warnings(members, survey.untrusted)
    assert warning.startswith("b: reworded")
    assert warning.endswith("copy the latest ca.pem and ca.key to b") == is_advised
    # The member may still respond at an address that the user has given.
    members[1] = _Member(members[1].listed, NodeStatus())
    assert _member_warnings(members, survey.untrusted) == []


@pytest.mark.parametrize(
    ("name", "field"), [("ca.pem", "trusted_cas"), ("ca.key", "issuing_ca")]
)
def test_status_reports_a_step_that_all_nodes_have_missed(
    name: str, field: str, tmp_path: Path
) -> None:
    def warnings(*digests: str | None) -> list[str]:
        statuses = [NodeStatus(**{field: digest}) for digest in digests]
        return list(missed_steps(str(tmp_path), statuses))

    make_directory(tmp_path)
    pem, key = (read_directory(tmp_path)[it] for it in ("ca.pem", "ca.key"))
    own = digest_of_trusted(pem) if name == "ca.pem" else digest_of_issuer(pem, key)
    [warning] = warnings("old", None)
    assert warning.startswith(f"no node uses the {name} in {tmp_path};")
    assert warnings("old", own) == warnings(None) == []
    # Without the key, it is a client's directory.
    (tmp_path / "ca.key").unlink()
    assert warnings("old") == []


def test_status_check_fails_if_all_nodes_have_missed_a_step(monkeypatch: Any) -> None:
    monkeypatch.setattr("hraftd.cli.client.members.missed_steps", lambda *_: ["copy"])
    ran = Shell().run("status --check")
    assert (ran.status, ran.err.endswith("the check failed: copy")) == (FAILED, True)


def test_status_waits_only_two_seconds_for_a_hanging_member() -> None:
    shell = Shell()
    shell.network.sites["localhost:11001"] = Factory.forProtocol(Protocol)
    before = shell.group.clock.seconds()
    ran = shell.run("status --timeout 30s")
    assert ran.status == 0
    assert "2 of 3 members reachable" in ran.out
    assert shell.group.clock.seconds() - before < 4


@pytest.mark.medium
def test_status_fits_80_columns_and_colours_the_leader(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Each member takes one line on a terminal of the usual width."""
    monkeypatch.setenv("COLUMNS", "80")
    monkeypatch.setenv("TERM", "xterm")
    monkeypatch.delenv("NO_COLOR", raising=False)
    shell = Shell(output=Terminal)
    shell.lose(2)
    shell.group.ticks(200)
    lines = shell.run("status").out.splitlines()
    table, reason = lines[3:6], lines[-1]
    assert "\x1b[32m" in table[0]
    assert "\x1b[32m" not in table[1]
    assert re.search(
        r"node2  voter     localhost:11002 .* 5 s ago  unreachable", table[2]
    )
    assert reason.startswith("node2: ")


def test_status_without_a_leader_prints_the_table_and_exits_with_code_5() -> None:
    shell = Shell()
    shell.lose(0)
    shell.lose(1)
    shell.group.ticks(200)
    ran = shell.run("status --endpoint localhost:11002")
    assert ran.status == UNAVAILABLE
    assert "Leader: none" in ran.out
    assert "1 of 3 members reachable" in ran.out
    assert "1 of 3 voters can be reached, but 2 are required; start" in ran.err
    ran = shell.run("status --json --endpoint localhost:11002")
    assert ran.status == UNAVAILABLE
    assert json.loads(ran.out)["leader"] is None


@pytest.mark.parametrize(("behind", "newest"), [("node1", "node2"), ("node2", "node1")])
def test_status_names_the_newest_node_only_without_a_leader(
    behind: str, newest: str
) -> None:
    shell = Shell()
    shell.group.cut(behind)
    assert shell.run("set late 1").status == 0
    assert "Newest" not in shell.run("status").out
    shell.lose(0)
    shell.group.ticks(200)
    ran = shell.run("status --endpoint localhost:11002")
    assert f"\nNewest data: {newest}, of the members that respond\n" in ran.out


def test_status_compares_two_nodes_that_share_an_id() -> None:
    shell = Shell()
    status = json.loads(shell.run("status --json").out)["members"][2]["status"]
    status["leader"] = None
    status["log"]["end"][1] += 5
    shell.network.sites["other:1"] = site = Site(_Stale(status))
    site.timeOut = None
    shell.lose(0)
    shell.lose(1)
    shell.group.ticks(200)
    said = shell.run("status --endpoint localhost:11002,other:1").out
    assert "Newest data: node2 at other:1," in said


@pytest.mark.parametrize("stranger", ["unrelated", "removed"])
def test_status_never_advises_to_continue_from_a_stranger(stranger: str) -> None:
    """The stranger has the longest log, and an unrelated one has a leader too."""
    shell = Shell()
    shell.group.cut("node2")
    shell.run("set late 1")
    status = json.loads(shell.run("status --json").out)["members"][0]["status"]
    if stranger == "unrelated":
        status |= {"cluster": "other", "members": status["members"][:1]}
    else:
        status |= {"role": "removed", "leader": None, "members": []}
    shell.network.sites["other:1"] = site = Site(_Stale(status))
    site.timeOut = None
    shell.lose(0)
    shell.lose(1)
    shell.group.ticks(200)
    ran = shell.run("status --endpoint localhost:11002,other:1")
    assert ran.status == UNAVAILABLE
    assert re.search("(Newest data:|To continue from) node2", ran.out)


@pytest.mark.parametrize(
    ("line", "error", "lost", "is_explained"),
    [
        ("remove node0", OutcomeUnknown("timed out"), 2, True),
        ("transfer", OutcomeUnknown("timed out"), 2, True),
        ("transfer", OutcomeUnknown("timed out"), 1, False),
        ("transfer", OutcomeUnknown("timed out"), 3, False),
        ("transfer", OutcomeUnknown("a reason", code="no_leader"), 2, False),
        ("transfer", Unavailable("timed out"), 2, True),
        ("transfer", Unavailable("connection refused"), 2, False),
        ("transfer", Unavailable("timed out", code="stale"), 2, False),
        ("transfer", Refused("timed out", 400), 2, False),
        ("get a", Unavailable(f"gave up{OUTAGE_ADVICE}"), 2, True),
        ("set a b", OutcomeUnknown("timed out"), 2, True),
    ],
)
def test_change_that_times_out_says_if_the_cluster_has_no_leader(
    line: str, error: Exception, lost: int, is_explained: bool, monkeypatch: Any
) -> None:
    shell = Shell()
    for number in range(lost):
        shell.lose(number)
    shell.group.ticks(200)
    monkeypatch.setattr(
        "hraftd.cli.dispatch._action", lambda *_: Mock(side_effect=error)
    )
    ran = shell.run(f"{line} --endpoint localhost:11002")
    assert ("localhost:11002: there is no leader" in ran.err) == is_explained
    assert (ran.status == UNKNOWN) == isinstance(error, OutcomeUnknown)


def test_status_names_the_leader_even_if_its_http_port_is_unreachable() -> None:
    shell = Shell()
    away = shell.network.sites.pop("localhost:11000")
    ran = shell.run("status --endpoint localhost:11002")
    assert (ran.status, ran.err) == (0, "")
    assert "Leader: node0, term 2; 2 of 3 members reachable" in ran.out
    assert "node0 is the leader according to node1, node2, but its own" in ran.out
    assert re.search(r"^\*  node0  leader .* unreachable$", ran.out, re.M)
    document = json.loads(shell.run("status --json --endpoint localhost:11002").out)
    assert (document["leader"], document["term"]) == ("node0", 2)
    # The user may know an address for the leader that the cluster does not.
    shell.network.sites["forwarded:1"] = away
    ran = shell.run("status --endpoint forwarded:1")
    assert "Leader: node0, term 2; 3 of 3 members reachable" in ran.out
    assert "according to" not in ran.out


def test_status_reports_that_a_joining_node_has_no_cluster_yet() -> None:
    shell = Shell()
    status = json.loads(shell.run("status --json").out)["members"][0]["status"]
    status |= {"cluster": None, "leader": None, "role": "learner", "members": []}
    shell.network.sites["localhost:11000"] = site = Site(_Stale(status))
    site.timeOut = None
    assert shell.run("status").out.startswith("No cluster yet\nLeader: none")


class _LoginRequired(Resource):
    """A fake node that refuses an anonymous client."""

    isLeaf = True

    def render_GET(self, request: Any) -> bytes:
        request.setResponseCode(401)
        return b'{"error": "login required", "code": "not_authenticated"}'


@pytest.mark.parametrize("other", ["localhost:11000", "empty:1", "dead:2"])
def test_status_shows_the_error_of_every_endpoint(other: str) -> None:
    shell = Shell()
    status = json.loads(shell.run("status --json").out)["members"][0]["status"]
    status |= {"cluster": None, "leader": None, "role": "learner", "members": []}
    for address, node in {"empty:1": _Stale(status), "own:1": _LoginRequired()}.items():
        shell.network.sites[address] = site = Site(node)
        site.timeOut = None
    line = f"status --endpoint {other},own:1,dead:1"
    ran = shell.run(line)
    assert re.search("endpoint own:1: .*login required", ran.out + ran.err)
    assert "endpoint dead:1: connection refused" in ran.out + ran.err
    assert "No cluster yet" not in ran.out
    if other == "localhost:11000":
        # The cluster itself is healthy.
        checked = shell.run(f"{line} --json --check")
        assert checked.status == 0
        assert json.loads(checked.out)["endpoint_errors"].keys() == {"own:1", "dead:1"}


def test_status_reports_a_member_that_is_also_an_endpoint_once() -> None:
    shell = Shell()
    del shell.network.sites["localhost:11002"]
    ran = shell.run("status --endpoint localhost:11000,localhost:11002")
    assert ran.out.count("refused") == 1


def test_status_picks_the_higher_term_if_two_nodes_claim_to_be_the_leader() -> None:
    shell = Shell()
    old = json.loads(shell.run("status --json").out)["members"][0]["status"]
    assert old["role"] == "leader"
    shell.run("transfer node1")
    # The old leader has not noticed, and still reports its previous status.
    site = Site(_Stale(old))
    site.timeOut = None
    shell.network.sites["localhost:11000"] = site
    document = json.loads(shell.run("status --json --endpoint localhost:11002").out)
    assert (document["leader"], document["term"]) == ("node1", 3)
    assert [one["role"] for one in document["members"]] == [
        *("leader", "leader"),
        "follower",
    ]
    assert "Leader: node1, term 3" in shell.run("status --endpoint localhost:11002").out


@pytest.mark.medium
@pytest.mark.parametrize(
    ("tolerated", "silence", "said", "why"),
    [
        (1, 25, "; can lose 1 more", None),
        (
            0,
            3000,
            "; can lose no more",
            "because the leader has not heard from node1, node2",
        ),
        (
            0,
            25,
            "; can lose no more",
            "because some voters are lagging behind the leader",
        ),
        (None, 25, "", None),
    ],
)
def test_status_shows_how_many_more_failures_are_tolerated(
    tolerated: int | None, silence: int, said: str, why: str | None
) -> None:
    """The leader reports the number and the missing nodes; older versions do not."""
    shell = Shell()
    status = json.loads(shell.run("status --json").out)["members"][0]["status"]
    status.pop("failures_tolerated", None)
    if tolerated is not None:
        status["failures_tolerated"] = tolerated
    for member in status["members"][1:]:
        member["last_contact_ms"] = silence
    shell.network.sites["localhost:11000"] = site = Site(_Stale(status))
    site.timeOut = None
    lines = shell.run("status").out.splitlines()
    assert lines[1] == f"Leader: node0, term 2; 3 of 3 members reachable{said}"
    assert [
        line
        for line in lines
        if line.startswith("no further failures can be tolerated")
    ] == ([] if why is None else [f"no further failures can be tolerated, {why}"])
    document = json.loads(shell.run("status --json").out)
    assert document["failures_tolerated"] == tolerated


def test_status_reports_a_member_with_a_hung_disk_as_lagging_not_unresponsive() -> None:
    shell = Shell()
    status = json.loads(shell.run("status --json").out)["members"][0]["status"]
    status["failures_tolerated"], status["members"][1]["last_contact_ms"] = 0, 3000
    status["slow"] = [
        {"part": "disk", "id": "node1", "problem": "hung_disk", "message": "it hangs"}
    ]
    shell.network.sites["localhost:11000"] = site = Site(_Stale(status))
    site.timeOut = None
    assert shell.run("status").out.splitlines()[-2:] == [
        "no further failures can be tolerated, because some voters are lagging "
        "behind the leader",
        "slow disk: it hangs",
    ]


def test_status_reports_slow_disks_and_network_links() -> None:
    shell = Shell()
    status = json.loads(shell.run("status --json").out)["members"][0]["status"]
    status["slow"] = [
        {"part": "disk", "id": "node1", "message": "the disk of node1 takes 0.30 s"},
        {"part": "link", "id": "node2", "message": "node2 is 9 s behind"},
    ]
    shell.network.sites["localhost:11000"] = site = Site(_Stale(status))
    site.timeOut = None
    assert shell.run("status").out.splitlines()[-2:] == [
        "slow disk: the disk of node1 takes 0.30 s",
        "slow link: node2 is 9 s behind",
    ]


def test_status_via_a_stale_node_shows_the_leaders_member_list() -> None:
    shell = Shell()
    shell.group.cut("node2")
    shell.join(3)
    ran = shell.run("status --endpoint localhost:11002")
    assert list(rows_of(ran.out)) == ["node0", "node1", "node2", "node3"]
    assert "4 of 4 members reachable" in ran.out


def test_status_detects_a_different_node_running_at_a_members_address() -> None:
    shell = Shell()
    sites = shell.network.sites
    sites["localhost:11001"] = sites["localhost:11002"]
    ran = shell.run("status")
    assert "a different node (node2) is running" in ran.out
    assert "2 of 3 members reachable" in ran.out


def test_status_attributes_a_shared_address_to_the_node_that_answers() -> None:
    shell = Shell()
    status = json.loads(shell.run("status --json").out)["members"][0]["status"]
    for member in status["members"]:
        member["http"] = "localhost:11000"
    shell.network.sites["localhost:11000"] = site = Site(_Stale(status))
    site.timeOut = None
    out = shell.run("status --endpoint localhost:11000,localhost:11001").out
    assert "2 of 3 members reachable" in out
    assert "node2: it shares its address; add one of its own to --endpoint" in out


def test_status_from_a_removed_node_lists_the_remaining_members() -> None:
    """The removed node is not listed among the members."""
    shell = Shell()
    assert shell.run("remove node2").status == 0
    shell.until(lambda: shell.group.servers["node2"].status().role == "removed")
    assert "2 of 2 members reachable" in shell.run("status").out
    ran = shell.run("status --endpoint localhost:11002")
    assert (ran.status, list(rows_of(ran.out))[:2]) == (0, ["node0", "node1"])
    assert "node2: this node was removed from the cluster" in ran.out


def test_status_of_a_node_that_has_not_joined_shows_only_that_node() -> None:
    shell = Shell()
    shell.group.start("node3")
    shell.serve("node3")
    ran = shell.run("status --endpoint localhost:11003")
    assert (ran.status, list(rows_of(ran.out))) == (UNAVAILABLE, ["node3"])
    assert "1 of 1 members reachable" in ran.out
    document = shell.run("status --json --endpoint localhost:11003")
    assert json.loads(document.out)["members"][0]["role"] == "learner"


def test_nodes_command_lists_the_members_as_a_table_or_as_json() -> None:
    shell = Shell()
    ran = shell.run("nodes")
    assert ran.status == 0
    assert rows_of(ran.out)["node1"] == [
        "follower",
        "voter",
        "localhost:11001",
        "localhost:12001",
        "yes",
    ]
    assert [line[0] for line in ran.out.splitlines()] == [" ", "*", " ", " "]
    listed = json.loads(shell.run("nodes --json").out)
    assert [one["id"] for one in listed] == ["node0", "node1", "node2"]
    assert listed[0]["role"] == "leader"


def test_remove_works_through_any_node_and_refuses_an_unknown_member() -> None:
    shell = Shell()
    ran = shell.run("remove node2 --endpoint localhost:11001")
    assert (ran.status, ran.err) == (0, "")
    assert ran.out.startswith(
        "node2 is no longer a member; stop it if it is still running"
    )
    assert "etcd" not in ran.out
    again = shell.run("remove node2 --json")
    assert (again.status, again.out) == (FAILED, "")
    assert "the cluster has no member named node2" in again.err


@pytest.mark.medium
@pytest.mark.parametrize("has_leader", [True, False])
def test_remove_that_gets_no_response_says_if_there_is_no_leader(
    has_leader: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    shell = Shell()
    monkeypatch.setattr(ClusterChanges, "remove", lambda *_, **__: Deferred())
    if not has_leader:
        shell.lose(1)
        shell.lose(2)
    ran = shell.run("remove node2 --timeout 3")
    assert ("no response within" in ran.err) == has_leader
    assert ("there is no leader" in ran.err) != has_leader


def test_transfer_moves_leadership_with_or_without_a_named_target() -> None:
    shell = Shell()
    ran = shell.run("transfer node1 --endpoint localhost:11002")
    assert (ran.status, ran.out) == (0, "Leader: node1, term 3\n")
    ran = shell.run("transfer")
    assert ran.status == 0
    shell.group.ticks(20)
    leader = shell.group.leader().server_id
    assert leader != "node1"
    assert json.loads(shell.run(f"transfer {leader} --json").out) == {"leader": leader}
    refused = shell.run("transfer nobody")
    assert refused.status == FAILED


def test_remove_exits_with_status_4_when_the_response_is_lost() -> None:
    """The member may have been removed before the connection broke."""
    shell = Shell()
    site = shell.network.sites["localhost:11000"]
    build, writes = site.buildProtocol, []

    def breaking(address: object) -> Protocol:
        channel = build(address)
        receive = channel.dataReceived

        def receive_or_break(data: bytes) -> None:
            if b"DELETE /nodes" in data:
                writes.append(data)
                channel.transport.abortConnection()
            else:
                receive(data)

        channel.dataReceived = receive_or_break
        return channel

    site.buildProtocol = breaking
    ran = shell.run("remove node2 --timeout 2s")
    assert writes
    assert ran.status == 4, ran
    assert "may still take effect later" in ran.err


@pytest.mark.parametrize(
    ("milliseconds", "said"),
    [
        (0, "0 ms ago"),
        (975, "975 ms ago"),
        (59_999, "59 s ago"),
        (60_000, "1 min ago"),
        (90_000_000, "25 h ago"),
    ],
)
def test_time_since_last_contact_is_shown_in_a_readable_unit(
    milliseconds: int, said: str
) -> None:
    assert _ago(milliseconds) == said
