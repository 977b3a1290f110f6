"""A joiner retries until it has joined, follows redirects, and reports truthfully."""

import json
import socket
from itertools import pairwise
from random import Random
from typing import TYPE_CHECKING

import pytest
from attrs import define, evolve
from twisted.internet._resolver import GAIResolver
from twisted.internet.address import IPv4Address
from twisted.internet.defer import Deferred, succeed
from twisted.internet.task import Clock
from twisted.internet.testing import MemoryReactorClock, StringTransport
from twisted.logger import LogLevel, capturedLogs, formatEvent, globalLogPublisher
from twisted.trial.unittest import SynchronousTestCase
from twisted.web.resource import Resource
from twisted.web.server import NOT_DONE_YET, Site

from hraftd.errors import LeadershipLost, Stopped, UnreachableServer
from hraftd.node import survey as survey_module
from hraftd.node.gateway.etcd.roster_keeper import REMOVAL_IS_COMMITTED
from hraftd.node.gateway.forwarding import OnFollower
from hraftd.node.joining import joiner as joiner_module
from hraftd.node.joining.attempts import JOIN_TIMEOUT, is_on_another_machine
from hraftd.node.joining.joiner import FOUNDER_TIMEOUT, LONGEST_PAUSE, Joiner
from hraftd.node.kv.store import KeyValueStore
from hraftd.node.survey import STATUS_TIMEOUT, Survey, resolve_targets
from hraftd.node.web.site import HttpSite
from hraftd.raft.configuration import (
    Configuration,
    MembershipConflict,
    Server,
    Suffrage,
)
from hraftd.raft.errors import ChangeInProgress, NotLeader, TransferInProgress
from hraftd.server.identity.bootstrap import GRACE_SECONDS, LISTEN_SECONDS, node_of
from tests.node.joining.strangers import Fixed, SilentAgent
from tests.tools.network import Network
from tests.tools.reactors import SynchronousReactor
from tests.tools.servers import ServerGroup
from tests.tools.servers import member as member_of_group
from tests.tools.sites import build_gateway, build_site
from tests.web import LEADER, ME, OTHER, ScriptedServer

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from twisted.logger import LogEvent
    from twisted.web.server import Request

    from hraftd.server.raft_server import RaftServer

GRACE = round(GRACE_SECONDS)
NEWCOMER = OTHER
BEFORE = Configuration((ME, LEADER))


@define
class Member:
    """A running member of the cluster whose outcomes the test decides."""

    server: ScriptedServer
    site: HttpSite


class TruncatedResponse(Resource):
    """Starts a response, and then goes silent or disconnects."""

    isLeaf = True

    def __init__(self, *, breaks_off: bool) -> None:
        super().__init__()
        self._breaks_off = breaks_off

    def render(self, request: Request) -> int:
        request.setHeader(b"Content-Length", b"100")
        request.write(b'{"me": {"id": "x"}, "cluster": "c"}')
        if self._breaks_off:
            request.loseConnection()
        return NOT_DONE_YET


async def as_typed(targets: Sequence[str]) -> Sequence[str]:
    return targets


class Joining(SynchronousTestCase):
    """A new node, and a simulated network with members."""

    def setUp(self) -> None:
        self.clock = Clock()
        self.network = Network(self.clock)
        self.newcomer = ScriptedServer(
            server_id=NEWCOMER.id, cluster_id=None, configuration=Configuration()
        )
        self.events: list[dict[str, object]] = []
        globalLogPublisher.addObserver(self.events.append)
        self.addCleanup(globalLogPublisher.removeObserver, self.events.append)

    def member(self, me: object = ME, **options: object) -> Member:
        """Start a member, which does not answer joins yet."""
        server = ScriptedServer(server_id=me.id, configuration=BEFORE)
        gateway = build_gateway(server, KeyValueStore(), self.clock, **options)
        site = build_site(gateway, server, self.clock)
        self.network.sites[me.http] = site
        return Member(server, site)

    def joiner(self, *targets: str, **options: object) -> Joiner:
        options.setdefault("agent", self.network.agent)
        options.setdefault("look_up", as_typed)
        joiner = Joiner(
            self.newcomer,
            targets or (ME.http,),
            options.pop("me", NEWCOMER),
            self.clock,
            rng=Random(1),
            **options,
        )
        joiner.startService()
        self.network.settle()
        self.addCleanup(self.stop, joiner)
        return joiner

    def stop(self, joiner: Joiner) -> None:
        """Stop the joiner, and check that it leaves nothing behind."""
        self.successResultOf(joiner.stopService())
        self.network.settle()
        assert self.network.open_connections == []
        ours = [
            call for call in self.clock.getDelayedCalls() if "joining" in str(call.func)
        ]
        assert ours == []

    def take_in(self) -> None:
        """Add the new node to its own configuration."""
        self.newcomer.configuration = Configuration((ME, LEADER, NEWCOMER))

    def texts(self, level: LogLevel) -> list[str]:
        """Return what the joiner has logged so far, at that level."""
        return [
            event["log_format"].format(**event)
            for event in self.events
            if event["log_level"] is level
            and event["log_namespace"] == "hraftd.node.joining.joiner.Joiner"
        ]

    @property
    def warnings(self) -> list[str]:
        return self.texts(LogLevel.warn)

    @property
    def joined(self) -> list[str]:
        return self.texts(LogLevel.info)


