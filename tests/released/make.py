"""
Creates the folder for a released version: its interfaces and its stored data.

Run it once in a checkout of that version, with the Python in which it is installed.
Also pass any names that the documents mention only in prose::

    PYTHONPATH=. python .../tests/released/make.py .../tests/released/VERSION NAME...

To find those names, start from the previous release's ``offered.json``. Also run
``make_formats.py``, ``make_clusters.py``, ``make_zones.py``, ``make_course.py``,
``make_revisions.py``, ``make_members.py``, ``make_accounts.py`` and
``make_history.py``, and write a ``program.py`` that uses what the version's manual
added.

A single node is run as a user would run it, and written to over HTTP. The other members
never run, so they are written straight into its log by that version's own code.

``offered.json`` is described in ``offered.py``. ``data.zip`` holds:

``killed/``
    The data directory of a killed process. Its snapshot has members of every kind, and
    a part of a backup that is being restored. From 0.7.0 on, its database is paired
    with its write-ahead log.
``stopped/``
    The same directory later, when node0 is the only member and was stopped.
``first.backup``
    The one that is being restored there.
``second.backup``
    What the cluster held when half of that was written.
``expected.json``
    Each key with its value and index, at the end, and writes to be sent again with the
    answers that they got.
``secure/``, ``secured/``
    From 0.2.0 on: the directory that makes a cluster secure, and the data directory of
    its node. The user in ``expected.json`` may write ``app/``. From 1.3.0 on, a dead
    client holds one of the two slots of the semaphore ``locks/gpus``.
``app.crt``, ``app.key``
    From 0.6.0 on: a client certificate of that user, and its key.
"""

import json
import os
import re
import shutil
import socket
import subprocess
import sys
import time
from contextlib import ExitStack, closing, suppress
from http.client import HTTPConnection
from pathlib import Path
from tempfile import TemporaryDirectory

import offered

from hraftd.raft.configuration import Configuration, Server, Suffrage
from hraftd.raft.messages import Entry, HardState
from tests.web.monitoring import served

try:
    from hraftd.storage.database import Database
except ImportError:
    from hraftd.database import Database

HTTP, RAFT = 11900, 12900
#: The Raft ports of the other members. This script listens there, but never responds.
OTHERS = range(12901, 12905)
SEVERAL_PIECES = 1100
ODD = {
    "a/b//c": "slashes",
    "ключ/鍵/🔑": "значение 値 🎁",
    "line\nend": "two\nlines\n",
    "nul\0": "\0",
    " space ": " ",
    '"quoted" \\': '{"json": "\\n"}',
    "%2F?&=#": "%",
    "e\u0301\u2028\ufeff": "\u2029\uffff\U0010ffff",
    "empty": "",
    "long": "0123456789" * 900,
}

#: Takes a slot for ten years, and exits without releasing it.
HOLDS_A_SLOT = """
import os, sys
from hraftd import Client

client = Client(sys.argv[1], secure=sys.argv[2], timeout=60)
with client.semaphore("locks/gpus", limit=2, previous_limit=1, ttl=315360000):
    os._exit(0)
"""


def ask(method, path, body=None, **headers):
    """Send a request, which must succeed, and return the response body."""
    with closing(HTTPConnection("localhost", HTTP, timeout=30)) as connection:
        if isinstance(body, dict):
            body = json.dumps(body)
        names = {name.replace("_", "-"): value for name, value in headers.items()}
        connection.request(method, path, body, names)
        answer = connection.getresponse()
        content = answer.read()
    assert answer.status == 200, (method, path, answer.status, content)
    return content


def leads():
    """Return whether the node answers and can write."""
    with suppress(OSError):
        return json.loads(ask("GET", "/status"))["role"] == "leader"
    return False


def command(*arguments, folder=None):
    line = [sys.executable, "-m", "hraftd", *arguments]
    environment = {**os.environ, "PYTHONPATH": os.getcwd()}
    return subprocess.check_output(line, text=True, cwd=folder, env=environment)


