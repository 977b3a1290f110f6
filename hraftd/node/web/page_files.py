"""The static files of a node's status page, stored in ``hraftd/node/web/page``."""

from __future__ import annotations

from pathlib import Path

DIRECTORY = Path(__file__).with_name("page")

#: The media types of the files, by suffix.
KINDS = {
    ".css": b"text/css; charset=utf-8",
    ".html": b"text/html; charset=utf-8",
    ".js": b"text/javascript; charset=utf-8",
    ".svg": b"image/svg+xml",
}
