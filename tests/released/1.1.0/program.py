"""
A program that uses what the manual of 1.1.0 added: a mirror's cache, and ``tls``.

``python program.py ADDRESS SECURE USER``, for a node of a secure cluster.
"""

import logging
import socket
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

from hraftd import Client

ADDRESS, SECURE, USER = sys.argv[1:]

#: What 1.1.0 saved for a mirror of ``app/``, in the cluster of ``data.zip``.
SAVED = (
    b"hraftd mirror cache 1 86e42967\n"
    b'{"prefix":"app/","cluster":"71227619-ceb7-4b6f-8bf5-27395a0f13dd","index":4,'
    b'"keys":{"app/color":"blue"}}\n'
)


def mirror_during_an_outage(cache):
    with (
        Client([DOWN], timeout=0.2, tls=False) as client,
        client.mirror("app/", cache=cache) as mirror,
    ):
        assert not mirror.is_current
        return dict(mirror)


# Starting from a cache logs a warning.
logging.getLogger("hraftd").setLevel(logging.ERROR)

with TemporaryDirectory() as folder, socket.socket() as unused:
    unused.bind(("127.0.0.1", 0))
    # A cache serves only the addresses that it was written for.
    DOWN = f"127.0.0.1:{unused.getsockname()[1]}"
    old, new = Path(folder, "old"), Path(folder, "new")
    old.touch(0o600)
    old.write_bytes(SAVED)
    with (
        Client([ADDRESS, DOWN], secure=SECURE, timeout=30) as client,
        client.mirror("app/", cache=new) as mirror,
    ):
        keys = dict(mirror)
    assert list(keys.values()) == ["blue"]
    assert mirror_during_an_outage(old) == mirror_during_an_outage(new) == keys
