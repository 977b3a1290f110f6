"""
One process of a PySyncObj cluster, with a small HTTP API in front of it.

PySyncObj is a library with no client interface, so this is what a user would have to
write: a replicated dictionary served by twisted.web. It implements the part of hraftd's
API that the loads use.

The journal is enabled. It is a memory-mapped file that PySyncObj never syncs, so an
acknowledged write survives a crash of the process but not of the machine.

Run with ``python -m benchmarks.systems.pysyncobj_node HTTP_PORT PORT OTHER_PORT...``.
"""

from __future__ import annotations

import json
import sys
from typing import Any

from pysyncobj import FAIL_REASON, SyncObj, SyncObjConf, replicated
from twisted.internet import reactor
from twisted.web.resource import NoResource, Resource
from twisted.web.server import NOT_DONE_YET, Request, Site

__all__ = ["Keys", "main"]


class Keys(SyncObj):
    """A replicated dictionary."""

    def __init__(self, me: str, others: list[str]) -> None:
        super().__init__(
            me,
            others,
            SyncObjConf(
                journalFile="journal",
                fullDumpFile="dump",
                # Send each entry immediately, as PySyncObj's documentation recommends
                # for low latency. By default entries are sent ten times a second, which
                # would limit one connection to fewer than ten writes a second.
                appendEntriesUseBatch=False,
            ),
        )
        self.values: dict[str, str] = {}

    @replicated
    def set_all(self, pairs: dict[str, str]) -> None:
        """Set these keys."""
        self.values.update(pairs)


class Front(Resource):
    """``POST /key``, ``GET /key/KEY`` and ``GET /status``."""

    isLeaf = True

    def __init__(self, keys: Keys) -> None:
        Resource.__init__(self)
        self._keys = keys

    def render_POST(self, request: Request) -> int:
        """Write the pairs, and respond once they are committed."""
        pairs = json.load(request.content)
        self._keys.set_all(pairs, callback=self._later(request))
        return NOT_DONE_YET

    def render_GET(self, request: Request) -> bytes:
        """Read a key from the local copy, or report the node's status."""
        if request.path == b"/status":
            status = self._keys.getStatus()
            leader = status["leader"] and str(status["leader"])
            return _as_json(
                request,
                {
                    "leader": leader,
                    "term": status["raft_term"],
                    "ready": self._keys.isReady(),
                    "connected": sum(
                        self._keys.isNodeConnected(node)
                        for node in self._keys.otherNodes
                    ),
                },
            )
        key = request.path.rpartition(b"/")[2].decode()
        if key not in self._keys.values:
            return NoResource().render(request)
        return _as_json(request, {key: self._keys.values[key]})

    @staticmethod
    def _later(request: Request) -> Any:
        def answer(error: int) -> None:
            if error != FAIL_REASON.SUCCESS:
                request.setResponseCode(503)
            request.write(_as_json(request, {}))
            request.finish()

        def done(result: object, error: int) -> None:
            # This runs in PySyncObj's thread.
            reactor.callFromThread(answer, error)

        return done


def _as_json(request: Request, content: object) -> bytes:
    body = json.dumps(content).encode()
    request.setHeader(b"Content-Type", b"application/json")
    request.setHeader(b"Content-Length", b"%d" % len(body))
    return body


def main() -> None:
    """Run one node until the process is killed."""
    http, me, *others = sys.argv[1:]
    addresses = [f"127.0.0.1:{port}" for port in others]
    keys = Keys(f"127.0.0.1:{me}", addresses)
    reactor.listenTCP(int(http), Site(Front(keys)), interface="127.0.0.1")
    reactor.run()


if __name__ == "__main__":
    main()
