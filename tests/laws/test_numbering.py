"""
Numbering does not matter: a history has the same outcomes wherever its indexes begin.

In a new cluster, an entry's index in the log is also the index that clients see, so
code that confuses the two works. Such a cluster is the judge of those in which they
are far apart. A history names only indexes that it has been told.
"""

import json
import re
from bisect import bisect_right
from functools import partial
from random import Random

import pytest

from hraftd.common.tuning import DEFAULT_TUNING, SharedTuning, Tuning
from hraftd.node.gateway.writes.attempts import Attempts
from tests.laws.nodes import etcd, running
from tests.laws.probes import probing
from tests.tools.seeds import SEED
from tests.tools.virtual_cluster import host_of

pytestmark = pytest.mark.medium

#: An index beyond 32 bits, and the seconds after which a response counts as delayed.
FAR, PROMPT = 2**40, 0.3

#: Limits under which a history fills the table of idempotency keys many times.
RECENT, REMEMBERED = 4, 16
SMALL = Tuning(
    shared=SharedTuning(idempotency_keys=REMEMBERED, idempotency_chunk_keys=2),
    recent_entries=RECENT,
)

#: An index in a response or in a stream of events.
INDEX = re.compile(r'(?:(?<=index": )|(?<=^id: )|(?<=revision": "))\d+', re.MULTILINE)

#: The parts of a response that describe the cluster, and not the history.
NOISE = re.compile(r'"(cluster_id|member_id|raft_term|remembered_seconds)": [^,}]+')


class History:
    """Random requests, and a transcript of their responses."""

    def __init__(self, cluster, seed):
        self.cluster, self.rng = cluster, Random(seed)
        #: The index of each write, in order, and the writes that can be retried.
        self.indexes, self.sent, self.transcript = [], [], []

    def ask(self, line, body=b"", headers=None, node=""):
        began = self.cluster.world.now
        reply = self.cluster.request(line, body, headers, node or self.rng.choice("ab"))
        is_prompt = self.cluster.world.now - began < PROMPT
        self.transcript.append((f"{reply.status} {is_prompt=}", reply.body.decode()))
        return reply

    def write(self, *request, node=""):
        reply = self.ask(*request, node=node)
        if reply.status == 200:
            content = reply.content
            self.indexes.append(int(content.get("index") or revision_of(content)))

    def known_index(self):
        return self.rng.choice(self.indexes[-4:])

    def key(self):
        return self.rng.choice(["k/1", "k/2"])

    def value(self):
        return f"v{len(self.transcript)}"

    # The steps.

    def write_and_read_locally(self):
        key, node = self.key(), self.rng.choice("ab")
        self.write(f"PUT /key/{key}?forward", self.value().encode(), node=node)
        self.ask("GET /key?prefix=k/&level=local", node=node)

    def write_conditionally(self):
        condition = {"If-Match": f'"{self.known_index()}"'}
        self.write(f"PUT /key/{self.key()}?forward", self.value().encode(), condition)

    def read(self):
        level = self.rng.choice(["linearizable", "lease", "weak", "strong"])
        self.ask(f"GET /key?prefix=k/&level={level}")

    def write_once(self):
        value = self.value()
        headers = {"Idempotency-Key": value, "Hraftd-Since": self.known_index()}
        self.sent.append((f"PUT /key/{self.key()}?forward", value.encode(), headers))
        self.write(*self.sent[-1])

    def write_once_after_another_node(self):
        """Name an index that a follower has received, but has not applied yet."""
        for node in "aba":
            value = self.value()
            headers = {"Idempotency-Key": value, "Hraftd-Since": self.indexes[-1]}
            self.write("PUT /key/k/1?forward", value.encode(), headers, node=node)

    def retry(self):
        self.ask(*self.rng.choice(self.sent))

    def write_with_a_late_attempt(self, later_writes):
        """Hold up a forwarded attempt until its retry and some others have been run."""
        cluster, value, leader = self.cluster, self.value(), self.cluster.leader
        headers = {"Idempotency-Key": value, "Hraftd-Since": self.indexes[-1]}
        attempt = "PUT /key/k/1?forward", value.encode(), headers
        cluster.wait(0.2)
        cluster.network.block(link := (host_of("c"), host_of(leader)))
        late = cluster.begin(*attempt, name="c")
        cluster.wait(0.01)
        self.write(*attempt)
        index = self.indexes[-1]
        for _ in range(later_writes):
            self.write_once()
        cluster.network.unblock(link)
        reply = cluster.finish(late)
        assert reply.status != 200 or reply.content["index"] == index, "it ran twice"
        self.transcript.append((str(reply.status), reply.body.decode()))
        self.ask("GET /key?prefix=k/&level=linearizable")

    def write_from_the_future(self):
        headers = {"Idempotency-Key": "x", "Hraftd-Since": self.indexes[-1] + 1000}
        reply = self.cluster.request("PUT /key/k/1?forward", b"", headers)
        self.transcript.append(
            (str(reply.status), f'"index": {reply.content["index"]}')
        )

    def put(self):
        self.write(*etcd("kv/put", key=self.key(), value=self.value(), prev_kv=True))

    def read_the_past(self):
        self.ask(*etcd("kv/range", key=self.key(), revision=self.known_index()))

    def watch(self):
        line = f"GET /watch?prefix=k/&after={self.known_index()}"
        watch = self.cluster.begin(line, name=self.rng.choice("ab"))
        self.cluster.wait(0.05)
        self.write_once()
        self.cluster.wait(0.05)
        watch.transport.abortConnection()
        events = re.findall(r"^(?:data|event): .*", watch.received.decode(), re.M)
        self.transcript.append((watch.received[:12].decode(), "\n".join(events)))

    def elect(self):
        self.cluster.elect(self.rng.choice("ab"))

    def restart(self):
        self.cluster.succeed("POST /snapshot", name=self.rng.choice("ab"))
        self.cluster.restart()
        # A snapshot holds no history, so later steps name later indexes.
        for step in [self.write_once, self.put] * 2:
            step()

    def run(self):
        """Return the transcript, with each index replaced by the writes up to it."""
        self.write("PUT /key/k/1?forward", b"first")
        self.put()
        self.write_once()
        steps = [
            *(self.write_and_read_locally, self.write_conditionally, self.read),
            *(self.write_once, self.retry, self.write_from_the_future),
            *(self.put, self.read_the_past, self.watch),
            self.write_once_after_another_node,
        ] * 3
        steps += [self.elect, self.elect, self.restart]
        steps += [
            partial(self.write_with_a_late_attempt, later_writes)
            for later_writes in (0, 2 * RECENT, 2 * REMEMBERED)
        ]
        for step in [*self.rng.sample(steps, len(steps)), self.put]:
            step()
        assert self.indexes == sorted(set(self.indexes))

        def position(match):
            return f"#{bisect_right(self.indexes, int(match[0]))}"

        return [
            (summary, INDEX.sub(position, NOISE.sub("", spaced(text))))
            for summary, text in self.transcript
        ]


