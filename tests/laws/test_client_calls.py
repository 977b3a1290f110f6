"""
Every call of the Python client keeps the promises that the reference makes for all.

Each table lists calls, and each law runs all of them in each of its situations. A write
is applied once, whatever happens to its attempts. A call ends within its timeout. A
client's reads see the latest writes, even at a node that lags.
"""

from itertools import product

import pytest
from twisted.internet.defer import Deferred

from hraftd.client import (
    Client,
    Closed,
    Delete,
    Exists,
    Failed,
    Get,
    OutcomeUnknown,
    Set,
)
from hraftd.common.tuning import SharedTuning, Tuning
from tests.client import (
    HEAD,
    LOST,
    SILENT,
    UNSURE,
    A,
    B,
    FakeNode,
    FakeResponse,
    World,
    busy,
)
from tests.laws.nodes import running
from tests.laws.probes import probing
from tests.tools.virtual_cluster import host_of
from tests.web import OneNode, send

pytestmark = pytest.mark.medium

#: Each way to change the key ``k``, which exists. All take a call's options.
WRITES = {
    "set": lambda it, **more: it.set("k", "new", **more),
    "set with a TTL": lambda it, **more: it.set("k", "new", ttl=900, **more),
    "set keeping the TTL": lambda it, **more: it.set("k", "new", keep_ttl=True, **more),
    "set_all": lambda it, **more: it.set_all({"k": "new", "l": "new"}, **more),
    "set_all with a TTL": lambda it, **more: it.set_all({"k": "new"}, ttl=900, **more),
    "delete": lambda it, **more: it.delete("k", **more),
    "delete_prefix": lambda it, **more: it.delete_prefix("k", literal=True, **more),
    "expire": lambda it, **more: it.expire("k", 900, **more),
    "update": lambda it, **more: it.update("k", lambda old: f"{old}+", **more),
    "transact": lambda it, **more: it.transact(
        [Exists("k")], then=[Get("k"), Delete("k")], **more
    ),
    "transact otherwise": lambda it, **more: it.transact(
        [Exists("l")], then=[], otherwise=[Set("k", "new")], **more
    ),
}


async def first_item(client):
    return (await anext(client.items("k"))).value


#: Each way to read ``k``. The ``repr`` of the result contains the value.
READS = {
    "get": lambda it, **more: it.get("k", **more),
    "value": lambda it, **more: it.value("k", **more),
    "list": lambda it, **more: it.list("k", **more),
}

OTHER_CALLS = {
    "backup": lambda it, **more: it.backup(lambda _: None, **more),
    "drop_history": lambda it, **more: it.drop_history("k/", **more),
    "erase_history": lambda it, **more: it.erase_history("k", **more),
    "history": lambda it, **more: it.history("k", **more),
    "keep_history": lambda it, **more: it.keep_history("k/", **more),
    "kept_prefixes": lambda it, **more: it.kept_prefixes(**more),
    "leader": lambda it, **more: it.leader(**more),
    "nodes": lambda it, **more: it.nodes(**more),
    "remove": lambda it, **more: it.remove("x", **more),
    "restore": lambda it, **more: it.restore(lambda _: b"", **more),
    "snapshot": lambda it, **more: it.snapshot(**more),
    "status": lambda it, **more: it.status(**more),
    "transfer": lambda it, **more: it.transfer("x", **more),
    "undo": lambda it, **more: it.undo(7, **more),
    "values_at": lambda it, **more: it.values_at("k/", 7, **more),
}

CALLS = WRITES | READS | OTHER_CALLS

HOLDERS = {
    "lock": lambda it, name: it.lock(name, 60),
    "semaphore": lambda it, name: it.semaphore(name, limit=2, ttl=60),
    "election": lambda it, name: it.election(name, "me", 60),
}


def test_tables_have_every_method():
    others = {"close", "exclusive", "from_env", "items", "mirror", "present", "watch"}
    methods = {it for it in dir(Client) if not it.startswith("_")}
    methods = {it for it in methods if callable(getattr(Client, it))}
    assert methods - others == {it.split()[0] for it in CALLS | HOLDERS}


# Writes.

REMEMBERED = 8
SMALL = Tuning(
    shared=SharedTuning(idempotency_keys=REMEMBERED, idempotency_chunk_keys=2),
    recent_entries=2,
)

