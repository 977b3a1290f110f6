"""A node without its data is no second cluster, and a client stays with one cluster."""

import gc
from io import BytesIO
from random import Random

import pytest
from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from hraftd.client import Client, OutcomeUnknown, Unavailable
from hraftd.node.recovery import stopped_node
from hraftd.raft.configuration import Server
from tests.advice.old_copies import let_pass

pytestmark = pytest.mark.slow

CLAIMED = "Was it started in the wrong folder?"


class Program:
    """A running program with one client."""

    def __init__(self, hosts, *nodes, **options):
        self._hosts = hosts
        self.ip = hosts.new_ip()
        self._reactor = hosts.new_reactor(self.ip)
        addresses = [getattr(node, "http", node) for node in nodes]
        with self._reactor.program.running():
            self.client = Client(
                addresses, reactor=self._reactor, rng=Random(0), **options
            )

    def call(self, function):
        """Return the result of a call, or its exception."""

        async def run():
            return await function(self.client)

        outcomes = []
        with self._reactor.program.running():
            Deferred.fromCoroutine(run()).addBoth(outcomes.append)
        [outcome] = self._hosts.until(lambda: outcomes, "the call ends")
        return outcome.value if isinstance(outcome, Failure) else outcome

    def read(self, key="kept", **options):
        return self.call(lambda client: client.value(key, **options))


def start_in_the_wrong_folder(hosts, node):
    own, node.data_dir = node.data_dir, hosts.directory / "elsewhere"
    node.start().logs(CLAIMED)
    return own


# The node.


def test_restart_the_first_node_with_its_own_data_directory(hosts):
    a, b, c = hosts.cluster()
    own = start_in_the_wrong_folder(hosts, a)
    let_pass(hosts, 30)
    levels = "local", "auto", "weak", "lease", "linearizable", "strong"
    refusals = [
        *(a.ask("GET", f"/key/kept?level={level}") for level in levels),
        *(a.ask("GET", path) for path in ("/key", "/backup", "/watch", "/readyz")),
        a.ask("POST", "/key", {"k": "v"}),
        a.ask("POST", "/join", {"id": "x", "addr": "x:1"}),
        a.ask("POST", "/v3/kv/range", {"key": "aw==", "serializable": True}),
    ]
    for refusal in refusals:
        assert CLAIMED in refusal["error"]
    assert CLAIMED in a.status()["leaderless"]
    assert a.ask("GET", "/key?level=none")["keys"] == []
    assert Program(hosts, a, b, c).read() == "1"
    a.data_dir = own
    hosts.until_healthy(a.start(), b, c)


def test_replace_a_first_node_that_has_lost_its_data(hosts):
    a, b, c = hosts.cluster()
    assert "`hraftd remove a`" in a.empty().start().logs(CLAIMED)
    hosts.change(b, "DELETE", "/nodes/a")
    a.empty().join = [b]
    hosts.until_healthy(a.start(), b, c)


def test_stop_the_nodes_of_the_cluster_that_is_being_replaced(hosts):
    a, b, c = hosts.cluster()
    assert "stop all of its nodes" in a.empty().start().logs(CLAIMED)
    b.empty().start()
    c.empty().start()
    hosts.write(a, kept="1")
    hosts.until_healthy(a, b, c)


def test_forgotten_node_cannot_stop_a_rebuilt_cluster_of_several(hosts):
    a, b, c = hosts.cluster()
    c.kill()
    b.empty()
    hosts.until_members(a.empty().start(), b.start())
    c.start()
    a.logs("refused c")
    assert "index" in a.ask("POST", "/key", {"k": "v"})


def recover_alone(node):
    node.kill()
    with stopped_node(node.data_dir) as stopped:
        stopped.replace_members([Server(node.id, node.raft, node.http)], now=0)
    node.join = ()
    return node.start()


def test_former_members_cannot_stop_a_node_that_was_recovered_alone(hosts):
    a, b, _ = hosts.cluster()
    b.kill()
    recover_alone(a).logs("refused c")
    hosts.write(a, k="v")
    let_pass(hosts, 10)
    assert a.ask("GET", "/key/k") == {"k": "v"}


# The client.


