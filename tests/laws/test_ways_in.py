"""
Every way in asks the same question.

To vote in a member's place, a node must have that member's data, however it asks. To
join a cluster that has users, it must have root's consent, whatever it once was. To
believe that it holds a lock, a client must own the lock's key, however it got there.
"""

import json
import shutil
from contextlib import suppress
from itertools import product
from random import Random

import pytest
from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater

from hraftd.client import HraftdError
from hraftd.client.locking.acquisition import Acquisition, Finding, State
from hraftd.common.tuning import Tuning
from hraftd.interfaces import Applicant
from hraftd.node.gateway.etcd.roster import numeric_id
from hraftd.node.gateway.etcd.roster_keeper import RosterKeeper
from hraftd.node.joining.attempts import JoinAttempts
from hraftd.node.joining.joiner import LEADER_TIMEOUT
from tests.laws.nodes import enable_authentication, etcd, running
from tests.laws.probes import probing
from tests.tools.seeds import SEED
from tests.tools.virtual_cluster import Exchange, VirtualCluster, host_of

pytestmark = pytest.mark.medium

# Members.


@pytest.fixture(scope="module")
def disks(tmp_path_factory):
    """Return data directories, of which only ``a`` and ``c`` have the last write."""
    directory = tmp_path_factory.mktemp("disks")
    with running(directory, "abc") as cluster:
        cluster.wait(2)
        shutil.copytree(directory / "c", directory / "old copy")
        cluster.succeed("PUT /key/earlier?forward", name="a")
        # The leader announces each voter's progress every ten seconds.
        cluster.wait(10.5)
        cluster.kill("b")
        cluster.succeed("PUT /key/last?forward", name="a")

    def rename(cluster):
        cluster.flags["initial-cluster-token"] = "another"
        # The same random numbers would give it the same id.
        cluster.rng.seed("another")

    with running(tmp_path_factory.mktemp("other"), "abc", prepare=rename) as other:
        # Its log is the longer one.
        for _ in range(30):
            other.succeed("PUT /key/other?forward", name="a")
    shutil.copytree(other.directory / "c", directory / "foreign")
    (directory / "empty").mkdir()
    return directory


def ways_to_join(address):
    body = {"id": "c", "addr": address}
    return [
        ("POST /join?forward", body, {}),
        ("POST /join?forward", body | {"voter": True}, {}),
        ("POST /join?forward", body, {"Hraftd-Applicant": "new"}),
        ("POST /join?forward", body, {"Hraftd-Applicant": "member"}),
        etcd("cluster/member/add", peerURLs=[f"http://{address}"]),
        etcd(
            "cluster/member/update", ID=numeric_id("c"), peerURLs=[f"http://{address}"]
        ),
    ]


@pytest.mark.parametrize("port", [2380, 2381], ids=["in place", "moved"])
@pytest.mark.parametrize("disk", ["c", "old copy", "empty", "foreign"])
def test_only_a_node_with_the_voters_data_completes_a_majority(
    tmp_path, disks, disk, port
):
    """With any other node's vote, ``b`` would lead without the last write."""
    shutil.copytree(disks / "b", tmp_path / "b")
    shutil.copytree(disks / disk, tmp_path / "c")
    cluster, address = VirtualCluster(tmp_path, "abc"), f"{host_of('c')}:{port}"
    cluster.start("b")
    peers = [f"{name}=http://{host_of(name)}:2380" for name in "ab"]
    cluster.start(
        "c",
        listen_peer_urls=f"http://{address}",
        initial_cluster=",".join([*peers, f"c=http://{address}"]),
        initial_cluster_state="existing",
    )
    ways, statuses = ways_to_join(address), []
    for way in [None, *Random(f"{SEED} {disk}").sample(ways, len(ways))]:
        if way:
            cluster.begin(*way, name="b")
        cluster.wait(1.5)
        read = cluster.request("GET /key/last?level=linearizable", name="b")
        statuses.append(read.status)
        if read.status == 200:
            break
    cluster.kill("bc")
    assert set(statuses[:-1]) <= {503}
    assert statuses[-1] == (200 if disk == "c" else 503)


# Consent. Each past leaves ``c`` stopped, and returns a port that it may not use.

DEPARTURE_SECONDS = 11


def removed_while_down(cluster, root):
    cluster.kill("c")
    cluster.succeed("DELETE /nodes/c?forward", b"", root, "a")
    return 2380