#: What a proxy does instead of passing a response on.
MISHAPS = [LOST, SILENT, UNSURE, FakeResponse(502, b"Bad Gateway"), HEAD]


class Proxy(FakeNode):
    """Passes each connection and request to a coroutine function."""

    def __init__(self, relay):
        super().__init__(A)
        self._relay = relay

    def received(self, connection, asked):
        Deferred.fromCoroutine(self._relay(connection, asked))


class ProxiedNode(World):
    """
    A client, whose proxy keeps every attempt, and can fail after one has been applied.

    :ivar rival: a client that reaches the node directly.
    """

    def __init__(self, transport, *, has_written):
        self.transport = transport
        super().__init__(A)
        self.network.sites[B] = OneNode(self.clock, SMALL).site
        self.rival = self.new_client((B,))
        self.attempts, self._failure = [], None
        self.network.sites[A] = Proxy(self._relay)
        writer = self.client if has_written else self.rival
        self.result_of(writer.set("k", "old"))
        self.attempts.clear()
        self._backup = bytearray()
        self.result_of(self.rival.backup(self._backup.extend))

    def fail_once(self, mishap, meanwhile):
        self._failure = mishap, meanwhile

    def deliver(self, asked):
        names = "content-type", "idempotency-key", "hraftd-since", "if-match"
        headers = {it: asked.headers[it] for it in names if it in asked.headers}
        return send(self.network, B, asked.method, asked.target, asked.body, headers)

    async def _relay(self, connection, asked):
        answer = await self.deliver(asked)
        if asked.method != "GET":
            self.attempts.append(asked)
            if self._failure and answer.code == 200:
                (mishap, meanwhile), self._failure = self._failure, None
                await meanwhile(self)
                return connection.say(mishap)
        headers = {**answer.headers}
        headers.pop("content-length", None)
        return connection.say(FakeResponse(answer.code, answer.body, headers))

    def contents(self):
        """Return each key with its value, its index, and whether it has a TTL."""
        keys = (it.key for it in self.result_of(self.rival.list()).items)
        found = {key: self.result_of(self.rival.get(key)) for key in keys}
        return {key: (it.value, it.index, bool(it.ttl)) for key, it in found.items()}

    # What may happen between two attempts. Each makes a second run visible.

    async def overwrite(self):
        await self.rival.set("k", "the rival's")

    async def forget(self):
        for _ in range(2 * REMEMBERED):
            await self.rival.set("k", "the rival's")

    async def restore(self):
        parts = iter([bytes(self._backup), b""])
        await self.rival.restore(lambda _: next(parts))

    async def restore_and_forget(self):
        await self.restore()
        await self.forget()

    EVENTS = overwrite, forget, restore, restore_and_forget


def without_indexes(contents):
    return {key: (value, has_ttl) for key, (value, _, has_ttl) in contents.items()}


@pytest.mark.parametrize("write", WRITES)
def test_write_is_applied_once_whatever_happens_to_its_attempts(write):
    """The judge is the same write without a fault, followed by the same event."""
    mishaps = iter(MISHAPS * len(ProxiedNode.EVENTS))
    with probing() as probes:
        for event, has_written in product(ProxiedNode.EVENTS, (False, True)):
            judge = ProxiedNode("treq", has_written=has_written)
            expected = judge.result_of(WRITES[write](judge.client))
            judge.result_of(event(judge))
            contents = judge.contents()
            for transport in "treq", "sockets":
                world = ProxiedNode(transport, has_written=has_written)
                world.fail_once(next(mishaps), event)
                try:
                    result = world.result_of(WRITES[write](world.client, timeout=30))
                except OutcomeUnknown:
                    assert event is not ProxiedNode.overwrite
                    probes.record("an unknown outcome", True)
                else:
                    assert result == expected
                probes.record("a retry", len(world.attempts) > len(judge.attempts))
                after = world.contents()
                assert without_indexes(after) == without_indexes(contents)
                for attempt in world.attempts:
                    world.result_of(world.deliver(attempt))
                assert world.contents() == after, "a late attempt has run"


# Timeouts.

OUTAGES = [SILENT, LOST, HEAD, busy(1), busy(30), UNSURE, FakeResponse(502, b"")]

#: Timeouts in seconds. Even the short one leaves time to try each address.
SHORT, LONG = 2.5, 60


