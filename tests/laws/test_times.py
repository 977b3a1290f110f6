"""
Every time that ``docs/guarantees.rst`` states holds at its edge.

The durations are copied from that page, and not imported. Each scenario runs several
times on one cluster, on both sides of its edge, in a random order and at random phases
of the nodes' timers, with an election in each of its forms and without one.
"""

from functools import partial
from random import Random

import pytest
from attrs import define

from hraftd.client.locking.lock_queue import QueueEntry
from tests.etcd_api.grpc import framed, message
from tests.laws.elections import FORMS, SEAMLESS, replace_removed, transfer
from tests.laws.nodes import etcd, running
from tests.laws.probes import probing
from tests.laws.streams import GrpcStream
from tests.tools.seeds import SEED
from tests.tools.virtual_cluster import host_of

pytestmark = pytest.mark.medium

#: Long enough for the slowest form of election.
TTL = 7


@define
class Election:
    """An election in one form, or none, which a scenario holds while it waits."""

    form: object
    #: Whether to add its duration to the wait, since a time may stand still meanwhile.
    is_extra: bool

    def wait_until(self, cluster, time):
        if self.form:
            cluster.wait((time - cluster.world.now) * cluster.rng.uniform(0.2, 0.3))
            began = cluster.world.now
            self.form(cluster)
            if self.is_extra and self.form not in SEAMLESS:
                time += cluster.world.now - began
        wait_until(cluster, time)


def wait_until(cluster, time):
    assert cluster.world.now <= time, "the scenario has missed its edge"
    cluster.world.run_until(time)


def has_etcd_key(cluster):
    reply = cluster.succeed(*etcd("kv/range", key="k"), name=cluster.leader)
    return "kvs" in reply.content


def grant(cluster):
    lease = cluster.succeed(*etcd("lease/grant", TTL=TTL), name="a").content["ID"]
    cluster.succeed(*etcd("kv/put", key="k", lease=lease), name="a")
    return lease


# Each scenario takes some seconds, and returns whether that was still in time.


def key_lives(cluster, seconds, election):
    end = cluster.world.now + seconds
    cluster.succeed(f"PUT /key/k?forward&ttl={TTL}")
    election.wait_until(cluster, end)
    status = cluster.request(
        "GET /key/k?level=linearizable", name=cluster.leader
    ).status
    return {200: True, 404: False}[status]


def renewed_lease_lives(cluster, seconds, election):
    lease = grant(cluster)
    cluster.wait(cluster.rng.uniform(0, TTL - 0.5))
    end = cluster.world.now + seconds
    cluster.succeed(*etcd("lease/keepalive", ID=lease))
    election.wait_until(cluster, end)
    return has_etcd_key(cluster)


def lease_lives_through_an_outage(cluster, seconds, election):
    """Count only the seconds with a leader."""
    grant(cluster)
    cluster.wait(1)
    cluster.kill("b")
    cluster.wait(2 * TTL)
    cluster.start("b")
    cluster.until(lambda: any(it.server.leads for it in cluster.nodes.values()))
    election.wait_until(cluster, cluster.world.now + seconds - 1)
    return has_etcd_key(cluster)


def lag(cluster, seconds, election, request):
    """Send a request to ``c`` when it has lacked an entry for some seconds."""
    cluster.disk("c").hang()
    end = cluster.world.now + seconds
    cluster.succeed("PUT /key/k?forward", name="a")
    election.wait_until(cluster, end)
    exchange = cluster.begin(*request, name="c")
    cluster.wait(0.02)
    cluster.succeed("PUT /key/forwarded?forward", name="c")
    cluster.disk("c").resume()
    reply = cluster.finish(exchange)
    cluster.wait(1)
    return {200: True, 503: False}[reply.status]


def lagging_node_reads(cluster, seconds, election):
    return lag(cluster, seconds, election, ["GET /key?level=linearizable"])


def lagging_node_renews(cluster, seconds, election):
    lease = cluster.succeed(*etcd("lease/grant", TTL=600)).content["ID"]
    is_renewed = lag(cluster, seconds, election, etcd("lease/keepalive", ID=lease))
    # A lease makes the leader write several entries a second.
    cluster.succeed(*etcd("lease/revoke", ID=lease), name=cluster.leader)
    return is_renewed


def lagging_node_reads_locally(cluster, seconds, election):
    return lag(cluster, seconds, election, ["GET /key?level=local"])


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


def http_put(cluster):
    """Begin a call at ``c``; return functions that send the rest, and that judge it."""
    exchange = cluster.begin("PUT /key/k?forward", b"", {"Content-Length": 1}, "c")

    def has_succeeded():
        cluster.until(lambda: exchange.is_over)
        return exchange.received.startswith(b"HTTP/1.1 200")

    return lambda: exchange.transport.write(b"v"), has_succeeded


def grpc_put(cluster):
    stream = cluster.connect(GrpcStream(b"KV/Put"), "c")

    def has_succeeded():
        cluster.until(lambda: stream.is_over)
        return bool(stream.responses)

    request = framed(message((1, b"k")))
    return partial(stream.send, request, is_last=True), has_succeeded


def stop_during(cluster, seconds, election, call, is_sent):
    """Stop ``c``, which hands over first if it leads."""
    cluster.elect("c" if election.form else "a")
    send, has_succeeded = call(cluster)
    cluster.wait(0.01)
    stopped = cluster.stop("c")
    end = cluster.world.now + seconds
    if is_sent:
        # The call is complete, but nothing can be committed.
        cluster.wait(0.9)
        for name in "ab":
            cluster.disk(name).hang()
    else:
        wait_until(cluster, end)
    with cluster.user.running():
        send()
    wait_until(cluster, end)
    for name in "ab":
        cluster.disk(name).resume()
    is_in_time = has_succeeded()
    cluster.until(lambda: stopped.called)
    cluster.kill("c")
    cluster.start("c")
    cluster.wait(2)
    return is_in_time