def removed_while_up(cluster, root):
    cluster.succeed("DELETE /nodes/c?forward", b"", root, "a")
    cluster.wait(1)
    cluster.kill("c")
    return 2380


def removed_by_etcdctl(cluster, root):
    cluster.kill("c")
    cluster.succeed(*etcd("cluster/member/remove", root, ID=numeric_id("c")), name="a")
    return 2380


def removed_and_wiped(cluster, root):
    removed_while_down(cluster, root)
    shutil.rmtree(cluster.directory / "c")
    return 2380


def moved(cluster, root):
    cluster.kill("c")
    return 2381


def ask_at_the_peer_port(cluster, name, address, applicant):
    body = json.dumps({"id": "c", "addr": address})
    header = f"Hraftd-Applicant: {applicant.value}\r\n" if applicant else ""
    head = f"Host: {host_of(name)}\r\n{header}Content-Length: {len(body)}\r\n"
    request = f"POST /join?forward HTTP/1.1\r\n{head}\r\n{body}"
    cluster.connect(Exchange(request.encode()), name, 2380)


@pytest.fixture
def claims(past):
    """Prove that the leader is asked both by a stranger and in a member's name."""
    situations = {
        f"a request as {claim}": lambda _, __, it, claim=claim: it is claim
        for claim in Applicant
        # A stranger with a member's name is refused before that.
        if past is not moved or claim is Applicant.MEMBER
    }
    with probing() as probes:
        probes.watch(RosterKeeper, "_screen", situations)
        yield


@pytest.mark.parametrize(
    "past",
    [
        removed_while_down,
        removed_while_up,
        removed_by_etcdctl,
        removed_and_wiped,
        moved,
    ],
)
@pytest.mark.usefixtures("claims")
def test_node_gets_no_key_without_the_consent_of_root(tmp_path, past):
    with running(tmp_path, "abc", Tuning(bcrypt_cost=4)) as cluster:
        root = enable_authentication(cluster)
        address = f"{host_of('c')}:{past(cluster, root)}"
        # For a while, the leader sends its entries to a member that it has removed.
        cluster.wait(DEPARTURE_SECONDS)
        cluster.succeed("PUT /key/secret?forward", b"", root, "a")
        peers = [f"{name}=http://{host_of(name)}:2380" for name in "ab"]

        def start():
            cluster.start(
                "c",
                listen_peer_urls=f"http://{address}",
                initial_cluster=",".join([*peers, f"c=http://{address}"]),
                initial_cluster_state="existing",
            )

        def has_secret():
            return cluster.nodes["c"].gateway.store.get("secret")

        with probing() as probes:
            own = {"the node's own request": lambda *_: True}
            probes.watch(JoinAttempts, "join_through", own)
            start()
            # A node that takes itself for a member first waits for its leader.
            cluster.wait(LEADER_TIMEOUT + 5)
        assert not has_secret()
        ways = [*product("ab", [None, *Applicant])]
        for name, applicant in Random(SEED).sample(ways, len(ways)):
            ask_at_the_peer_port(cluster, name, address, applicant)
            cluster.wait(1)
            assert not has_secret(), (name, applicant)

        cluster.kill("c")
        fields = {"peerURLs": [f"http://{address}"]}
        if past is moved:
            consent = etcd("cluster/member/update", root, ID=numeric_id("c"), **fields)
        else:
            consent = etcd("cluster/member/add", root, **fields)
            shutil.rmtree(cluster.directory / "c")
        cluster.succeed(*consent, name="a")
        start()
        cluster.until(has_secret)


# Locks.

TTL = 1.5


async def by_block(client, work):
    async with client.lock("job", TTL) as lock:
        await work(lock)


async def by_election(client, work):
    async with client.election("job", "me", TTL) as election:
        await work(election)


async def by_polling(client, work):
    lock = client.lock("job", TTL)
    while not await lock.acquire(blocking=False):
        await work(None)
    try:
        await work(lock)
    finally:
        await lock.release()


class Contender:
    """A program on a host of its own, which takes the lock again and again."""

    def __init__(self, cluster, number, way, **options):
        client, self.reactor = cluster.new_client(number, **options)
        self.cluster, self.host = cluster, self.reactor.program.host
        #: The lock while the program works under it, and the tokens so far.
        self.lock, self.tokens = None, []
        with self.reactor.program.running():
            self.running = Deferred.fromCoroutine(self._run(client, way))

    async def _run(self, client, way):
        while True:
            with suppress(HraftdError):
                await way(client, self._work)
            await self._work(None)

    async def _work(self, lock):
        self.lock = lock
        if lock is not None:
            self.tokens.append(lock.token)
        longest = 0.5 if lock is None else 1.5 * TTL
        await deferLater(self.reactor, self.cluster.rng.uniform(0.1, longest))
        self.lock = None