def start(data_dir):
    """Start a node, and return its process once it is the leader."""
    process = subprocess.Popen(
        [
            *(sys.executable, "-m", "hraftd", "--id", "node0"),
            *("--haddr", f"localhost:{HTTP}", "--raddr", f"localhost:{RAFT}"),
            *("--snapshot-trailing", "22", data_dir),
        ]
    )
    while not leads():
        time.sleep(0.1)
    return process


def write_others(data_dir):
    """Add members of every kind and remove two, with one entry per change."""
    addresses = [f"localhost:{port}" for port in OTHERS]
    node0 = Server("node0", f"localhost:{RAFT}", f"localhost:{HTTP}")
    node1 = Server("node1", addresses[0], "localhost:11901")
    node2 = Server("node2", addresses[1], "localhost:11902")
    copy = Server("copy", addresses[2], "", Suffrage.NONVOTER)
    late = Server("[::1]:4", addresses[3], "", Suffrage.LEARNER)
    database = Database(data_dir, "node0")
    stored = database.open()
    index, term = stored.entries[-1].index, stored.hard_state.current_term
    members = (
        (node0, node1),
        (node0, node1, node2),
        (node0, node1, node2, copy),
        (node0, node1, node2, copy, late),
        (node0, node1, copy, late),
        (node0, copy, late),
    )
    entries = [
        Entry(number, term, Configuration(servers))
        for number, servers in enumerate(members, index + 1)
    ]
    # Make the log look like that of a node that has joined.
    state = HardState(term, stored.hard_state.voted_for, votes_from=1)
    database.write(state, entries, None)
    database.close()


def write_all_kinds(name):
    """Write an entry of each kind; return the retries and their responses."""
    ask("POST", "/key", {f"{name}/{key}": value for key, value in ODD.items()})
    ask("POST", "/key", {f"{name}/a": "1", f"{name}/b": "2", f"{name}/gone": ""})
    ask("PUT", f"/key/{name}/single", "one")
    ask("PUT", f"/key/{name}/ten-years?ttl=315360000", "a lock")
    ask("POST", "/key?ttl=0.2", {f"{name}/soon": "1", f"{name}/sooner": "2"})
    ask("DELETE", f"/key/{name}/gone")
    conditions = [
        {"key": f"{name}/a", "exists": True},
        {"key": f"{name}/nobody", "exists": False},
        {"key": f"{name}/b", "value": "2"},
        {"key": f"{name}/b", "index": 1},
    ]
    then = [{"set": f"{name}/never", "value": ""}]
    otherwise = [
        {"get": f"{name}/a"},
        {"delete": f"{name}/a"},
        {"set": f"{name}/txn", "value": "ключ"},
        {"set": f"{name}/txn-ttl", "value": "1", "ttl": 315360000},
    ]
    ask("PUT", f"/key/{name}/b", "3", If_None_Match='"1"')
    retries = []
    for method, path, body in (
        ("PUT", f"/key/{name}/token", "1"),
        ("PUT", f"/key/{name}/token-ttl?ttl=315360000", "1"),
        ("DELETE", f"/key/{name}/token", None),
        ("POST", "/txn", {"if": conditions, "then": then, "else": otherwise}),
    ):
        token = f"{name}-{len(retries)}"
        answer = ask(method, path, body, Idempotency_Key=token)
        retries.append([method, path, body, token, json.loads(answer)])
    while b"/soon" in ask("GET", f"/key?prefix={name}/soon"):
        time.sleep(0.1)
    return retries


def pieces_of(backup):
    """Split a backup into its header and its chunks."""
    position = backup.index(b"\n", backup.index(b"\n") + 1) + 1
    parts = [backup[:position]]
    while position < len(backup):
        end = position + 4 + int.from_bytes(backup[position : position + 4], "big")
        parts.append(backup[position:end])
        position = end
    return parts


def keys():
    """Return each key, its value and its index."""
    found, after = [], ""
    while True:
        page = json.loads(ask("GET", f"/key?limit=1000{after}"))
        found += [[each["key"], each["value"], each["index"]] for each in page["keys"]]
        if not page["more"]:
            return found
        assert found[-1][0].isascii()
        after = f"&after={found[-1][0]}"


