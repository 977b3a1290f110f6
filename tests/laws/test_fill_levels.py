"""
The reference's promises hold however full a node's caches and histories are.

A random story changes keys, rights and tokens, among elections and restarts. The judge
is its own record of what it has done. It repeats the same reads just before and after
each step, resumes watches in the past, and asks for the hashes of past revisions. A
read that overlaps writes must describe the revision that it names.

A second story breaks the history at each fill level of the idempotency table.
"""

import json
from functools import partial
from random import Random
from unittest.mock import patch

import pytest
from attrs import evolve

from hraftd.common.tuning import SharedTuning, Tuning
from hraftd.node.gateway.writes.attempts import Attempts
from hraftd.node.web.fast_path.dispatch import FastPath
from tests.laws import elections
from tests.laws.nodes import enable_authentication, etcd, log_in, running
from tests.laws.probes import probing
from tests.node.history_story import LARGE_INDEX, HistoryStory
from tests.tools.etcd_json import decoded, encoded, prefix
from tests.tools.seeds import SEED
from tests.tools.virtual_cluster import Exchange

pytestmark = pytest.mark.medium

ROOMY = Tuning(bcrypt_cost=4)
SMALL = evolve(
    ROOMY,
    cached_responses=2,
    history_changes=8,
    segment_changes=2,
    undo_bytes=1000,
    deletion_bytes=100,
    recent_walks=1,
    etcd_step_keys=2,
    leaf_keys=4,
    sampled_keys=3,
    sorted_leaves=1,
)

KEYS = [f"k{it}" for it in range(5)]

#: A pause between the steps of a long read, in which a write can be applied.
LONG_PAUSE = 0.05
WRITES_DURING_A_READ = 4


def raw(line, body, headers, version="1.1"):
    body = json.dumps(body) if body else ""
    fields = {"Host": "x", **headers} | ({"Content-Length": len(body)} if body else {})
    head = "".join(f"{name}: {it}\r\n" for name, it in fields.items())
    return f"{line} HTTP/{version}\r\n{head}\r\n{body}".encode()


class Connection(Exchange):
    """Stays open, as a connection must for a node to answer it from its cache."""

    def ask(self, cluster, *request):
        self.received = b""
        with cluster.user.running():
            self.transport.write(raw(*request))
        cluster.until(lambda: self.received, step=0.001)
        self.is_over = True
        return cluster.finish(self)


class Watch(Exchange):
    def __init__(self, headers, **fields):
        body = encoded({"create_request": fields})
        super().__init__(raw("POST /v3/watch", body, headers, "1.0"))

    def close(self, cluster):
        """Return the changes that have arrived, and whether it was cancelled."""
        cluster.wait(0.05)
        with cluster.user.running():
            self.transport.abortConnection()
        lines = [it for it in self.received.split(b"\n") if it.startswith(b'{"result')]
        results = [decoded(json.loads(it)["result"]) for it in lines]
        pairs = [event["kv"] for it in results for event in it.get("events", ())]
        changes = [(it["mod_revision"], it["key"], it.get("value")) for it in pairs]
        return changes, any("canceled" in it for it in results)