@pytest.mark.parametrize("seed", range(4))
def test_client_with_the_addresses_of_two_clusters_uses_only_one(hosts, seed):
    rng = Random(seed)
    clusters = {"first": hosts.cluster("abc"), "second": hosts.cluster("x")}
    for name, members in clusters.items():
        hosts.write(members[0], name=name)
    let_pass(hosts, 1)
    nodes = rng.sample(hosts.all, len(hosts.all))
    program = Program(hosts, *nodes)
    chosen = program.read("name")
    failures = 0
    for step in range(25):
        node = rng.choice(nodes)
        node.kill() if node.is_running else node.start()
        level = rng.choice([None, "local", "none"])
        read = program.read("name", level=level, timeout=3)
        written = program.call(lambda it, n=step: it.set(f"k{n}", "v", timeout=3))
        # A node that has just started may not have applied its log yet.
        assert read in (chosen, None) or isinstance(read, Unavailable)
        failures += isinstance(written, Unavailable | OutcomeUnknown)
    assert 0 < failures < 25
    for node in nodes:
        node.start()
    let_pass(hosts, 5)
    assert program.read("name") == chosen
    [other] = clusters.keys() - {chosen}
    assert clusters[other][0].ask("GET", "/key?prefix=k1")["keys"] == []
    assert len(clusters[other][0].ask("GET", "/key")["keys"]) == len(("kept", "name"))


def test_error_names_the_address_that_belongs_to_another_cluster(hosts):
    [a], [x] = hosts.cluster("a"), hosts.cluster("x")
    program = Program(hosts, a, x)
    program.read()
    a.kill()
    error = program.read()
    assert error.code == "wrong_cluster"
    assert f"{x.http}: this node belongs to cluster" in str(error)
    assert isinstance(program.call(lambda it: it.backup(len)), Unavailable)
    assert isinstance(program.call(lambda it: it.watch().__aenter__()), Unavailable)
    assert program.call(lambda it: it.status(x.http))["me"]["id"] == "x"
    assert Program(hosts, a, x).read() == "1"


def rebuild(hosts, *nodes):
    """Replace a cluster with an empty one."""
    for node in nodes:
        node.empty()
    hosts.until_members(*(node.start() for node in nodes))


def take_backup(hosts, node):
    file = BytesIO()
    Program(hosts, node).call(lambda it: it.backup(file.write))
    return file.getvalue()


def restore(hosts, node, backup):
    read = BytesIO(backup).read
    restored = Program(hosts, node).call(
        lambda it: it.restore(read, allow_other_cluster=True)
    )
    assert restored.keys


def start_staging(hosts, production, node_id="x"):
    [staging] = hosts.cluster(node_id)
    restore(hosts, staging, take_backup(hosts, production))
    hosts.write(staging, kept="staging")
    return staging


@pytest.mark.parametrize("given", ["abc", "b"])
def test_program_moves_to_a_rebuilt_cluster_only_once_it_is_restored(hosts, given):
    nodes = {node.id: node for node in hosts.cluster()}
    program = Program(hosts, *(nodes[name] for name in given))
    mirror = program.call(lambda it: it.mirror("k").start())
    backup = take_backup(hosts, nodes["a"])
    rebuild(hosts, *nodes.values())
    hosts.write(nodes["a"], kept="unrelated")
    error = program.call(lambda it: it.set("k", "lost"))
    assert (type(error), error.code) == (Unavailable, "wrong_cluster")
    assert "restore its backup" in str(error)
    waiting = program.call(lambda _: mirror.wait_for(1, timeout=3))
    assert isinstance(waiting, Unavailable)
    assert (dict(mirror), mirror.is_current) == ({"kept": "1"}, False)
    restore(hosts, nodes["a"], backup)
    program.call(lambda it: it.set("k", "new"))
    hosts.until(lambda: mirror.is_current and "k" in mirror, "the mirror follows")
    assert dict(mirror) == {"kept": "1", "k": "new"}


def test_program_can_ask_to_follow_any_replacement(hosts):
    nodes = hosts.cluster()
    program = Program(hosts, *nodes, follow_replacement=True)
    program.call(lambda it: it.set("k", "old"))
    rebuild(hosts, *nodes)
    program.call(lambda it: it.set("k", "new"))
    assert (program.read("k"), program.read("kept")) == ("new", None)


def test_mirror_that_started_from_its_cache_ignores_an_empty_cluster(hosts):
    [a] = hosts.cluster("a")
    cache = hosts.directory / "cache"
    backup = take_backup(hosts, a)
    first = Program(hosts, a)
    first.call(lambda it: it.mirror(cache=cache).start())
    first.call(lambda it: it.close())
    a.empty()
    mirror = Program(hosts, a).call(lambda it: it.mirror(cache=cache).start())
    hosts.until_members(a.start())
    let_pass(hosts, 15)
    assert (mirror["kept"], mirror.is_current) == ("1", False)
    restore(hosts, a, backup)
    hosts.until(lambda: mirror.is_current, "the mirror follows")


@pytest.mark.parametrize("follows", [False, True])
def test_program_stays_while_a_member_that_it_was_not_given_answers(hosts, follows):
    a, b, c = hosts.cluster()
    staging = start_staging(hosts, a)
    program = Program(hosts, a, staging, follow_replacement=follows)
    program.read()
    a.kill()
    b.kill()
    for _ in range(2):
        assert program.read().code == "wrong_cluster"
    c.kill()
    assert program.read() == "staging"