class BootstrapTests(SynchronousTestCase):
    """Nodes without data that are all started with the same options."""

    def setUp(self) -> None:
        self.group = ServerGroup()
        self.network = Network(self.group.clock)
        self.joiners: dict[str, Joiner] = {}

    def start(self, server_id: str, expect: int = 3, join: str = "abcd") -> None:
        group, clock, me = self.group, self.group.clock, member_of_group(server_id)
        server = group.start(server_id)
        server.mark_joining()
        gateway = build_gateway(server, group.stores[server_id], clock)
        self.network.sites[me.http] = build_site(gateway, server, clock)
        joiner = self.joiners[server_id] = Joiner(
            server,
            [f"{one}:11000" for one in join],
            me,
            self.network.reactor,
            agent=self.network.agent,
            rng=Random(server_id),
            look_up=as_typed,
            expect=expect,
        )
        joiner.startService()
        self.addCleanup(joiner.stopService)

    def seconds(self, seconds: int) -> None:
        self.network.settle(*[0.025] * (40 * seconds))

    def clusters(self) -> set[str | None]:
        return {server.cluster_id for server in self.group.servers.values()}

    @pytest.mark.medium
    def test_nodes_form_one_cluster_once_all_expected_nodes_are_up(self) -> None:
        self.start("c")
        self.start("b")
        self.seconds(5)
        assert self.clusters() == {None}
        self.start("a")
        self.seconds(GRACE + 5)
        assert len(self.clusters()) == 1
        leader = self.group.leader()
        assert leader.server_id == "a"
        assert leader.status().configuration.voter_ids == set("abc")
        self.start("d")
        self.seconds(10)
        assert leader.status().configuration.voter_ids == set("abcd"), "d joined later"

    @pytest.mark.medium
    def test_node_suspects_a_twin_only_at_an_address_that_is_not_its_own(self) -> None:
        hosts = {"a": "10.0.0.1", "b": "10.0.0.1", "c": "10.0.0.2"}
        self.patch(survey_module, "resolve", lambda _, it, port: succeed([hosts[it]]))
        events = self.enterContext(capturedLogs())
        self.start("a", join="abc")
        for alias in "bc":
            self.network.sites[f"{alias}:11000"] = self.network.sites["a:11000"]
        self.seconds(2)
        [warning] = (it for it in map(formatEvent, events) if "also has the id" in it)
        assert "c:11000" in warning

    @pytest.mark.medium
    def test_nodes_do_not_wait_if_every_address_responds(self) -> None:
        for server_id in "abcd":
            self.start(server_id)
        # Much less than the grace period.
        self.seconds(3)
        assert self.group.leader().status().configuration.voter_ids == set("abcd")

    @pytest.mark.medium
    def test_nodes_that_a_recovered_cluster_expects_do_not_form_their_own(self) -> None:
        for server_id in "ab":
            self.start(server_id, expect=2, join="ab")
        self.network.settle(*[LISTEN_SECONDS / 30] * 29)
        survey = Survey(self.group.clock, self.network.agent, recovered_at="old:1")
        Deferred.fromCoroutine(survey.statuses_of(["a:11000", "b:11000"]))
        self.seconds(3)
        assert self.clusters() == {None}
        for server in self.group.servers.values():
            assert "Start this node with --join old:1." in server.status().waits_for

    @pytest.mark.medium
    def test_node_that_a_recovered_cluster_expects_does_not_miss_its_founder(
        self,
    ) -> None:
        """The advice to restart the founder would lead to an empty cluster."""
        for server_id in "abc":
            self.start(server_id, join="abc")
        b, c = (self.group.servers[name] for name in "bc")
        self.until(lambda: {node_of(it.health.founder or "") for it in (b, c)} == {"a"})
        self.lose("a")
        survey = Survey(self.group.clock, self.network.agent, recovered_at="old:1")
        Deferred.fromCoroutine(survey.statuses_of(["b:11000"]))
        self.network.settle(*[0.25] * round(4 * (FOUNDER_TIMEOUT + 5)))
        assert "--join old:1" in b.status().waits_for
        assert "restart a; " not in b.status().waits_for
        assert "restart a; " in c.status().waits_for

    def test_node_that_expects_no_other_forms_its_cluster_at_once(self) -> None:
        self.start("a", expect=1, join="a")
        self.network.settle(*[LISTEN_SECONDS / 30] * 20)
        assert self.clusters() != {None}

    @pytest.mark.medium
    def test_another_program_delays_the_cluster_only_for_the_grace_period(self) -> None:
        self.network.sites["d:11000"] = Site(Fixed(404, b""))
        for server_id in "abc":
            self.start(server_id)
        self.seconds(GRACE + 5)
        assert self.group.leader().status().configuration.voter_ids == set("abc")

    @pytest.mark.medium
    def test_nodes_wait_for_a_silent_address_and_join_the_cluster_there(self) -> None:
        """The grace period begins only when enough nodes have found each other."""
        self.start("a")
        self.start("b")
        self.seconds(GRACE + 1)
        self.start("c")
        self.seconds(GRACE - 2)
        assert self.clusters() == {None}
        waits_for = self.group.servers["a"].status().waits_for or ""
        assert waits_for.startswith("d:11000 to respond, for up to 10 s")
        existing, clock = self.group.first("d"), self.group.clock
        gateway = build_gateway(existing, self.group.stores["d"], clock)
        self.network.sites["d:11000"] = build_site(gateway, existing, clock)
        self.until(lambda: existing.configuration.voter_ids == set("abcd"))
        assert self.clusters() == {existing.cluster_id}

    @pytest.mark.medium
    def test_bootstrap_waits_until_a_dead_founding_node_is_replaced(self) -> None:
        """
        The other nodes wait for the founder that they are pledged to, and log what to
        do. A new node with the same id can take its place.
        """
        events: list[LogEvent] = []
        globalLogPublisher.addObserver(events.append)
        self.addCleanup(globalLogPublisher.removeObserver, events.append)
        for server_id in "bcd":
            self.start(server_id)
        servers = self.group.servers
        while any(node_of(servers[one].health.founder or "") != "b" for one in "cd"):
            self.network.settle(0.025)
            assert servers["b"].cluster_id is None
        self.joiners["b"].stopService()
        self.group.kill("b")
        del self.network.sites["b:11000"]
        self.start("a")
        self.seconds(17)
        assert self.clusters() == {None}
        said = [
            event["log_format"].format(**event)
            for event in events
            if event["log_level"] is LogLevel.warn
        ]
        [text] = [text for text in said if text.startswith("c waits for b")]
        assert "has not heard from it for 15 s: restart b; " in text
        assert "restart b; " in (servers["c"].status().waits_for or "")
        self.start("b")
        self.seconds(10)
        assert len(self.clusters()) == 1
        assert self.group.leader().status().configuration.voter_ids == set("abcd")
        assert servers["c"].status().waits_for is None

    @pytest.mark.medium
    def test_node_that_has_found_enough_nodes_does_not_wait_for_more(self) -> None:
        for server_id in "abc":
            self.start(server_id)
        said = set()

        def has_formed() -> bool:
            said.add(self.group.servers["a"].status().waits_for or "")
            return None not in self.clusters()

        self.until(has_formed)
        assert [text for text in said if text.startswith("a, b, c to agree on")]
        assert not [text for text in said if "found a, b, c" in text]

    def lose(self, server_id: str) -> None:
        """Stop a node permanently, and discard its data."""
        self.joiners[server_id].stopService()
        self.group.machines[server_id].wipe()
        del self.network.sites[member_of_group(server_id).http]

    def until(self, condition: Callable[[], object]) -> None:
        for _ in range(2400):
            if condition():
                return
            self.network.settle(0.025)
        raise AssertionError("the condition did not become true within a minute")

    def start_founder_that_adds_nobody(self) -> RaftServer:
        """Start a, b and c, and return a once it has received both join requests."""
        for server_id in "abc":
            self.start(server_id)
        founder, asked = self.group.servers["a"], set()

        def add_server(server: Server, _: object) -> Deferred[int]:
            asked.add(server.id)
            return Deferred()

        self.patch(founder, "_add_server", add_server)
        self.until(lambda: asked == set("bc"))
        return founder

    @pytest.mark.medium
    def test_founder_that_is_lost_before_it_adds_any_node_can_be_replaced(self) -> None:
        """The other nodes have seen its cluster, but do not belong to it yet."""
        lost_cluster = self.start_founder_that_adds_nobody().cluster_id
        self.lose("a")
        c = self.group.servers["c"]
        self.until(lambda: "restart a; " in (c.status().waits_for or ""))
        self.start("a")
        self.until(lambda: c.configuration.voter_ids == set("abc"))
        assert c.cluster_id != lost_cluster

    @pytest.mark.medium
    def test_node_logs_advice_if_the_founder_is_lost_after_contacting_it(self) -> None:
        """The node has stored the cluster id, but has received no entries."""
        events: list[LogEvent] = []
        globalLogPublisher.addObserver(events.append)
        self.addCleanup(globalLogPublisher.removeObserver, events.append)

        def advice() -> list[str]:
            texts = map(formatEvent, events)
            return [text for text in texts if text.startswith("b waits for 3 voters")]

        founder = self.start_founder_that_adds_nobody()
        self.group.servers["b"].admit(str(founder.cluster_id))
        self.lose("a")
        self.seconds(round(FOUNDER_TIMEOUT) - 2)
        assert advice() == []
        # The advice is not repeated until four times FOUNDER_TIMEOUT have passed.
        self.seconds(20)
        [text] = advice()
        assert "stop all nodes, empty their data directories" in text


