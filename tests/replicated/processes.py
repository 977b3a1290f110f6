"""Members of a replicated class in their own processes, and traffic for them."""

import json
import sys
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from http.client import HTTPException
from itertools import count
from threading import Event, Lock
from xml.parsers.expat import ExpatError
from xmlrpc.client import ResponseError, ServerProxy

from attrs import define, field

from tests.tools.nodes import NodeProcess, leader_among
from tests.tools.ports import free_port
from tests.tools.processes import DEADLINE, PAUSE, until


@define(eq=False)
class RemoteMember(NodeProcess):
    """A process that runs :mod:`tests.replicated.remote_member`."""

    settings: dict = field(factory=dict)
    control_port: int = field(factory=free_port)

    def arguments(self):
        options = {"id": self.id, "data": str(self.data_dir), "join": self.join}
        options |= {"haddr": self.http, "raddr": self.raft, **self.settings}
        module = "tests.replicated.remote_member"
        port = str(self.control_port)
        return [sys.executable, "-m", module, port, json.dumps(options)]

    def attempt(self, name, *arguments):
        """Make one request, and return its outcome and value."""
        try:
            with ServerProxy(f"http://127.0.0.1:{self.control_port}") as proxy:
                return getattr(proxy, name)(*arguments)
        except OSError, HTTPException, ExpatError, ResponseError:
            return "disconnected", None

    def request(self, name, *arguments):
        """Repeat a request until it is answered, and return its value."""

        def answered():
            assert self.is_running, f"{self.id} has ended"
            outcome, value = self.attempt(name, *arguments)
            return outcome == "answered" and [value]

        return until(answered, f"{self.id} answers {name}")[0]


def take_snapshots(members):
    """Return the size of the smallest snapshot, in bytes."""
    answers = [each.ask("POST", "/snapshot", timeout=DEADLINE) for each in members]
    assert [answer.status for answer in answers] == [200] * len(members)
    return min(answer.content["bytes"] for answer in answers)


def until_checkpointed(members):
    """Request a checkpoint, and wait until all of these members have it."""
    position = leader_among(members).request("request_checkpoint")
    until(
        lambda: all(
            member.request("checkpoint_position") >= position for member in members
        ),
        "all members have a new checkpoint",
    )


def assert_no_copy_differs(members):
    for member in members:
        assert "differs" not in member.log


class Traffic:
    """Calls and reads at many members at once, and the history of their outcomes."""

    def __init__(self, pool):
        self._pool, self._threads = pool, []
        self._stopping, self._lock = Event(), Lock()
        #: By tag, the outcome of its call and the position that the call returned.
        self.calls = {}
        #: How often each member has had each outcome, of a ``call`` or a ``read``.
        self.counts = Counter()
        #: The seconds that each answered call took.
        self.latencies = []
        #: The most tags that any answer has shown so far.
        self._highest = 0

    @classmethod
    @contextmanager
    def running(cls):
        with ThreadPoolExecutor(16) as pool:
            traffic = cls(pool)
            try:
                yield traffic
            finally:
                traffic._stopping.set()
        for thread in traffic._threads:
            thread.result()

    def add(self, member, callers=2):
        for step in [self._read, *(self._call for _ in range(callers))]:
            prefix = f"{member.id}{len(self._threads)}"
            self._threads.append(self._pool.submit(self._repeat, step, member, prefix))

    def _repeat(self, step, member, prefix):
        for number in count():
            outcome = step(member, f"{prefix}.{number}")
            # Leave the processor to a member that is starting.
            backoff = 10 if outcome == "disconnected" else 1
            if self._stopping.wait(backoff * PAUSE):
                return

    def _call(self, member, tag):
        began = time.monotonic()
        outcome, position = self.calls[tag] = member.attempt("append", tag)
        if outcome == "answered":
            self.latencies.append(time.monotonic() - began)
        self._record(member, "call", outcome, position)
        return outcome

    def _read(self, member, _):
        least = self._highest
        outcome, length = member.attempt("count_tags")
        assert outcome != "answered" or length >= least, f"stale read at {member.id}"
        self._record(member, "read", outcome, length)
        return outcome

    def _record(self, member, kind, outcome, length):
        with self._lock:
            self.counts[member.id, kind, outcome] += 1
            if outcome == "answered":
                self._highest = max(self._highest, length)

    def wait_for_more(self, members, outcome="answered", times=10):
        """Wait for this many more calls and reads with an outcome on each member."""
        keys = [(m.id, kind, outcome) for m in members for kind in ("call", "read")]
        goals = {key: self.counts[key] + times for key in keys}

        def reached():
            for thread in self._threads:
                if thread.done():
                    thread.result()
            return all(self.counts[key] >= goal for key, goal in goals.items())

        until(reached, f"more requests are {outcome}")

    def verify(self, members):
        """Compare the members' copies with each other, and with the history."""
        tags, *others = [member.request("tags") for member in members]
        assert all(other == tags for other in others), "copies differ"
        positions = {tag: position for position, tag in enumerate(tags, 1)}
        assert len(positions) == len(tags), "a call ran twice"
        assert positions.keys() <= self.calls.keys()
        for tag, (outcome, position) in self.calls.items():
            if outcome == "answered":
                assert positions.get(tag) == position, f"{tag} was lost or moved"
            elif outcome == "failed":
                assert tag not in positions, f"{tag} failed, but ran"
        assert_no_copy_differs(members)
        print("calls:", Counter(outcome for outcome, _ in self.calls.values()))
