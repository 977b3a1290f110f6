r"""
The status page, which shows this node's view of the cluster in a browser.

Its files are in ``hraftd/node/web/page``. They load nothing from other sites and use no
inline scripts, so :data:`POLICY` can forbid both.

**Members.** Only the leader knows when each member was last heard from, and how far
behind that member's log is. A follower fetches this information from the leader over
HTTP. The follower's page shows *not known* if the leader does not respond.

**The diagram** is a timeline with a lane for each member, coloured according to the
member's Raft term. A lane is wide while the member is the leader, and dotted while it
is not responding. Drag the diagram to see earlier events; a node keeps the last 1,000.

**Keys** are listed a hundred at a time, and are at most two seconds out of date. In a
name, an invisible character appears as an escape such as ``\n``, and a leading,
trailing or repeated space as ``␣``. The page asks you to confirm each change. If
someone else has changed the key in the meantime, the change is refused, and you see
both values. Editing a key preserves its TTL and its line endings. After "Perhaps
saved", it is safe to save again. Locks and the keys of ``present`` can only be deleted.
etcd's keys follow hraftd's own, under their real names, and can only be read.

**History.** A key under a kept prefix shows its changes below its value, and a search
for such a prefix offers the changes of all its keys, including deleted ones. *Undo*
shows what it will do, and reverts the whole write.

**Behind a proxy**, each request may reach another node. The page shows the account of
the node that sends it events, and never lists an older state than it has already seen.

The status page gets its data from ``GET /events``, an internal stream whose fields may
change in later versions; programs should use ``GET /status`` and ``GET /nodes``.
Serving ten open pages takes less than 1% of a CPU core. Each open page counts towards
the node's limit on watchers.
"""

from __future__ import annotations

import hashlib
from functools import cache
from typing import TYPE_CHECKING

from attrs import frozen
from werkzeug.exceptions import NotFound

from hraftd.node.web.app import new_app
from hraftd.node.web.page_files import DIRECTORY, KINDS
from hraftd.node.web.parsing.target import query
from hraftd.node.web.responses import begin_events, not_modified, raw_answer
from hraftd.node.web.watching.stream import Stream

if TYPE_CHECKING:
    from hraftd.node.web.connections.request import Request
    from hraftd.node.web.responses import Reply
    from hraftd.node.web.watching.cluster_events import ClusterEvents

#: The Content Security Policy. The browser may load scripts, styles and data only from
#: this node, and text that clients have stored can never become markup.
POLICY = (
    b"default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; "
    b"connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; "
    b"require-trusted-types-for 'script'"
)


@frozen
class _File:
    """A static file used by the status page, held in memory."""

    kind: bytes
    content: bytes
    #: The ETag: a browser that has this version gets a 304.
    tag: bytes


@cache
def _read_files() -> dict[str, _File]:
    """Return the status page's static files, keyed by name."""
    files = {}
    for path in DIRECTORY.iterdir():
        if path.suffix in KINDS:
            content = path.read_bytes()
            tag = b'"%b"' % hashlib.sha256(content).hexdigest()[:16].encode("ascii")
            files[path.name] = _File(KINDS[path.suffix], content, tag)
    return files


class PageAPI:
    """The routes for browsers."""

    app = new_app()

    def __init__(self, events: ClusterEvents) -> None:
        """Load the status page's static files."""
        self._files = _read_files()
        self._events = events

    @app.route("/", methods=["GET"])
    def page(self, request: Request) -> bytes:
        """Serve the status page, or a 404 if the client does not ask for HTML."""
        if b"text/html" not in (request.getHeader(b"accept") or b""):
            raise NotFound
        query(request)
        return self._answer(request, request.getHeader(b"if-none-match"), "index.html")

    @app.route("/page/<segment>", methods=["GET"])
    def file(self, request: Request, segment: str) -> bytes:
        """Serve one of the status page's static files."""
        query(request)
        if segment not in self._files:
            raise NotFound
        return self._answer(request, request.getHeader(b"if-none-match"), segment)

    @app.route("/events", methods=["GET"])
    def events(self, request: Request) -> Stream | bytes:
        """Stream past cluster events, followed by new ones as they happen."""
        query(request)
        self._events.watchers.check_capacity(watches_keys=False)
        begin_events(request)
        if request.method == b"HEAD":
            return b""
        return Stream(self._events.open(request))

    def _answer(self, request: Reply, known: bytes | None, name: str) -> bytes:
        """Respond with a file, or with a 304 if the browser has this version."""
        file = self._files[name]
        request.setHeader(b"ETag", file.tag)
        if known == file.tag:
            return not_modified(request)
        request.setHeader(b"Content-Security-Policy", POLICY)
        request.setHeader(b"X-Content-Type-Options", b"nosniff")
        return raw_answer(request, 200, file.kind, file.content)
