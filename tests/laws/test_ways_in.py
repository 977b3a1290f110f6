"""
Every way in asks the same question.

To vote in a member's place, a node must have that member's data, however it asks. To
believe that it holds a lock, a client must own the lock's key, however it got there.
"""

import shutil
from contextlib import suppress
from itertools import product
from random import Random

import pytest
from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater

from hraftd.client import HraftdError
from hraftd.gateway.etcd.roster import numeric_id
from tests.laws.nodes import Cluster, etcd, running
from tests.node.joining.test_founders import host_of
from tests.tools.seeds import SEED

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
    cluster, address = Cluster(tmp_path, "abc"), f"{host_of('c')}:{port}"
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

    def __init__(self, cluster, number, way):
        client, self.reactor = cluster.new_client(number)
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
        if lock:
            self.tokens.append(lock.token)
        await deferLater(
            self.reactor, self.cluster.rng.uniform(0.1, TTL if lock else 0.5)
        )
        self.lock = None


@pytest.mark.parametrize("way", [by_block, by_election, by_polling])
def test_client_believes_that_it_holds_a_lock_only_while_it_does(tmp_path, way):
    """The judge is the leader's store, which is inspected throughout."""
    with running(tmp_path, "a") as cluster:
        cluster.rng = rng = Random(f"{SEED} {way.__name__}")
        store, checked = cluster.nodes["a"].gateway.store, 0
        contenders = [Contender(cluster, number, way) for number in (1, 2)]
        faults = [*product([1, -1], [0.2, 0.4, 0.6, 0.9, 1.1, 2], contenders)]
        for direction, share, victim in rng.sample(faults, len(faults)):
            # Requests or responses are held back for a share of the TTL.
            link = (victim.host, host_of("a"))[::direction]
            for delay, seconds in (share * TTL, 1.5 * TTL), (0, rng.uniform(0, TTL)):
                cluster.network.delays[link] = delay
                for _ in range(round(seconds / 0.02)):
                    cluster.wait(0.02)
                    for lock in (each.lock for each in contenders):
                        if lock and lock.is_held:
                            found = store.get("job")
                            assert found
                            assert found.value == lock.condition.value
                            checked += 1
        for each in contenders:
            assert not each.running.called
            assert each.tokens == sorted(set(each.tokens))
            assert len(each.tokens) > 3
            each.reactor.program.kill()
        assert checked
