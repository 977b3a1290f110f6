"""Reads a node's audit log and its metrics."""

import json
from functools import cache
from typing import Any

from prometheus_client.parser import text_string_to_metric_families
from twisted.internet.task import Clock

from hraftd.node.kv.store import KeyValueStore
from hraftd.node.web.access.audit import AuditLog
from hraftd.server.monitoring.slowness import SlowPart, Symptom
from tests.tools.sites import FakePeerStats, build_gateway, build_site
from tests.web import ME, Browser, OneNode, ScriptedServer
from tests.web.secure import Connection, Directory, SecureNodes, request


class Audited:
    """A single-node cluster whose audit log is kept in memory."""

    def __init__(self, *, is_secure: bool = False) -> None:
        self.text: list[str] = []
        self.directory = Directory(app="write:app/") if is_secure else None
        self.node = OneNode(Clock())
        self.node.site = build_site(
            self.node.gateway,
            self.node.server,
            self.node.clock,
            security=self.directory,
            audit=AuditLog(self.text.append, lambda: 3),
        )

    def send(self, data: bytes) -> list[dict[str, Any]]:
        """Send bytes, close the connection, and return the new audit lines."""
        self.text.clear()
        connection = Connection(self.node)
        connection.send(data)
        connection.lose()
        return [json.loads(text) for text in self.text]

    def ask(self, line: str, *more: Any) -> dict[str, Any]:
        """Send a request built by :func:`request`; return its only audit line."""
        [found] = self.send(request(line, *more))
        return found


@cache
def families() -> dict[str, Any]:
    """Return, by name, the metrics of a three-node leader and of a secure node."""
    clock = Clock()
    server = ScriptedServer(leader=ME, role="leader")
    server.slow = (SlowPart(Symptom.SLOW_LINK, "node1", 7.0, "it is slow"),)
    gateway = build_gateway(server, KeyValueStore(), clock)
    waiting = {"node1": 1024, "node2": 0}
    site = build_site(gateway, server, clock, peers=FakePeerStats(unanswered=waiting))
    browser = Browser(site, clock)
    # The first request is only counted in the response to the second.
    browser.start("GET", "/metrics")
    answer = browser.start("GET", "/metrics").result
    _, secure = SecureNodes(insecure_too=True).nodes[0].site.metrics.exposition("")
    return {
        family.name: family
        for text in (secure, answer.body)
        for family in text_string_to_metric_families(text.decode())
    }


def served() -> dict[str, str]:
    """Return the type of each hraftd metric, keyed by its name and labels."""
    return {written(family): family.type for family in our_families()}


def written(family: Any) -> str:
    name = family.name
    if family.type == "counter":
        name += "_total"
    labels = [*dict.fromkeys(label for one in family.samples for label in one.labels)]
    labels = [label for label in labels if label != "le"]
    return name + ("{" + ", ".join(labels) + "}" if labels else "")


def our_families() -> list[Any]:
    return [one for name, one in families().items() if name.startswith("hraftd_")]
