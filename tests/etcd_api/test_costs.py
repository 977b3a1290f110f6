"""The overhead of the etcd API while unused, and its metrics and audit lines."""

import json
import subprocess
import sys

import pytest

from tests.etcd_api import WithNode, b64, kv
from tests.tools.processes import ROOT
from tests.web import http_figures
from tests.web.monitoring import Audited
from tests.web.secure import request


class CostTests(WithNode):
    def test_etcd_api_is_not_initialised_until_its_first_request(self) -> None:
        """There are no objects, timers or watched prefixes."""
        self.node.site.prepare()
        root = self.node.site.root
        timers = len(self.clock.getDelayedCalls())
        prefixes = self.node.store.history.prefixes
        assert self.browser.start("GET", "/key/a").called
        assert "etcd" not in vars(root)
        assert not prefixes.lengths
        assert len(self.clock.getDelayedCalls()) == timers
        self.response_to("kv/put", **kv("a"))
        assert "etcd" in vars(root)

    def test_request_metrics_are_labelled_only_with_known_paths(self) -> None:
        for _ in range(3):
            self.response_to("kv/put", **kv("a"))
        self.ask("kv/none")
        counted = {
            (sample.labels["route"], sample.labels["status"]): sample.value
            for family in http_figures(self.node.site)
            for sample in family.samples
            if sample.name == "hraftd_http_requests_total" and sample.value
        }
        assert counted == {("/v3/kv/put", "200"): 3, ("other", "501"): 1}


#: Sends requests that load all routes, and prints whether this API was imported.
PROGRAM = """
import sys
from twisted.internet.task import Clock
from tests.web import Browser, OneNode

def imported():
    names = {"hraftd.node.etcd_api.api", "hraftd.node.etcd_api.wire"}
    return len(names & sys.modules.keys())

clock = Clock()
site = OneNode(clock).site
site.prepare()
browser = Browser(site, clock)
for path in "/status", "/key", "/metrics", "/nothing":
    assert browser.start("GET", path).called
print(imported())
browser.start("GET", "/version")
print(imported() > 1)
"""


@pytest.mark.medium
def test_etcd_modules_are_not_imported_until_the_first_etcd_request() -> None:
    done = subprocess.run(
        [sys.executable, "-c", PROGRAM],
        cwd=ROOT,
        capture_output=True,
        text=True,
        check=True,
        timeout=60,
    )
    assert done.stdout.split() == ["0", "True"]


def line_of(audited: Audited, method: str, fields: object) -> dict | None:
    lines = audited.send(request(f"POST /v3/{method}", None, json.dumps(fields)))
    assert len(lines) <= 1
    return lines[0] if lines else None


def test_writes_are_audited_and_reads_are_not() -> None:
    audited = Audited()
    a_range = {"key": b64("a"), "range_end": b64("b")}
    put = line_of(audited, "kv/put", kv("a"))
    assert (put["keys"], put["outcome"]) == (["etcd/key/a"], "done")
    assert put["index"] == audited.node.store.get("etcd/key/a").index
    deleted = line_of(audited, "kv/deleterange", a_range)
    assert (deleted["keys"], deleted["ranges"]) == ([], [["etcd/key/a", "etcd/key/b"]])
    never = {"key": b64("a"), "version": 7}
    txn = {"compare": [never], "success": [{"request_put": kv("a")}]}
    assert line_of(audited, "kv/txn", txn)["outcome"] == "condition failed"
    granted = line_of(audited, "lease/grant", {"TTL": 5, "ID": 9})
    assert granted["keys"] == ["etcd/lease/9"]
    for method, fields in (
        ("kv/range", a_range),
        ("kv/txn", {"compare": [never]}),
        ("lease/leases", {}),
    ):
        assert line_of(audited, method, fields) is None


A_KEY = {"key": b64("a")}
A_RANGE = A_KEY | {"range_end": b64("b")}


@pytest.mark.parametrize(
    ("method", "fields", "keys", "ranges"),
    [
        ("kv/put", A_KEY, ["etcd/key/a"], []),
        ("kv/range", A_KEY, ["etcd/key/a"], []),
        ("kv/deleterange", A_RANGE, [], [["etcd/key/a", "etcd/key/b"]]),
        ("kv/range", A_RANGE, [], [["etcd/key/a", "etcd/key/b"]]),
    ],
)
def test_denied_request_is_audited_with_the_key_or_range_that_it_asked_for(
    method: str, fields: dict, keys: list, ranges: list
) -> None:
    audited = Audited(is_secure=True)
    line = audited.ask(f"POST /v3/{method}", "app", json.dumps(fields))
    assert (line["outcome"], line["status"]) == ("refused", 403)
    assert (line["keys"], line.get("ranges", [])) == (keys, ranges)


def test_failed_login_is_written_to_the_audit_log() -> None:
    guess = {"name": "app", "password": "guess"}
    line = line_of(Audited(is_secure=True), "auth/authenticate", guess)
    assert (line["user"], line["outcome"]) == (None, "refused")
    assert "guess" not in json.dumps(line)