class Story:
    def __init__(self, cluster, probes, rng):
        self.cluster, self.probes, self.rng = cluster, probes, rng
        #: Each change as a revision, a key and a value, and the key of the next step.
        self.changes, self.values, self.key = [], {}, KEYS[0]
        self.hashes, self.has_forgotten = {}, cluster.tuning is SMALL
        #: The user's latest tokens that are valid and that have ended.
        self.token = self.ended = None
        self.roles, self.has_permission = set(), False
        cluster.credentials = enable_authentication(cluster)
        self.manage("role/add", name="reader")
        self.add_user()
        self.toggle_permission()

    def manage(self, method, **fields):
        return self.cluster.succeed(*etcd(f"auth/{method}", **fields))

    # Keys.

    def write(self, values):
        self.record_hash(self.commit(values), values)

    def commit(self, values):
        """Set or delete keys in one revision, and return it."""
        operations = [
            {"request_put": {"key": key, "value": value}}
            if value
            else {"request_delete_range": {"key": key}}
            for key, value in sorted(values.items())
        ]
        reply = self.cluster.succeed(*etcd("kv/txn", success=operations))
        revision = int(reply.content["header"]["revision"])
        self.changes += [(revision, *it) for it in sorted(values.items())]
        self.values |= values
        return revision

    def record_hash(self, revision, values):
        hashed = self.hash_at(revision).content["hash"]
        is_new = hashed not in self.hashes.values()
        assert is_new or not any(values.values()), "the hash misses a change"
        self.hashes[revision] = hashed

    def put(self, more=0):
        keys = [self.key, *self.rng.sample(KEYS, more)]
        self.write(dict.fromkeys(keys, f"v{len(self.changes)}"))

    def delete(self):
        if self.values.get(self.key):
            self.write({self.key: None})

    def write_elsewhere(self):
        for number in range(SMALL.history_changes):
            self.write({f"other{number}": "v"})

    def write_during_reads(self):
        """Check each read that may take several steps at the revision that it names."""
        cluster, everything = self.cluster, {"key": "\0", "range_end": "\0"}
        reads = {
            etcd("maintenance/hashkv")[0]: ({}, self.check_named_hash),
            etcd("kv/range")[0]: (encoded(everything), self.check_named_range),
            etcd("kv/txn")[0]: (
                encoded({"success": 2 * [{"request_range": everything}]}),
                self.check_named_transaction,
            ),
            "GET /key?prefix=etcd/key/": (b"", self.check_named_listing),
        }
        for line, (body, check) in reads.items():
            with patch("hraftd.common.steps.STEP_DELAY_SECONDS", LONG_PAUSE):
                exchange = cluster.begin(line, body)
                for _ in range(WRITES_DURING_A_READ):
                    cluster.wait(LONG_PAUSE / 2)
                    values = {self.rng.choice(KEYS): f"v{len(self.changes)}"}
                    written = self.commit(values)
                has_overlapped = not exchange.received
                reply = cluster.finish(exchange)
            self.record_hash(written, values)
            assert reply.status == 200, reply
            revision = check(reply.content)
            if cluster.tuning is SMALL and line.startswith("POST"):
                is_overtaken = has_overlapped and revision < written
                self.probes.record(f"a write during {line}", is_overtaken)

    def values_at(self, revision):
        values = {key: it for at, key, it in self.changes if at <= revision}
        return {key: it for key, it in values.items() if it}

    def check_named_hash(self, content):
        revision = int(content["hash_revision"])
        assert int(content["header"]["revision"]) == revision
        last_write = max(it for it in self.hashes if it <= revision)
        assert content["hash"] == self.hashes[last_write]
        return revision

    def check_named_range(self, content):
        content = decoded(content)
        revision, pairs = content["header"]["revision"], content.get("kvs", ())
        assert {it["key"]: it["value"] for it in pairs} == self.values_at(revision)
        assert content.get("count", 0) == len(pairs)
        return revision

    def check_named_transaction(self, content):
        revision = int(content["header"]["revision"])
        for response in content["responses"]:
            assert self.check_named_range(response["response_range"]) == revision
        return revision

    def check_named_listing(self, content):
        # A stored value begins with a header line.
        values = {
            it["key"].removeprefix("etcd/key/"): it["value"].partition("\n")[2]
            for it in content["keys"]
        }
        assert values == self.values_at(content["index"])
        return content["index"]

    # Tokens and rights.

    def renew_token(self):
        self.ended, self.token = self.token, log_in(self.cluster, "u", "same")

    def add_user(self):
        self.manage("user/add", name="u", password="same")
        self.roles = set()
        self.toggle_role("reader")
        self.renew_token()

    def replace_user(self):
        self.manage("user/delete", name="u")
        self.add_user()

    def change_password(self):
        for password in "another", "same":
            self.manage("user/changepw", name="u", password=password)
        self.renew_token()

    def end_all_tokens(self, *methods):
        for method in methods:
            self.manage(method)
            self.cluster.credentials = {}
        self.cluster.credentials = log_in(self.cluster, "root", "secret")
        self.renew_token()

    def toggle_role(self, role):
        if role in self.roles:
            self.manage("user/revoke", name="u", role=role)
        else:
            self.manage("user/grant", user="u", role=role)
        self.roles ^= {role}

    def toggle_permission(self):
        if self.has_permission:
            self.manage("role/revoke", role="reader", **prefix("k"))
        else:
            self.manage("role/grant", name="reader", perm=prefix("k"))
        self.has_permission = not self.has_permission

    def may_read(self):
        return "root" in self.roles or ("reader" in self.roles and self.has_permission)

    # Nodes.

    def elect(self, form):
        form(self.cluster)
        self.has_forgotten |= form in (elections.stop, elections.crash)
        self.cluster.wait(2)

    def restart(self):
        for name in self.cluster.names:
            self.cluster.succeed("POST /snapshot", name=name)
        self.cluster.restart()
        self.has_forgotten = True
        self.check_hash(min(self.hashes))

    # The checks.

    def check_reads(self):
        """Read the key twice in each way, at each node, with each token."""
        cluster, value = self.cluster, self.values.get(self.key)
        native = f"GET /key/etcd/key/{self.key}", None
        ranged = etcd("kv/range", key=self.key)[:2]
        readers = [(cluster.credentials, 200, 200)]
        as_user = [200 if it else 403 for it in ("root" in self.roles, self.may_read())]
        readers.append((self.token, *as_user))
        if self.ended:
            readers.append((self.ended, 401, 401))
        for name in cluster.names:
            connection = cluster.connect(Connection(b""), name)
            for headers, native_status, etcd_status in 2 * readers:
                reply = connection.ask(cluster, *native, headers)
                is_missing = native_status == 200 and not value
                assert reply.status == (404 if is_missing else native_status)
                if reply.status == 200:
                    assert reply.headers["ETag"] == f'"{self.last_change(self.key)}"'
                reply = connection.ask(cluster, *ranged, headers)
                assert reply.status == etcd_status
                if reply.status == 200:
                    [pair] = decoded(reply.content).get("kvs", [{}])
                    assert pair.get("value") == value
            with cluster.user.running():
                connection.transport.loseConnection()

    def last_change(self, key):
        return max(revision for revision, it, _ in self.changes if it == key)

    def hash_at(self, revision):
        return self.cluster.request(*etcd("maintenance/hashkv", revision=revision))

    def past_revision(self):
        revisions = list(self.hashes)
        return self.rng.choice(revisions[-self.rng.choice([2, 8, len(revisions)]) :])

    def check_hash(self, revision):
        reply = self.hash_at(revision)
        self.probes.record("a forgotten hash", reply.status != 200)
        self.probes.record(
            "a past hash", reply.status == 200 and self.since(revision + 1)
        )
        if reply.status == 200:
            assert reply.content["hash"] == self.hashes[revision]
        else:
            assert self.has_forgotten
            assert "compacted" in reply.content["error"]

    def since(self, revision):
        return [it for it in self.changes if it[0] >= revision]

    def watch(self, headers, **fields):
        name = self.rng.choice(self.cluster.names)
        return self.cluster.connect(Watch(headers, **fields), name)

    def check_resumed_watch(self, *, is_range):
        start = self.past_revision() + self.rng.randrange(2)
        keys = KEYS if is_range else [self.key]
        fields = prefix("k") if is_range else {"key": self.key}
        watch = self.watch(self.cluster.credentials, start_revision=start, **fields)
        seen, is_cancelled = watch.close(self.cluster)
        due = [it for it in self.since(start) if it[1] in keys]
        assert seen == (due[: len(seen)] if is_cancelled else due)
        self.probes.record("a cancelled watch", is_cancelled)
        self.probes.record("a watch that has caught up", seen)
        if is_cancelled:
            assert self.has_forgotten
            # Old deletions are remembered only by their prefixes.
            assert due or is_range or not self.values.get(self.key)

    def take(self, step):
        self.key = self.rng.choice(KEYS)
        token, could_read = self.token, self.may_read()
        watch = self.watch(token, key=self.key)
        self.check_reads()
        step()
        self.check_reads()
        for is_range in False, True:
            self.check_resumed_watch(is_range=is_range)
        self.check_hash(self.past_revision())

        is_allowed = could_read and token is self.token and self.may_read()
        if self.rng.random() < 0.5 or not is_allowed:
            self.put()
            is_told = self.changes[-1] in watch.close(self.cluster)[0]
            self.probes.record("an open watch", is_told)
            self.probes.record("a watch that loses its right", could_read > is_allowed)
            assert is_allowed or not is_told
        else:
            watch.close(self.cluster)

    def run(self):
        self.put()
        steps = 2 * [
            *(self.put, self.delete, self.delete, self.write_elsewhere),
            *(partial(self.put, more=3), self.write_during_reads),
            *(self.replace_user, self.change_password, self.toggle_permission),
            *(partial(self.toggle_role, it) for it in ("reader", "root")),
            partial(self.end_all_tokens, "tokens/revoke"),
            partial(self.end_all_tokens, "disable", "enable"),
        ]
        # A removed node could not come back without further steps.
        forms = [it for it in elections.FORMS if it is not elections.forced_removal]
        disruptions = [self.restart, *(partial(self.elect, it) for it in forms)]
        # The first round begins with empty histories, and no restart empties them.
        for each in steps, steps + disruptions:
            for step in self.rng.sample(each, len(each)):
                self.take(step)
        # Only the earliest revisions are sure to be forgotten by a roomy node.
        self.check_hash(min(self.hashes))