def stopping_node_receives_a_request(cluster, seconds, election):
    return stop_during(cluster, seconds, election, http_put, is_sent=False)


def stopping_node_receives_a_grpc_call(cluster, seconds, election):
    return stop_during(cluster, seconds, election, grpc_put, is_sent=False)


def stopping_node_answers_a_request(cluster, seconds, election):
    return stop_during(cluster, seconds, election, http_put, is_sent=True)


def stopping_node_answers_a_grpc_call(cluster, seconds, election):
    return stop_during(cluster, seconds, election, grpc_put, is_sent=True)


def restarted_node_reads(cluster, seconds, election):
    cluster.kill("c")
    cluster.succeed("PUT /key/k?forward", name="a")
    election.wait_until(cluster, cluster.world.now + 1)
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


def hand_over(cluster, seconds, election, slow_waiters):
    """
    Pass a lock along a queue, whose waiters are slow to take it.

    The last of them takes some seconds. Behind it is a prompt waiter, which looks at
    the lock just after each release, as it renews its place.
    """
    name, locks, programs = f"job{cluster.world.now}", [], []
    for number in range(slow_waiters + 2):
        client, reactor = cluster.new_client(number + 1)
        programs.append(reactor.program)
        cluster.wait(0.1)
        with reactor.program.running():
            locks.append(client.lock(name, ttl=6))
            locks[-1].acquire()
    first_renewal, prompt = cluster.world.now + 2, locks[-1]
    for position in range(1, slow_waiters + 1):
        wait_until(cluster, first_renewal + 2 * (position - 1) - 0.05)
        world, slow = cluster.world, programs[position].process
        world.pause(slow)
        world.after(
            seconds if position == slow_waiters else 0.3, None, world.resume, slow
        )
        with probing() as probes:
            is_prompt = {
                "a look at the free lock": lambda it, _: it is entry_of(prompt)
            }
            probes.watch(QueueEntry, "_check_first_waiter", is_prompt)
            with programs[position - 1].running():
                locks[position - 1].release()
            election.wait_until(cluster, cluster.world.now + 0.7)
            cluster.until(lambda due=locks[position]: due.is_held or prompt.is_held)
    for program in programs:
        program.kill()
    cluster.elect("a")
    return locks[slow_waiters].is_held


def entry_of(lock):
    return lock._held._queue_entry


def slow_waiter_keeps_its_position(cluster, seconds, election):
    return hand_over(cluster, seconds, election, slow_waiters=1)


def second_slow_waiter_keeps_its_position(cluster, seconds, election):
    return hand_over(cluster, seconds, election, slow_waiters=2)


#: Each scenario's nodes, the forms of election that fit into it, and the seconds that
#: are just in time and just too late.
#:
#: An expiry may be late, and half a second of an outage counts against a lease, after
#: the quarter in which the leader has not noticed it. TCP takes a while to resend, and
#: a stopping node gives its last writes another half second.
EDGES = {
    key_lives: ("ab", FORMS, TTL - 0.05, TTL + 1.2),
    renewed_lease_lives: ("ab", FORMS, TTL - 0.05, TTL + 0.6),
    lease_lives_through_an_outage: ("ab", [transfer], TTL - 0.85, TTL + 0.6),
    lagging_node_reads: ("abcd", SEAMLESS, 3 - 0.2, 3 + 0.2),
    lagging_node_renews: ("abcd", FORMS, 15 - 0.2, 15 + 0.2),
    lagging_node_reads_locally: ("abcd", FORMS, 60 - 0.2, 60 + 0.2),
    leaderless_node_keeps_waiting: ("ab", [], 15 - 0.7, 15 + 0.2),
    stopping_node_receives_a_request: ("abc", [transfer], 3 - 0.1, 3 + 0.1),
    stopping_node_receives_a_grpc_call: ("abc", [transfer], 3 - 0.1, 3 + 0.1),
    stopping_node_answers_a_request: ("abc", [transfer], 3 - 0.1, 3 + 0.7),
    stopping_node_answers_a_grpc_call: ("abc", [transfer], 3 - 0.1, 3 + 0.7),
    restarted_node_reads: ("abc", [transfer], 2 - 0.4, 2 + 0.1),
    slow_waiter_keeps_its_position: ("ab", [transfer], 1 - 0.1, 1 + 0.3),
    second_slow_waiter_keeps_its_position: ("ab", [transfer], 1 - 0.1, 1 + 0.3),
}

#: How many forms of election one case tries. Each can take minutes of virtual time.
FORMS_PER_CASE = 3

SLOW = {lagging_node_reads_locally: pytest.mark.slow}

CASES = [
    pytest.param(scenario, start, marks=SLOW.get(scenario, ()))
    for scenario, (_, forms, _, _) in EDGES.items()
    for start in range(0, len(forms) + 1, FORMS_PER_CASE)
]


@pytest.mark.parametrize(("scenario", "start"), CASES)
def test_time_holds_on_both_sides_of_its_edge(tmp_path, scenario, start):
    names, forms, less, more = EDGES[scenario]
    with running(tmp_path, names) as cluster:
        cluster.rng = rng = Random(SEED)
        shuffled = rng.sample([None, *forms], len(forms) + 1)
        for form in shuffled[start : start + FORMS_PER_CASE]:
            for seconds in rng.sample([less, more], 2):
                cluster.wait(rng.random())
                is_in_time = scenario(cluster, seconds, Election(form, seconds == more))
                assert is_in_time == (seconds == less), (seconds, form)
                replace_removed(cluster)
                cluster.elect(rng.choice("ab"))