class Contest:
    """Two contenders and their faults. The judge is the leader's store."""

    def __init__(self, cluster, way, **options):
        self.cluster, self.store = cluster, cluster.nodes["a"].gateway.store
        self.contenders = [Contender(cluster, it, way, **options) for it in (1, 2)]
        self.checks = 0

    def watch(self, seconds, until=lambda: False):
        """Judge the contenders for some seconds, or until a condition holds."""
        for _ in range(round(seconds / STEP)):
            self.cluster.wait(STEP)
            for lock in self.held():
                found = self.store.get("job")
                assert found, "the key of a held lock is gone"
                assert found.value == lock.condition.value
                self.checks += 1
            if until():
                return

    def held(self):
        locks = [it.lock for it in self.contenders if it.lock is not None]
        return [lock for lock in locks if lock.is_held]

    def links(self, direction):
        return [(it.host, host_of("a"))[::direction] for it in self.contenders]

    def lose(self, links, seconds):
        for link in links:
            self.cluster.network.block(link)
        self.watch(seconds)
        for link in links:
            self.cluster.network.unblock(link)

    def until_taken(self):
        """Wait until the key has a new holder, who has not had the response yet."""

        def holder():
            return (found := self.store.get("job")) and found.value

        before = holder()
        self.watch(10 * TTL, lambda: holder() and holder() != before)

    def end(self):
        for each in self.contenders:
            assert not each.running.called
            assert each.tokens == sorted(set(each.tokens))
            assert len(each.tokens) > 3
            each.reactor.program.kill()
        assert self.checks


#: The directions of a link, the judge's step, and durations as shares of the TTL.
REQUESTS, RESPONSES, STEP = 1, -1, 0.02
SHARES = 0.2, 0.4, 0.6, 0.9, 1.1, 2


@pytest.mark.parametrize("way", [by_block, by_election, by_polling])
def test_client_believes_that_it_holds_a_lock_only_while_it_does(tmp_path, way):
    """Requests or responses are slow, from a random moment on."""
    with running(tmp_path, "a") as cluster, probing() as probes:
        cluster.rng = rng = Random(f"{SEED} {way.__name__}")
        is_late = {"a late grant": lambda _, it: it is Finding.UNCONFIRMED}
        probes.watch(Acquisition, "_next_state", is_late)
        contest = Contest(cluster, way)
        faults = [*product(contest.links(REQUESTS) + contest.links(RESPONSES), SHARES)]
        for link, share in rng.sample(faults * 2, 2 * len(faults)):
            for delay, seconds in (share * TTL, 1.5 * TTL), (0, rng.uniform(0, TTL)):
                cluster.network.delays[link] = delay
                contest.watch(seconds)
        contest.end()


@pytest.mark.parametrize("way", [by_block, by_election, by_polling])
def test_client_holds_a_lock_only_while_it_does_after_losing_packets(tmp_path, way):
    """
    Packets are lost from the moment of a grant, for less or more than the timeout.

    The next holder is then cut off, so that no renewal hides a mistake.
    """
    with running(tmp_path, "a") as cluster, probing() as probes:
        cluster.rng = rng = Random(f"{SEED} {way.__name__}")
        if way is not by_polling:
            is_lost = {"a waiter's timeout": lambda _, it: it is State.DISCONNECTED}
            probes.watch(Acquisition, "_step", is_lost)
            probes.watch(Acquisition, "_judge_refusal", {"its own key": finds_own_key})
        contest = Contest(cluster, way, timeout=TTL / 2)
        for link in contest.links(RESPONSES):
            cluster.network.delays[link] = 1.5 * STEP
        faults = [*product([REQUESTS, RESPONSES, RESPONSES], [0.55, *SHARES])]
        for direction, share in rng.sample(faults, len(faults)):
            contest.until_taken()
            contest.lose(contest.links(direction), share * TTL)
            contest.watch(TTL, contest.held)
            probes.record("a holder that is cut off", contest.held())
            contest.lose(contest.links(REQUESTS), 1.2 * TTL)
            contest.watch(TTL)
        contest.end()


def finds_own_key(request, outcome):
    found = outcome.results[0]
    return found is not None and found.value == request._value