@pytest.mark.parametrize("tuning", [ROOMY, SMALL], ids=["roomy", "small"])
def test_promises_hold_however_much_a_node_remembers(tmp_path, tuning):
    with probing() as probes:
        caches = {"a cached response": lambda it, _, data, __: data in it._cache}
        if tuning is SMALL:
            caches["a full cache"] = lambda it, *_: len(it._cache) == it._max_cached
        probes.watch(FastPath, "serve", caches)
        with running(tmp_path, "ab", tuning) as cluster:
            Story(cluster, probes, Random(f"{SEED} {tuning is SMALL}")).run()


#: The capacity of the idempotency table, as a number of keys or of bytes.
CAPACITIES = {
    "keys": SharedTuning(idempotency_keys=16, idempotency_chunk_keys=2),
    "bytes": SharedTuning(idempotency_bytes=1200, idempotency_chunk_keys=2),
}


@pytest.mark.parametrize(
    ("capacity", "keys"), [("keys", 1), ("keys", 8), ("keys", 20), ("bytes", 8)]
)
@pytest.mark.parametrize("event", ["restore", "replace", "recover", "import_snapshot"])
def test_no_attempt_runs_again_after_a_break(tmp_path, event, capacity, keys):
    """The saved table is nearly empty, half full or overflowing."""

    def prepare(cluster):
        cluster.import_snapshot(LARGE_INDEX, b"")

    def is_undone(attempts, since):
        return since and since < attempts.history_start

    def forgotten(attempts):
        return attempts._store.idempotency_table.forgotten_index

    ages = {"an undone attempt": lambda it, _, since: is_undone(it, since)}
    if keys > 1 and event != "import_snapshot":
        # An import leaves the table empty.
        ages["an undone attempt that is newer than all forgotten keys"] = (
            lambda it, _, since: is_undone(it, since) and 0 < forgotten(it) <= since
        )
    tuning = Tuning(shared=CAPACITIES[capacity], recent_entries=4)
    with running(tmp_path, "a", tuning, prepare) as cluster, probing() as probes:
        probes.watch(Attempts, "renew", ages)
        story = HistoryStory(cluster, Random(f"{SEED} {event}"))
        for _ in range(keys):
            story.work()
        story.save()
        story.work()
        getattr(story, event)()
        story.check_late_attempts()
        story.check_new_clients()
