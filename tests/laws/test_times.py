"""
Every time that ``docs/guarantees.rst`` states holds at its edge.

The durations are copied from that page, and not imported. Each scenario runs several
times on one cluster, on both sides of its edge, in a random order and at random phases
of the nodes' timers.
"""

from random import Random

import pytest

from tests.laws.nodes import etcd, running
from tests.node.joining.test_founders import host_of
from tests.tools.seeds import SEED

pytestmark = pytest.mark.medium

TTL = 3


def wait_until(cluster, time, *, has_election=False):
    """Let time pass, and perhaps move the leadership between ``a`` and ``b``."""
    if has_election:
        cluster.wait((time - cluster.world.now) * cluster.rng.uniform(0.3, 0.6))
        cluster.elect("b" if cluster.nodes["a"].server.leads else "a")
    assert cluster.world.now <= time
    cluster.world.run_until(time)


def has_etcd_key(cluster):
    return "kvs" in cluster.succeed(*etcd("kv/range", key="k"), name="a").content


def grant(cluster):
    lease = cluster.succeed(*etcd("lease/grant", TTL=TTL), name="a").content["ID"]
    cluster.succeed(*etcd("kv/put", key="k", lease=lease), name="a")
    return lease


# Each scenario takes some seconds, and returns whether that was still in time.


def key_lives(cluster, seconds, has_election):
    end = cluster.world.now + seconds
    cluster.succeed(f"PUT /key/k?forward&ttl={TTL}")
    wait_until(cluster, end, has_election=has_election)
    status = cluster.request("GET /key/k?level=linearizable").status
    return {200: True, 404: False}[status]


def renewed_lease_lives(cluster, seconds, has_election):
    lease = grant(cluster)
    cluster.wait(cluster.rng.uniform(0, TTL - 0.5))
    end = cluster.world.now + seconds
    cluster.succeed(*etcd("lease/keepalive", ID=lease))
    wait_until(cluster, end, has_election=has_election)
    return has_etcd_key(cluster)


def lease_lives_through_an_outage(cluster, seconds, has_election):
    """Count only the seconds with a leader."""
    grant(cluster)
    cluster.wait(1)
    cluster.kill("b")
    cluster.wait(2 * TTL)
    cluster.start("b")
    cluster.until(lambda: any(it.server.leads for it in cluster.nodes.values()))
    wait_until(cluster, cluster.world.now + seconds - 1, has_election=has_election)
    return has_etcd_key(cluster)


def lag(cluster, seconds, has_election, request):
    """Send a request to ``c`` when it has lacked an entry for some seconds."""
    cluster.disk("c").hang()
    end = cluster.world.now + seconds
    cluster.succeed("PUT /key/k?forward", name="a")
    wait_until(cluster, end, has_election=has_election)
    exchange = cluster.begin(*request, name="c")
    cluster.wait(0.02)
    cluster.succeed("PUT /key/forwarded?forward", name="c")
    cluster.disk("c").resume()
    reply = cluster.finish(exchange)
    cluster.wait(1)
    return {200: True, 503: False}[reply.status]


def lagging_node_reads(cluster, seconds, has_election):
    return lag(cluster, seconds, has_election, ["GET /key?level=linearizable"])


def lagging_node_renews(cluster, seconds, has_election):
    lease = cluster.succeed(*etcd("lease/grant", TTL=600)).content["ID"]
    is_renewed = lag(cluster, seconds, has_election, etcd("lease/keepalive", ID=lease))
    # A lease makes the leader write several entries a second.
    cluster.succeed(*etcd("lease/revoke", ID=lease))
    return is_renewed


def lagging_node_reads_locally(cluster, seconds, has_election):
    return lag(cluster, seconds, has_election, ["GET /key?level=local"])


def leaderless_node_keeps_waiting(cluster, seconds, _):
    """Count the seconds until the end of a request's first two."""
    cluster.elect("a")
    cluster.kill("a")
    cluster.until(lambda: cluster.nodes["b"].server.status().leader is None)
    cluster.wait(seconds - 2)
    exchange = cluster.begin(*etcd("kv/range", key="k"), name="b")
    cluster.wait(1.9)
    assert not exchange.is_over
    cluster.wait(0.2)
    is_waiting = not exchange.is_over
    cluster.start("a")
    assert cluster.finish(exchange).status == (200 if is_waiting else 503)
    cluster.wait(2)
    return is_waiting