class JoinedTests(Joining):
    def test_node_joins_through_the_leader_and_logs_it_once(self) -> None:
        """It learns the cluster id, asks to join, and waits to see itself added."""
        member = self.member()
        self.joiner()
        assert self.newcomer.expected == ["cluster"]
        [(asked_for, answer)] = member.server.newcomers
        assert asked_for == NEWCOMER
        self.take_in()
        assert self.joined == []
        answer.callback(42)
        self.network.settle()
        assert self.joined == [
            "joined cluster cluster through localhost:11000 as node2"
        ]
        self.network.settle(*[10.0] * 20)
        assert len(member.server.newcomers) == 1
        assert len(self.joined) == 1
        assert self.warnings == []

    def test_node_joins_even_if_the_join_host_name_also_resolves_to_itself(
        self,
    ) -> None:
        itself = build_site(
            build_gateway(self.newcomer, KeyValueStore(), self.clock),
            self.newcomer,
            self.clock,
        )
        self.network.sites.update({"all:1": itself, "10.0.0.2:1": itself})
        member = self.member()
        looks = [["all:1", "10.0.0.2:1"], ["all:1", "10.0.0.2:1", ME.http]]

        async def look_up(targets: Sequence[str]) -> Sequence[str]:
            assert list(targets) == ["all:1"]
            return looks.pop(0)

        self.joiner("all:1", look_up=look_up)
        self.network.settle(1.0, 1.0)
        assert looks == [], "it is looked up again"
        assert len(member.server.newcomers) == 1
        assert self.warnings == []

    def test_node_follows_a_followers_redirect_to_the_leader(self) -> None:
        """The original's node3 joins this way."""
        for way in OnFollower:
            follower = self.member(ME, on_follower=way)
            follower.server.outcome = NotLeader(LEADER)
            leader = self.member(LEADER)
            leader.server.outcome = 42
            self.newcomer.configuration = Configuration()
            joiner = self.joiner(ME.http)
            self.take_in()
            self.network.settle(0.1)
            assert leader.server.newcomers[0][0] == NEWCOMER
            self.stop(joiner)
        assert len(self.joined) == len(OnFollower)
        assert self.warnings == []

    def test_join_list_may_include_the_node_itself_and_dead_members(self) -> None:
        """A member that is down is tried last."""
        self.member(LEADER).server.outcome = 42
        self.take_in()
        self.newcomer.configuration = Configuration()
        self.joiner(NEWCOMER.http, ME.http, LEADER.http)
        self.take_in()
        self.network.settle(0.1)
        assert self.joined == [
            "joined cluster cluster through localhost:11001 as node2"
        ]
        assert self.warnings == []

    def test_join_is_retried_soon_after_a_temporary_failure(self) -> None:
        member = self.member()
        for outcome in (
            NotLeader(None),
            LeadershipLost("deposed"),
            ChangeInProgress("another change"),
        ):
            member.server.outcome = outcome
            if len(member.server.newcomers) == 0:
                self.joiner()
            before = len(member.server.newcomers)
            self.network.settle(1.0)
            assert len(member.server.newcomers) == before + 1
        member.server.outcome = 42
        self.take_in()
        self.network.settle(1.0, 0.1)
        assert len(self.joined) == 1