def begin_in_outage(call, outage, client_timeout, **options):
    """Return the world, and a list that will receive the call's failure."""
    world, failures = World(A, B, timeout=client_timeout), []
    world[A].otherwise = world[B].otherwise = outage
    pending = CALLS[call](world.client, **options)
    Deferred.fromCoroutine(awaited(pending)).addErrback(failures.append)
    return world, failures


@pytest.mark.parametrize("call", CALLS)
def test_call_ends_within_its_timeout_and_says_what_it_knows(call):
    limits = [(SHORT, {}), (LONG, {"timeout": SHORT})]
    for outage, (timeout, options) in product(OUTAGES, limits):
        world, failures = begin_in_outage(call, outage, timeout, **options)
        world.pass_time(SHORT, step=0.25)
        [failure] = failures
        is_sent = any(it.method != "GET" for it in world.asked)
        is_refused = getattr(outage, "status", None) == 503
        if not is_sent or is_refused:
            assert failure.check(Failed), outage
        elif call in WRITES:
            assert failure.check(OutcomeUnknown), outage


@pytest.mark.parametrize("call", sorted({*CALLS} - {"backup", "restore", "status"}))
def test_timeout_includes_the_search_for_a_node(call):
    """The timeout of a backup or a restore starts again with each sign of progress."""
    world, failures = begin_in_outage(call, SILENT, LONG, timeout=SHORT)
    status = FakeResponse(200, {"role": "leader"})
    world[B].otherwise = lambda asked: status if asked.target == "/status" else SILENT
    world.pass_time(SHORT, step=0.25)
    assert failures


@pytest.mark.parametrize("call", CALLS)
def test_closing_a_client_ends_its_call_and_its_connections(call):
    for outage in OUTAGES:
        world, failures = begin_in_outage(call, outage, LONG)
        world.pass_time(SHORT, step=0.25)
        world.result_of(world.client.close(), 0.1)
        asked = len(world.asked)
        assert failures
        with pytest.raises(Closed):
            world.result_of(CALLS[call](world.client), 0.1)
        world.pass_time(LONG, step=5)
        assert (len(world.asked), world[A].open, world[B].open) == (asked, [], [])


async def awaited(pending):
    return await pending


# Reads.


def test_read_without_a_level_sees_the_latest_value_at_a_node_that_lags(tmp_path):
    with running(tmp_path, "abc") as cluster, probing() as probes:
        cluster.elect("b")
        client, reactor = cluster.new_client(1)

        def begin(call):
            results = []
            with reactor.program.running():
                Deferred.fromCoroutine(awaited(call(client))).addBoth(results.append)
            return results

        def finish(results):
            cluster.until(lambda: results, step=0.01)
            return results[0]

        def is_fresh(read):
            value = f"value {cluster.world.now}"
            cluster.network.block(link := (host_of("b"), host_of("a")))
            cluster.succeed("PUT /key/k", value.encode(), name="b")
            results = begin(read)
            cluster.wait(0.05)
            cluster.network.unblock(link)
            return value in repr(finish(results))

        is_stale = not is_fresh(lambda it: it.get("k", level="local"))
        probes.record("a stale read", is_stale)
        for read in *READS.values(), first_item:
            assert is_fresh(read)


@pytest.mark.parametrize("timeout", [0.5, 10])
def test_read_without_a_majority_names_what_keeps_working(tmp_path, timeout):
    with running(tmp_path, "abc") as cluster:
        cluster.succeed("PUT /key/k?forward", b"v", name="a")
        client, reactor = cluster.new_client(1, timeout=timeout)
        mirror = client.mirror()

        def outcome(call):
            results = []
            with reactor.program.running():
                Deferred.fromCoroutine(awaited(call(client))).addBoth(results.append)
            cluster.until(lambda: results)
            return results[0]

        outcome(lambda _: mirror.start())
        cluster.kill("bc")
        for read in *READS.values(), first_item:
            assert 'level="local" or a mirror' in str(outcome(read).value)
        assert outcome(lambda it: it.value("k", level="local")) == mirror["k"] == "v"
        # The advice would not help an update, nor a client that reaches no node.
        assert "mirror" not in str(outcome(lambda it: it.update("k", str)).value)
        cluster.kill("a")
        assert "mirror" not in str(outcome(READS["get"]).value)