def stopping_node_finishes_a_call(cluster, seconds, has_election):
    """Stop ``c``, which hands over first if it leads."""
    cluster.elect("c" if has_election else "a")
    length = {"Content-Length": 1}
    exchange = cluster.begin("PUT /key/k?forward", b"", length, "c")
    cluster.wait(0.01)
    with cluster.program("c").running():
        cluster.nodes["c"].stopService()
    cluster.wait(seconds)
    with cluster.user.running():
        exchange.transport.write(b"v")
    cluster.until(lambda: exchange.is_over)
    cluster.kill("c")
    cluster.start("c")
    cluster.wait(2)
    return exchange.received.startswith(b"HTTP/1.1 200")


def restarted_node_reads(cluster, seconds, has_election):
    cluster.kill("c")
    cluster.succeed("PUT /key/k?forward", name="a")
    wait_until(cluster, cluster.world.now + 1, has_election=has_election)
    links = [(host_of(name), host_of("c")) for name in "ab"]
    for link in links:
        cluster.network.block(link)
    cluster.start("c")
    end = cluster.world.now + seconds
    cluster.until(lambda: cluster.is_listening("c"), step=0.0001)
    exchange = cluster.begin("GET /key/k?level=local", name="c")
    wait_until(cluster, end)
    for link in links:
        cluster.network.unblock(link)
    status = cluster.finish(exchange).status
    cluster.wait(1)
    return {200: True, 503: False}[status]


def slow_waiter_keeps_its_turn(cluster, seconds, has_election):
    """Release a lock just before the second waiter looks at it, as it renews."""
    name, locks, programs = f"job{cluster.world.now}", [], []
    for number in range(3):
        client, reactor = cluster.new_client(number + 1)
        programs.append(reactor.program)
        cluster.wait(0.1)
        with reactor.program.running():
            locks.append(client.lock(name, ttl=6))
            locks[-1].acquire()
    wait_until(cluster, cluster.world.now + 1.95)
    link = host_of("a"), programs[1].host
    cluster.network.delays[link] = seconds
    with programs[0].running():
        locks[0].release()
    cluster.wait(0.02)
    cluster.network.delays[link] = 0
    wait_until(cluster, cluster.world.now + 0.7, has_election=has_election)
    cluster.until(lambda: locks[1].is_held or locks[2].is_held)
    for program in programs:
        program.kill()
    cluster.elect("a")
    return locks[1].is_held


#: Each scenario's nodes, and the seconds that are just in time and just too late. An
#: expiry may be late, and half a second of an outage counts against a lease, after the
#: quarter in which the leader has not noticed it. TCP takes a while to resend.
EDGES = {
    key_lives: ("ab", TTL - 0.05, TTL + 1.2),
    renewed_lease_lives: ("ab", TTL - 0.05, TTL + 0.6),
    lease_lives_through_an_outage: ("ab", TTL - 0.85, TTL + 0.6),
    lagging_node_reads: ("abc", 3 - 0.2, 3 + 0.2),
    lagging_node_renews: ("abc", 15 - 0.2, 15 + 0.2),
    lagging_node_reads_locally: ("abc", 60 - 0.2, 60 + 0.2),
    leaderless_node_keeps_waiting: ("ab", 15 - 0.7, 15 + 0.2),
    stopping_node_finishes_a_call: ("abc", 3 - 0.1, 3 + 0.1),
    restarted_node_reads: ("abc", 2 - 0.4, 2 + 0.1),
    slow_waiter_keeps_its_turn: ("ab", 1 - 0.1, 1 + 0.3),
}


@pytest.mark.parametrize("scenario", EDGES)
def test_time_holds_on_both_sides_of_its_edge(tmp_path, scenario):
    names, less, more = EDGES[scenario]
    with running(tmp_path, names) as cluster:
        cluster.rng = rng = Random(SEED)
        for has_election in rng.sample([False, True], 2):
            for seconds in rng.sample([less, more], 2):
                cluster.wait(rng.random())
                is_in_time = scenario(cluster, seconds, has_election)
                assert is_in_time == (seconds == less), (seconds, has_election)