class NotJoinedTests(Joining):
    """Failed joins are retried, and each reason is logged once, with advice."""

    def warned(self, *targets: str, settle: int = 30, **options: object) -> str:
        """Run a joiner for a while; return its only warning."""
        joiner = self.joiner(*targets, **options)
        self.network.settle(*[1.0] * settle)
        [warning] = self.warnings
        assert self.joined == []
        self.stop(joiner)
        return warning

    def test_voter_that_lost_its_data_cannot_rejoin_until_it_is_removed(self) -> None:
        """
        A node that has forgotten its vote and its log must not come back as a voter.

        The node does not even adopt the cluster's id, so it also rejects the leader.
        """
        member = self.member()
        member.server.outcome = 42
        member.server.configuration = Configuration((ME, LEADER, NEWCOMER))
        self.joiner()
        self.network.settle(*[1.0] * 20)
        assert self.newcomer.expected == []
        assert member.server.newcomers == []
        assert self.joined == []
        [warning] = self.warnings
        assert "use a different --id" in warning
        assert f"curl -XDELETE 'http://{ME.http}/nodes/node2?forward'" in warning
        assert "--secure" not in warning
        # The node keeps retrying, so it joins once the operator has removed it.
        member.server.configuration = BEFORE
        self.network.settle(*[1.0] * 20)
        self.take_in()
        self.network.settle(*[1.0] * 20)
        assert len(self.joined) == 1

    def test_learner_or_nonvoter_that_lost_its_data_may_rejoin(self) -> None:
        """A node without a vote has promised nothing, so it may start over."""
        for suffrage in (Suffrage.LEARNER, Suffrage.NONVOTER):
            me = evolve(NEWCOMER, suffrage=suffrage)
            member = self.member()
            member.server.configuration = Configuration((ME, LEADER, me))
            joiner = self.joiner(me=me)
            assert len(member.server.newcomers) == 1
            self.stop(joiner)

    def test_suggested_removal_command_escapes_the_node_id(self) -> None:
        """An id may contain characters that are special to a shell or to curl."""
        me = evolve(NEWCOMER, id="[::1]:12000")
        member = self.member()
        member.server.configuration = Configuration((ME, LEADER, me))
        self.joiner(me=me)
        [warning] = self.warnings
        assert f"'http://{ME.http}/nodes/%5B%3A%3A1%5D%3A12000?forward'" in warning

    def test_warning_names_the_unreachable_leader_after_a_redirect(self) -> None:
        self.member(ME).server.outcome = NotLeader(LEADER)
        self.joiner()
        self.network.settle(1.0)
        [warning] = self.warnings
        assert f"through {ME.http}" in warning
        assert f"the leader at {LEADER.http}: connection refused" in warning

    def test_refused_connection_is_logged_as_a_warning(self) -> None:
        assert "connection refused" in self.warned()

    @pytest.mark.medium
    def test_failed_join_warning_quotes_the_leaders_refusal_or_suggests_a_fix(
        self,
    ) -> None:
        for outcome, words in (
            (MembershipConflict("node2 is a member, at x:1"), "node2 is a member, at"),
            (NotLeader(evolve(LEADER, http="")), "pass the leader's address"),
            # The leader accepts the join, but no peer ever reaches this node.
            (42, f"reached it at {NEWCOMER.raft}; check that this address"),
        ):
            self.events.clear()
            member = self.member()
            member.server.outcome = outcome
            assert words in self.warned()
            assert len(member.server.newcomers) > 1

    def test_only_a_committed_removal_is_reported_to_the_listener(self) -> None:
        server, removals = self.member().server, []
        server.outcome = MembershipConflict("node2 was removed")
        self.joiner(on_removed=lambda: removals.append("removed"))
        self.network.settle(LONGEST_PAUSE)
        assert server.newcomers
        assert not removals
        server.outcome = MembershipConflict(f"node2 was removed{REMOVAL_IS_COMMITTED}")
        self.network.settle(2 * LONGEST_PAUSE)
        assert removals

    def test_removed_node_without_a_listener_keeps_asking(self) -> None:
        server = self.member().server
        server.outcome = MembershipConflict(f"node2 was removed{REMOVAL_IS_COMMITTED}")
        self.joiner()
        self.network.settle(LONGEST_PAUSE)
        assert len(server.newcomers) > 1

    def test_node_does_not_join_through_an_unsupported_release(self) -> None:
        status = dict.fromkeys(("leader", "role", "term"))
        status |= {"cluster": "c", "me": {"id": "x"}, "members": [], "version": "1.4.0"}
        response = Fixed(200, json.dumps(status).encode())
        self.network.sites[ME.http] = Site(response, timeout=None)
        assert "runs hraftd 1.4.0; upgrade it to 2.0.0 first" in self.warned()

    def test_node_warns_if_its_join_target_is_not_in_a_cluster(self) -> None:
        self.member().server.cluster_id = None
        assert "not a member of any cluster" in self.warned()
        assert self.newcomer.expected == []

    def test_node_told_to_join_its_own_address_warns_and_sends_no_request(self) -> None:
        agent = SilentAgent()
        assert "own address" in self.warned(NEWCOMER.http, agent=agent)
        assert agent.asked == []

    def test_join_is_not_sent_to_a_node_with_the_same_id(self) -> None:
        twin = self.member(evolve(NEWCOMER, http=ME.http))
        twin.server.configuration = Configuration((ME, evolve(NEWCOMER, raft="x:1")))
        assert "another --id" in self.warned()
        assert twin.server.newcomers == []

    def test_member_of_one_cluster_does_not_join_another(self) -> None:
        self.newcomer.cluster_id = "mine"
        member = self.member()
        warning = self.warned()
        assert "mine" in warning
        assert "empty data directory" in warning
        assert "node2 may have writes that node0 lacks" in warning
        assert member.server.newcomers == []
        assert self.newcomer.expected == []

    def test_former_member_is_told_how_to_rejoin_a_recovered_cluster(self) -> None:
        self.newcomer.cluster_id = "cluster"
        member = self.member()
        member.server.cluster_id = "cluster.3.7.1000.aa"
        assert "stop node2, move its data directory aside" in self.warned()
        assert member.server.newcomers == []

    def test_recovered_node_names_the_former_member_that_it_was_sent_to(self) -> None:
        self.newcomer.cluster_id = "cluster.3.7.1000.aa"
        self.member()
        assert "stop node0, move its data directory aside" in self.warned()

    def test_new_node_joins_the_recovered_cluster_and_not_its_former_members(
        self,
    ) -> None:
        former, recovered = self.member(ME), self.member(LEADER)
        recovered.server.cluster_id = "cluster.3.7.1000.aa"
        self.joiner(ME.http, LEADER.http)
        assert self.newcomer.expected == ["cluster.3.7.1000.aa"]
        assert (len(former.server.newcomers), len(recovered.server.newcomers)) == (0, 1)

    def test_redirect_loop_is_not_followed_forever(self) -> None:
        members = self.member(ME), self.member(LEADER)
        members[0].server.outcome = NotLeader(LEADER)
        members[1].server.outcome = NotLeader(ME)
        assert "too many redirects" in self.warned()

    def test_node_warns_if_its_join_target_is_not_a_hraftd_node(self) -> None:
        for code, body in (
            (200, b"<html>"),
            (200, b"[]"),
            (200, b"{}"),
            (200, b"[" * 10_000),
            (404, b""),
            (500, b'{"me": {}}'),
        ):
            self.events.clear()
            site = Site(Fixed(code, body), reactor=self.clock)
            self.network.sites[ME.http] = site
            assert "HTTP address of a member" in self.warned(settle=5)

    def test_truncated_or_endless_response_is_rejected(self) -> None:
        """A truncated response is rejected even if its body could be parsed."""
        for site, words in (
            (TruncatedResponse(breaks_off=True), "before the response was complete"),
            (Fixed(200, b"x" * (1 << 22)), "too long"),
        ):
            self.events.clear()
            self.network.sites[ME.http] = Site(site, reactor=self.clock)
            assert words in self.warned(settle=2)
            assert self.newcomer.expected == []

    def test_unanswered_status_request_times_out(self) -> None:
        self.network.sites[ME.http] = Site(Fixed(200, None), reactor=self.clock)
        assert f"{STATUS_TIMEOUT:g} seconds" in self.warned()

    def test_unanswered_join_request_times_out(self) -> None:
        """The timeout is longer than the leader's own ten seconds."""
        self.member(change_timeout=1000.0)
        assert f"{JOIN_TIMEOUT:g} seconds" in self.warned()

    def test_failed_join_warning_is_repeated_only_when_the_reason_changes(self) -> None:
        self.joiner()
        self.network.settle(*[1.0] * 10)
        member = self.member()
        member.server.outcome = MembershipConflict("taken")
        self.network.settle(*[1.0] * 20)
        assert len(self.warnings) == 2
        assert "taken" in self.warnings[1]
        del self.network.sites[ME.http]
        self.network.settle(*[1.0] * 20)
        assert len(self.warnings) == 3


