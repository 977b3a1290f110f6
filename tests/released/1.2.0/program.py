"""
A program that uses what the manual of 1.2.0 added: one cache for several clusters.

``python program.py ADDRESS SECURE USER``, for a node of a secure cluster.
"""

import logging
import socket
import sys
from pathlib import Path
from tempfile import TemporaryDirectory
from zlib import crc32

from hraftd import Client

ADDRESS, SECURE, USER = sys.argv[1:]

#: The state that 1.2.0 saves for a mirror of ``app/``, given a value and an address.
STATE = (
    '{"prefix":"app/","cluster":"staging","index":4,"keys":{"app/color":"%s"},'
    '"addresses":["%s"],"credentials":0}\n'
)


def save(path, color, address):
    state = (STATE % (color, address)).encode()
    path.touch(0o600)
    path.write_bytes(b"hraftd mirror cache 1 %08x\n" % crc32(state) + state)


def unreachable_address(unused):
    unused.bind(("127.0.0.1", 0))
    return f"127.0.0.1:{unused.getsockname()[1]}"


def color_during_an_outage(address, cache):
    with (
        Client([address], timeout=0.2, tls=False) as client,
        client.mirror("app/", cache=cache) as mirror,
    ):
        assert not mirror.is_current
        [color] = mirror.values()
        return color


# Starting from a cache logs a warning.
logging.getLogger("hraftd").setLevel(logging.ERROR)

with (
    TemporaryDirectory() as folder,
    socket.socket() as one,
    socket.socket() as two,
    socket.socket() as three,
):
    first, second, third = map(unreachable_address, (one, two, three))
    cache = Path(folder, "cache")
    save(cache, "red", first)
    save(Path(folder, "cache.other1"), "green", second)
    with (
        Client([ADDRESS, third], secure=SECURE, timeout=30) as client,
        client.mirror("app/", cache=cache) as mirror,
    ):
        assert list(mirror.values()) == ["blue"]
    assert Path(folder, "cache.other2").exists()
    colors = [color_during_an_outage(it, cache) for it in (first, second, third)]
    assert colors == ["red", "green", "blue"]
