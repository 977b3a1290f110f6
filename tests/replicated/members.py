"""Real members of a replicated class in the test's process, and their callers."""

import json
import subprocess
import sys
from contextlib import ExitStack, closing
from http.client import HTTPConnection
from urllib.request import Request, urlopen

import pytest

from hraftd.replicated import Member
from tests.replicated.bank import Bank
from tests.tools.ports import free_port
from tests.tools.processes import DEADLINE, ROOT, until

ANY_PORT = {"haddr": "127.0.0.1:0", "raddr": "127.0.0.1:0"}


class Members:
    """Starts members, and restarts them at the same addresses."""

    def __init__(self, folder, stack, log):
        self.folder, self._stack, self.log = folder, stack, log
        self.addresses, self._running = {}, {}

    def start(self, cls, name, *join, wait=True, **options):
        self.stop(name)
        ports = {kind: f"127.0.0.1:{free_port()}" for kind in ANY_PORT}
        options = self.addresses.setdefault(name, ports) | options
        targets = [member.address for member in join]
        member = Member(cls, id=name, data=self.folder / name, join=targets, **options)
        self._running[name] = self._stack.enter_context(member)
        if wait:
            member.wait(bool, DEADLINE)
        return member

    def stop(self, name):
        if name in self._running:
            self._running.pop(name).__exit__()

    def cluster(self, *classes, **options):
        first = self.start(classes[0], "a", **options)
        others = [
            self.start(cls, name, first, **options)
            for cls, name in zip(classes[1:], "bc", strict=False)
        ]
        until(lambda: voters(first) == len(classes), "all are voters")
        for member in (first, *others):
            # A member has announced its commands by the time its first call returns.
            member.call(Bank.clear_notes)
        return first, *others


@pytest.fixture
def members(tmp_path, caplog, monkeypatch):
    monkeypatch.setattr("hraftd.node.node.CLAIM_WAIT_SECONDS", 0)
    with ExitStack() as stack:
        yield Members(tmp_path, stack, caplog)


def status(member):
    with urlopen(f"http://{member.address}/status") as response:
        return json.load(response)


def voters(member):
    return sum(each["suffrage"] == "voter" for each in status(member)["members"])


def snapshot(member):
    urlopen(Request(f"http://{member.address}/snapshot", method="POST")).close()


def until_checkpoint(member):
    journal = member._node.gateway.store.journal
    end = journal.end
    until(lambda: journal.start >= end, "a checkpoint covers all calls")


def hraftd(*words):
    line = [sys.executable, "-m", "hraftd", *map(str, words)]
    return subprocess.run(line, cwd=ROOT, capture_output=True, text=True)


def run_python(program):
    line = [sys.executable, "-c", program]
    return subprocess.check_output(line, cwd=ROOT, text=True, timeout=DEADLINE)


def post(member, path, body="", key=None, **headers):
    if key is not None:
        headers["Idempotency-Key"] = key
    with closing(HTTPConnection(member.address, timeout=DEADLINE)) as connection:
        connection.request("POST", path, body, headers)
        response = connection.getresponse()
        return response.status, json.load(response)


def started(cls, **options):
    return Member(cls, data=None, **ANY_PORT, **options)