MOVED = evolve(NEWCOMER, raft="localhost:22002", http="localhost:21002")


def with_newcomer_as(suffrage: Suffrage) -> Configuration:
    return Configuration((ME, LEADER, evolve(NEWCOMER, suffrage=suffrage)))


class MovingTests(Joining):
    """A member that restarts with new addresses, and rejoins to announce them."""

    def setUp(self) -> None:
        super().setUp()
        self.take_in()
        self.newcomer.cluster_id = "cluster"
        self.newcomer.leader = None

    def member(self, me: object = ME, **options: object) -> Member:
        member = super().member(me, **options)
        member.server.configuration = Configuration((ME, LEADER, NEWCOMER))
        return member

    def test_address_change_completes_once_it_appears_in_the_local_configuration(
        self,
    ) -> None:
        member = self.member()
        member.server.outcome = 42
        self.joiner(me=MOVED)
        self.network.settle(1.0)
        assert [newcomer for newcomer, _ in member.server.newcomers] == [MOVED]
        assert self.joined == []
        self.newcomer.configuration = Configuration((ME, LEADER, MOVED))
        self.network.settle(0.1)
        assert len(self.joined) == 1
        self.network.settle(*[10.0] * 10)
        assert len(member.server.newcomers) == 1
        assert self.warnings == []

    def test_change_of_raft_or_http_address_triggers_a_join_request(self) -> None:
        """That includes an address that the cluster did not know at all."""
        for known in (
            evolve(NEWCOMER, raft="localhost:1"),
            evolve(NEWCOMER, http="localhost:1"),
            evolve(NEWCOMER, http=""),
        ):
            member = self.member()
            member.server.outcome = 42
            self.newcomer.configuration = Configuration((ME, LEADER, known))
            joiner = self.joiner()
            assert [newcomer for newcomer, _ in member.server.newcomers] == [NEWCOMER]
            self.take_in()
            self.network.settle(0.1)
            self.stop(joiner)

    def test_node_asks_again_if_its_old_address_is_put_back(self) -> None:
        """It asks the leader, since the only target is gone."""
        leader = self.member(LEADER)
        leader.server.outcome = 42
        moved = self.newcomer.configuration = Configuration((ME, LEADER, MOVED))
        self.newcomer.leader, self.newcomer.outcome = LEADER, 7
        self.joiner(me=MOVED)
        self.network.settle(*[1.0] * 3)
        assert leader.server.newcomers == []
        self.take_in()
        self.network.settle(1.0)
        self.newcomer.configuration = moved
        self.network.settle(*[1.0] * 3)
        assert [newcomer for newcomer, _ in leader.server.newcomers] == [MOVED]

    def requested_suffrage(self, leader: Member, me: Server = MOVED) -> Suffrage:
        """Start a joiner, and return the suffrage that it asks the leader for."""
        joiner = self.joiner(me=me)
        [(newcomer, _)] = leader.server.newcomers
        assert newcomer == evolve(MOVED, suffrage=newcomer.suffrage)
        self.successResultOf(joiner.stopService())
        self.network.settle()
        return newcomer.suffrage

    def test_address_change_keeps_voting_status_despite_the_nonvoter_option(
        self,
    ) -> None:
        """That holds even if the member was removed while it was down."""
        for known, told, asked in (
            (Suffrage.VOTER, Suffrage.NONVOTER, Suffrage.VOTER),
            (Suffrage.LEARNER, Suffrage.VOTER, Suffrage.VOTER),
            (Suffrage.NONVOTER, Suffrage.VOTER, Suffrage.NONVOTER),
        ):
            self.newcomer.configuration = with_newcomer_as(known)
            me = evolve(MOVED, suffrage=told)
            for current in (with_newcomer_as(known), BEFORE):
                leader = self.member()
                leader.server.configuration = current
                assert self.requested_suffrage(leader, me) is asked

    def test_leader_that_started_as_a_nonvoter_keeps_its_vote_when_it_moves(
        self,
    ) -> None:
        self.newcomer.configuration = with_newcomer_as(Suffrage.NONVOTER)
        self.joiner(me=MOVED)
        self.take_in()
        self.newcomer.role = "leader"
        self.network.settle(*[1.0] * 5)
        assert [moved for moved, _ in self.newcomer.newcomers] == [MOVED]

    def test_node_with_a_new_address_warns_if_it_is_told_to_join_itself(
        self,
    ) -> None:
        gateway = build_gateway(self.newcomer, KeyValueStore(), self.clock)
        site = build_site(gateway, self.newcomer, self.clock)
        self.network.sites["127.0.0.1:21002"] = site
        self.joiner("127.0.0.1:21002", me=MOVED)
        [warning] = self.warnings
        assert "points to the joining node itself" in warning

    def test_leader_updates_its_own_addresses_without_sending_a_join_request(
        self,
    ) -> None:
        """No other node could make the change."""
        member = self.member()
        self.newcomer.role = "leader"
        self.joiner(me=MOVED)
        [(moved, answer)] = self.newcomer.newcomers
        assert moved == MOVED
        assert self.texts(LogLevel.info) == []
        self.newcomer.configuration = Configuration((ME, LEADER, MOVED))
        answer.callback(9)
        [said] = self.texts(LogLevel.info)
        assert "has changed its addresses to localhost:22002 and" in said
        self.network.settle(*[10.0] * 5)
        assert member.server.newcomers == []
        assert len(self.newcomer.newcomers) == 1

    def test_leader_retries_a_failed_address_change_through_another_member(
        self,
    ) -> None:
        """It does the same if it has lost the leadership."""
        member = self.member()
        self.newcomer.role = "leader"
        self.newcomer.outcome = LeadershipLost("deposed")
        self.joiner(me=MOVED)
        for error in (
            ChangeInProgress("another change"),
            TransferInProgress(),
            NotLeader(None),
            UnreachableServer("nobody"),
            Stopped("stopping"),
            MembershipConflict("taken"),
        ):
            before = len(self.newcomer.newcomers)
            self.newcomer.outcome = error
            self.network.settle(*[1.0] * 3)
            assert len(self.newcomer.newcomers) > before
        self.newcomer.role = "follower"
        member.server.outcome = 42
        self.network.settle(*[1.0] * 3)
        self.newcomer.configuration = Configuration((ME, LEADER, MOVED))
        self.network.settle(*[1.0] * 3)
        assert len(self.joined) == 1
        assert all("cannot join" in warning for warning in self.warnings)