def test_program_never_moves_to_the_source_of_its_cluster_or_to_a_sibling(hosts):
    [production] = hosts.cluster("a")
    staging, sibling = (start_staging(hosts, production, name) for name in "xy")
    program = Program(hosts, staging, production, sibling)
    program.read()
    staging.kill()
    assert program.read().code == "wrong_cluster"


def test_program_returns_to_its_cluster_after_a_power_cut(hosts):
    a, b, c = hosts.cluster()
    program = Program(hosts, a, b, c)
    program.read()
    b.kill()
    c.kill()
    hosts.until_members(a.empty().start())
    assert isinstance(program.call(lambda it: it.set("kept", "lost")), Unavailable)
    b.start()
    c.start()
    assert program.read() == "1"


def cut_off(hosts, program, *nodes):
    """Return the links that no longer carry packets to these nodes."""
    sources = [program.ip, *(node.ip for node in hosts.all if node not in nodes)]
    links = [(source, node.ip) for source in sources for node in nodes]
    links += [link[::-1] for link in links]
    for link in links:
        hosts.network.block(link)
    return links


def test_program_does_not_move_to_a_lone_node_while_its_cluster_is_cut_off(hosts):
    a, b, c = hosts.cluster()
    program = Program(hosts, a, b, c)
    program.read()
    links = cut_off(hosts, program, b, c)
    hosts.write(a.empty().start(), kept="wrong folder")
    for _ in range(4):
        assert isinstance(program.read(), Unavailable)
    for link in links:
        hosts.network.unblock(link)
    let_pass(hosts, 10)
    assert program.read() == "1"


@pytest.mark.parametrize("timeout", [1, 10])
def test_program_moves_beside_a_silent_machine_whatever_its_timeout(hosts, timeout):
    a, b, c = hosts.cluster()
    program = Program(hosts, a, b, c, timeout=timeout)
    program.read()
    backup = take_backup(hosts, a)
    cut_off(hosts, program, c)
    rebuild(hosts, a, b)
    restore(hosts, a, backup)
    # Any calls that last as long as one with the default timeout are enough.
    assert [program.read() for _ in range(10 // timeout)][-1] == "1"


def test_client_can_close_while_it_waits_for_a_silent_machine(hosts):
    [a] = hosts.cluster("a")
    program = Program(hosts, a, start_staging(hosts, a))
    program.read()
    cut_off(hosts, program, a)
    assert program.read(timeout=2).code == "wrong_cluster"
    program.call(lambda it: it.close())
    let_pass(hosts, 10)
    gc.collect()
    assert not hosts.exceptions


@pytest.mark.parametrize("delay", [0, 0.7])
def test_program_follows_a_name_to_a_restored_cluster_at_any_distance(hosts, delay):
    [a] = hosts.cluster("a")
    restored = start_staging(hosts, a)
    hosts.network.names["store"] = [a.ip]
    program = Program(hosts, "store:11000")
    for node in a, restored:
        hosts.network.delays[program.ip, node.ip] = delay
        hosts.network.delays[node.ip, program.ip] = delay
    assert program.read() == "1"
    hosts.network.names["store"] = [restored.ip]
    a.start()
    assert program.read().code == "wrong_cluster"
    a.kill()
    let_pass(hosts, 2)
    assert "staging" in (program.read(), program.read())


def test_program_finds_its_cluster_among_the_addresses_of_one_name(hosts):
    [a] = hosts.cluster("a")
    staging = start_staging(hosts, a)
    hosts.network.names["store"] = [a.ip]
    program = Program(hosts, "store:11000")
    program.read()
    # As if the members advertised addresses that the program cannot reach.
    program.client._session.endpoints.pin.addresses.clear()
    hosts.network.names["store"] = [staging.ip, a.ip]
    a.start()
    for _ in range(3):
        assert program.read() == "1"
        let_pass(hosts, 5)


def test_running_program_follows_a_recovery_at_an_address_that_it_has_never_used(hosts):
    a, b, c = hosts.cluster()
    program = Program(hosts, a, b, c)
    program.read()
    a.kill()
    hosts.write(recover_alone(c), kept="recovered")
    assert program.read() == "recovered"
    # The former members form a majority again, but the program does not go back.
    a.start()
    c.kill()
    assert isinstance(program.read(), Unavailable)


def test_program_stays_with_a_cluster_that_has_lost_its_leader_and_an_address(hosts):
    a, b, c = hosts.cluster()
    program = Program(hosts, a, b, c)
    program.read()
    c.kill()
    a.empty().id = "other"
    hosts.write(a.start(), kept="other")
    assert isinstance(program.read(), Unavailable)
    c.start()
    assert program.read() == "1"