def offer(names):
    """Return what this version offers, while its node runs."""
    overview = command("--help")
    commands = {"", *re.findall(r"^  hraftd ([a-z-]+)", overview, re.MULTILINE)}
    return {
        "names": offered.promised(Path("docs"), names),
        "options": {name: offered.options(name) for name in sorted(commands)},
        "etcd flags": offered.etcd_flags(),
        "tools": offered.tools(Path("docs")),
        "simulator kinds": offered.simulator_kinds(Path("docs")),
        "metrics": served(),
        "api": json.loads(ask("GET", "/openapi.json")),
    }


def make_secure(folder):
    """Run the node of a secure cluster once, and return a user with the password."""
    from hraftd.client.blocking import Client

    secure = folder / "secure"
    command("secure", secure)
    user = command("user", secure, "app", "write:app/").strip()
    if "--cert" in offered.options("user"):
        command("user", secure, "--cert", "app", folder=folder)
    address = "--haddr", f"localhost:{HTTP}", "--raddr", f"localhost:{RAFT}"
    line = [sys.executable, "-m", "hraftd", "--id", "node0", *address]
    node = subprocess.Popen([*line, "--secure", secure, folder / "secured"])
    with Client(f"localhost:{HTTP}", secure=secure, timeout=60) as client:
        client.set("app/color", "blue")
    if hasattr(Client, "semaphore"):
        holder = [sys.executable, "-c", HOLDS_A_SLOT, f"localhost:{HTTP}", secure]
        subprocess.run(holder, check=True)
    node.terminate()
    node.wait()
    return user


def main():
    """Run one node through its whole life cycle, and save the results."""
    version, *names = sys.argv[1:]
    with TemporaryDirectory() as scratch, ExitStack() as stack:
        for port in OTHERS:
            stack.enter_context(socket.create_server(("localhost", port)))
        folder = Path(scratch, "data")
        data_dir = folder / "stopped"
        node = start(data_dir)
        many = {f"many/{number:04}": "" for number in range(SEVERAL_PIECES)}
        ask("POST", "/key", many)
        ask("PUT", "/key/first", "1", Idempotency_Key="first")
        backup = ask("GET", "/backup")
        (folder / "first.backup").write_bytes(backup)
        ask("POST", "/restore", backup)
        node.terminate()
        node.wait()
        write_others(data_dir)

        node = start(data_dir)
        first, piece, next_piece, *others = pieces_of(backup)
        assert others
        # This restore never finishes. One chunk of it goes into the snapshot, and one
        # into the log after it.
        restore = socket.create_connection(("localhost", HTTP))
        restore.sendall(
            b"POST /restore HTTP/1.1\r\nHost: localhost\r\n"
            b"Content-Length: %d\r\n\r\n" % len(backup) + first + piece
        )
        # This chunk must precede the next writes, and can take over a second.
        time.sleep(3)
        retries = write_all_kinds("before")
        (folder / "second.backup").write_bytes(ask("GET", "/backup"))
        retries += write_all_kinds("after")
        restore.sendall(next_piece)
        time.sleep(1)
        for name in ("copy", "[::1]:4"):
            ask("DELETE", f"/nodes/{name}")
        node.kill()
        node.wait()
        restore.close()
        shutil.copytree(data_dir, folder / "killed")

        node = start(data_dir)
        ask("GET", "/backup")
        retries += write_all_kinds("last")
        expected = {"keys": keys(), "retries": retries}
        offers = offer(names)
        node.terminate()
        node.wait()
        if "secure" in offers["options"]:
            expected["user"] = make_secure(folder)
        text = json.dumps(expected, ensure_ascii=False)
        (folder / "expected.json").write_text(text, "utf-8")
        shutil.make_archive(str(Path(version, "data")), "zip", folder)
        lines = [
            f' "{kind}": {{\n  '
            + ",\n  ".join(
                f'"{name}": {json.dumps(offers[kind][name])}' for name in offers[kind]
            )
            + "\n }"
            for kind in offers
        ]
        Path(version, "offered.json").write_text("{\n" + ",\n".join(lines) + "\n}\n")


if __name__ == "__main__":
    main()