class MemberTests(Joining):
    def test_nonvoter_restarted_at_the_same_addresses_sends_no_join_request(
        self,
    ) -> None:
        """It is already a member, and does not want a vote."""
        me = evolve(NEWCOMER, suffrage=Suffrage.NONVOTER)
        member = self.member()
        self.newcomer.configuration = Configuration((ME, LEADER, me))
        self.joiner(me=me)
        self.network.settle(*[1.0] * 5)
        assert member.server.newcomers == []

    def be_member(self) -> None:
        """Make the node a voter that has not heard from a peer since it started."""
        self.take_in()
        self.newcomer.cluster_id = "cluster"
        self.newcomer.last_contact = None

    def test_member_in_contact_with_a_leader_sends_no_join_request(self) -> None:
        """It logs nothing either."""
        self.be_member()
        member = self.member()
        self.joiner()
        self.network.settle(*[0.5] * 15)
        self.newcomer.last_contact = 0.1
        self.newcomer.outcome = NotLeader(None)
        self.network.settle(*[0.5] * 50)
        self.newcomer.outcome = 7
        self.network.settle(*[0.5] * 100)
        assert member.server.newcomers == []
        assert self.joined == []

    def test_member_rejoins_when_it_learns_of_its_removal(self) -> None:
        """A leader keeps replicating to a removed node until the node knows."""
        self.be_member()
        member = self.member()
        self.newcomer.last_contact = 0.1
        self.joiner()
        [(_, _, barrier)] = self.newcomer.asked
        assert member.server.newcomers == []
        self.newcomer.configuration = BEFORE
        barrier.callback(None)
        self.network.settle()
        assert [newcomer for newcomer, _ in member.server.newcomers] == [NEWCOMER]

    def test_member_removed_while_partitioned_rejoins_once_it_finds_out(self) -> None:
        """Until then it does nothing."""
        self.be_member()
        member = self.member()
        self.newcomer.last_contact = 0.1
        joiner = self.joiner()
        joiner.join_again()
        assert member.server.newcomers == []
        self.newcomer.asked[0][2].callback(None)
        joiner.join_again()
        joiner.join_again()
        self.network.settle()
        assert [newcomer for newcomer, _ in member.server.newcomers] == [NEWCOMER]

    def test_member_that_has_not_heard_from_a_leader_sends_a_join_request(self) -> None:
        """It may have been removed while it was down, and no node would tell it."""
        self.be_member()
        member = self.member()
        self.joiner()
        self.network.settle(*[0.5] * 19)
        assert member.server.newcomers == []
        self.network.settle(*[0.5] * 2)
        [(asked_for, answer)] = member.server.newcomers
        assert asked_for == NEWCOMER
        answer.callback(42)
        self.network.settle()
        [asks, joined] = self.joined
        assert "not heard from a leader for 10 s" in asks
        assert joined.startswith("joined cluster cluster")