def revision_of(content):
    return content["header"]["revision"]


def spaced(text):
    """Return JSON with the same spacing, whichever API has written it."""
    return json.dumps(json.loads(text)) if text.startswith("{") else text


def restore_with_a_bump(cluster):
    """Raise the indexes that clients see, but not those of the log."""
    backup = cluster.succeed("GET /backup").body
    cluster.succeed(f"POST /restore?forward&bump_index={FAR}", backup)
    cluster.wait(1)


def share_entries(cluster):
    """Move the two apart by a little, so that a confused index is still plausible."""
    request = etcd("kv/put", key="other")
    exchanges = [cluster.begin(*request, name="a") for _ in range(40)]
    replies = [cluster.finish(each).content for each in exchanges]
    log = cluster.nodes["a"].server.status()
    assert max(int(revision_of(each)) for each in replies) > log.last_log_index


def import_from_etcd(cluster):
    cluster.import_snapshot(FAR, b"")


def probe_attempts(probes, tuning):
    """Look for attempts that reach the leader at each age of their idempotency key."""

    def is_stale(attempts, since):
        return since < attempts._store.client_index(attempts._recent_from)

    def is_forgotten(attempts, since):
        return since < attempts._store.idempotency_table.forgotten_index

    def is_known(attempts, keys):
        return attempts._store.idempotency_table.find(keys[0]) is not None

    ages = {
        "a recent key": lambda it, keys, _: keys[0] in it._recent,
        "an older key": lambda it, keys, at: is_stale(it, at) and is_known(it, keys),
    }
    if tuning is SMALL:
        ages["a forgotten key"] = lambda it, _, at: is_forgotten(it, at)
    probes.watch(Attempts, "_are_new", ages)


@pytest.mark.parametrize("tuning", [DEFAULT_TUNING, SMALL], ids=["roomy", "full"])
@pytest.mark.parametrize(
    "origin", [restore_with_a_bump, share_entries, import_from_etcd]
)
def test_history_has_the_same_outcomes_as_in_a_new_cluster(tmp_path, origin, tuning):
    seed = f"{SEED} {origin.__name__} {tuning is SMALL}"
    with running(tmp_path / "new", "abc", tuning) as cluster:
        expected = History(cluster, seed).run()
    is_offline = origin is import_from_etcd
    options = {"prepare": origin} if is_offline else {}
    directory = tmp_path / "renumbered"
    with running(directory, "abc", tuning, **options) as cluster, probing() as probes:
        if not is_offline:
            origin(cluster)
        probe_attempts(probes, tuning)
        history = History(cluster, seed)
        assert history.run() == expected
        # An import moves the indexes of the log too.
        entries = cluster.nodes["a"].server.status().last_log_index % FAR
        probes.record("shifted indexes", history.indexes[-1] > entries)