class PauseTests(Joining):
    def times(self, seconds: int) -> list[float]:
        """Return the times of the attempts to connect to a target that refuses them."""
        self.joiner()
        self.network.settle(*[0.05] * (seconds * 20))
        return self.network.dialled

    def test_join_retries_back_off_up_to_ten_seconds(self) -> None:
        times = self.times(120)
        pauses = [later - earlier for earlier, later in pairwise(times)]
        assert 0.2 <= pauses[0] <= 0.5
        assert max(pauses) <= LONGEST_PAUSE + 0.1
        assert min(pauses[-3:]) >= LONGEST_PAUSE / 2
        assert pauses[:5] == sorted(pauses[:5])
        assert len(set(pauses[-6:])) > 1

    def test_join_retry_uses_the_delay_requested_by_a_busy_member(self) -> None:
        member = self.member()
        member.server.outcome = ChangeInProgress("another change")
        self.joiner()
        for second in range(1, 20):
            self.network.settle(0.95)
            assert len(member.server.newcomers) == second
            self.network.settle(0.06)


class StopTests(Joining):
    def test_stopping_closes_a_connection_that_awaits_a_response(self) -> None:
        member = self.member()
        for site in (
            member.site,
            Site(Fixed(200, None), reactor=self.clock),
            Site(TruncatedResponse(breaks_off=False), reactor=self.clock),
        ):
            self.network.sites[ME.http] = site
            joiner = self.joiner()
            assert len(self.network.open_connections) == 1
            self.stop(joiner)
            assert self.clock.getDelayedCalls() == []
            assert self.warnings == []
        assert member.server.newcomers[0][1].called

    def test_stopping_between_attempts_leaves_no_timer(self) -> None:
        """The joiner may be backing off, or waiting to see itself added."""
        for outcome in (None, 42):
            if outcome:
                self.member().server.outcome = outcome
            joiner = self.joiner()
            self.network.settle(5.0)
            self.stop(joiner)
            assert self.clock.getDelayedCalls() == []
            assert self.joined == []

    def test_unexpected_exception_is_logged_and_stops_the_joiner(self) -> None:
        self.member()
        self.newcomer.expect_cluster = None
        joiner = self.joiner()
        assert len(self.flushLoggedErrors(TypeError)) == 1
        self.successResultOf(joiner.stopService())

    def test_server_that_has_stopped_is_not_an_unexpected_error(self) -> None:
        def fail(_: object) -> None:
            raise Stopped("the disk has failed")

        self.member()
        self.newcomer.expect_cluster = fail
        self.successResultOf(self.joiner().stopService())
        assert self.flushLoggedErrors() == []


class RequestTests(Joining):
    def test_join_request_is_compatible_with_the_original_hraftd(self) -> None:
        """It has the original's two fields, the HTTP address, and any nonvoter flag."""
        bodies: list[dict[str, object]] = []

        class Recorder(Resource):
            isLeaf = True

            def render_GET(self, request: Request) -> bytes:
                return b'{"me": {"id": "x"}, "cluster": "c", "version": "2.0.0"}'

            def render_POST(self, request: Request) -> bytes:
                bodies.append(json.loads(request.content.read()))
                return b"{}"

        self.network.sites[ME.http] = Site(
            Recorder(), reactor=self.clock, parsePOSTFormSubmission=False
        )
        for suffrage in (Suffrage.VOTER, Suffrage.NONVOTER):
            self.stop(self.joiner(me=evolve(NEWCOMER, suffrage=suffrage)))
        usual = {"id": "node2", "addr": "localhost:12002", "http": "localhost:11002"}
        assert bodies == [usual, {**usual, "voter": False}]


class OtherMachineTests(Joining):
    """Loopback addresses, which mean something different on every machine."""

    AWAY = Server("away", "db:12000", "db:11000")
    HERE = Server("here", "web:12000", "web:11000")

    def joins(self, me: Server, there: Server, *, is_elsewhere: bool = True) -> str:
        """Join through a member; return the warning, or "" if the join was sent."""

        async def answer(reactor: object, address: str) -> bool:
            assert address == there.http
            return is_elsewhere

        self.patch(joiner_module, "is_on_another_machine", answer)
        member = self.member(there)
        member.server.configuration = Configuration((there,))
        self.stop(self.joiner(there.http, me=me))
        if member.server.newcomers:
            assert self.warnings == []
            return ""
        assert self.newcomer.expected == []
        [warning] = self.warnings
        return warning

    def test_node_with_a_loopback_address_does_not_join_a_remote_member(self) -> None:
        for option, address, me in (
            ("--haddr", "localhost:11000", evolve(self.HERE, http="localhost:11000")),
            ("--raddr", "127.0.0.1:12000", evolve(self.HERE, raft="127.0.0.1:12000")),
        ):
            self.events.clear()
            assert self.joins(me, self.AWAY).endswith(
                f"cannot use a loopback address; set {option} on this "
                "node to an "
                f"address that other nodes can reach, instead of {address}"
            )

    def test_node_does_not_join_a_remote_member_that_advertises_a_loopback_address(
        self,
    ) -> None:
        """The node could not reach that member afterwards."""
        there = evolve(self.AWAY, raft="localhost:12000")
        assert "set --raddr on away to an address" in self.joins(self.HERE, there)

    def test_join_proceeds_if_addresses_are_routable_or_the_nodes_share_a_host(
        self,
    ) -> None:
        assert self.joins(self.HERE, self.AWAY) == ""
        me = evolve(self.HERE, http="localhost:11000")
        assert self.joins(me, self.AWAY, is_elsewhere=False) == ""


@pytest.mark.parametrize(
    ("here", "there", "is_elsewhere"),
    [
        ("192.0.2.1", "192.0.2.2", True),
        ("192.0.2.1", "192.0.2.1", False),
        ("127.0.0.1", "127.0.1.1", False),
    ],
)
def test_local_and_peer_addresses_determine_whether_a_host_is_remote(
    here: str, there: str, is_elsewhere: bool
) -> None:
    reactor = MemoryReactorClock()
    asked = Deferred.fromCoroutine(is_on_another_machine(reactor, f"{there}:11000"))
    [(_, _, factory, _, _)] = reactor.tcpClients
    transport = StringTransport(
        hostAddress=IPv4Address("TCP", here, 4000),
        peerAddress=IPv4Address("TCP", there, 11000),
    )
    factory.buildProtocol(None).makeConnection(transport)
    assert asked.result is is_elsewhere
    assert transport.disconnecting


ADDRESSES = {
    "one": ["10.0.0.1"],
    "localhost": ["127.0.0.1", "::1"],
    "hraftd": ["10.0.0.1", "10.0.0.2", "fd00::3", "10.0.0.1"],
}


def test_each_ip_address_of_a_host_name_becomes_a_join_target() -> None:
    """The name itself also remains a target."""

    def look_up(host: str, port: int, *_: object) -> list[tuple[object, ...]]:
        if host not in ADDRESSES:
            raise socket.gaierror
        kind = socket.AF_INET, socket.SOCK_STREAM, 0, ""
        return [(*kind, (address, port)) for address in ADDRESSES[host]]

    reactor = SynchronousReactor()
    reactor.nameResolver = GAIResolver(reactor, getaddrinfo=look_up)
    targets = ["one:1", "gone:1", "localhost:1", "hraftd:1"]
    assert Deferred.fromCoroutine(resolve_targets(reactor, targets)).result == (
        *targets,
        *("10.0.0.1:1", "10.0.0.2:1", "[fd00::3]:1"),
    )
