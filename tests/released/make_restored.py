"""
Makes ``restored.zip``: the data that versions from 0.3.0 on can store.

Run it like ``make.py``, in a checkout of that version. It takes over a minute, because
a node waits that long before it makes its reserve::

    PYTHONPATH=. python .../tests/released/make_restored.py .../tests/released/VERSION

The archive holds:

``secure/``, ``data/``
    The directories of a secure node that was restored from the backup of a longer log,
    so that its indexes have an offset. It has etcd keys with leases, and writes of two
    users under one idempotency key, both in its snapshot and in the log after that.
``third.backup``
    A backup of all that.
``expected.json``
    The ``admin`` with the password, the last ``index``, the ``etcd`` keys
    and ``leases`` as etcd's API returned them, and the ``retries`` with their answers.
"""

import json
import shutil
import ssl
import subprocess
import sys
import time
from base64 import b64encode
from contextlib import closing, suppress
from http.client import HTTPSConnection
from pathlib import Path
from tempfile import TemporaryDirectory

TEN_YEARS = 315_360_000


def b64(data):
    return b64encode(data).decode()


def ask(port, secure, user, method, path, body=None, token=None):
    """Send a request to a secure node, and return the body of its successful answer."""
    headers = {"Authorization": f"Basic {b64(user.encode())}"}
    if token is not None:
        headers["Idempotency-Key"] = token
    if isinstance(body, dict):
        body = json.dumps(body)
    context = ssl.create_default_context(cafile=secure / "ca.pem")
    connection = HTTPSConnection("localhost", port, timeout=30, context=context)
    with closing(connection):
        connection.request(method, path, body, headers)
        answer = connection.getresponse()
        content = answer.read()
    assert answer.status == 200, (method, path, answer.status, content)
    return content


class SecureNode:
    """A cluster of one, whose administrator sends the requests by default."""

    PORT = 11900

    def __init__(self, secure, data_dir):
        self._secure = secure
        self.admin = "admin:" + (secure / "admin.password").read_text().strip()
        self._process = subprocess.Popen(
            [
                *(sys.executable, "-m", "hraftd", "--id", "node0", "--secure", secure),
                *("--haddr", f"localhost:{self.PORT}", "--raddr", "localhost:12900"),
                *("--snapshot-trailing", "1", data_dir),
            ]
        )
        while True:
            with suppress(OSError, AssertionError):
                self.ask("GET", "/readyz")
                return
            time.sleep(0.1)

    def ask(self, method, path, body=None, user=None, token=None):
        user = user or self.admin
        return ask(self.PORT, self._secure, user, method, path, body, token)

    def etcd(self, method, **fields):
        return json.loads(self.ask("POST", f"/v3/{method}", fields))

    def close(self):
        self._process.terminate()
        self._process.wait()


def command(*arguments):
    line = [sys.executable, "-m", "hraftd", *arguments]
    return subprocess.run(line, check=True, capture_output=True, text=True).stdout


def write_all_kinds(node, name, users):
    """Write etcd keys and idempotent writes; return the lease and the retries."""
    prefix = name.encode()
    lease = node.etcd("lease/grant", TTL=TEN_YEARS)["ID"]
    for value in (b"first", b"second"):
        node.etcd("kv/put", key=b64(prefix + b"/twice"), value=b64(value))
    node.etcd("kv/put", key=b64(prefix + b"/\xff\x00"), value=b64(b"\xfe\n\x00"))
    for key in (b"/leased", b"/leased/too"):
        node.etcd("kv/put", key=b64(prefix + key), value=b64(b"held"), lease=lease)
    retries = []
    for user in users:
        path = f"/key/app/{name}/{user.partition(':')[0]}"
        answer = node.ask("PUT", path, "1", user, token=name)
        retries.append([user, path, name, json.loads(answer)])
    return lease, retries


def main():
    """Restore a backup into a new cluster, and write to that."""
    [version] = sys.argv[1:]
    with TemporaryDirectory() as scratch:
        folder = Path(scratch, "restored")
        folder.mkdir()
        secure = folder / "secure"
        command("secure", secure)
        users = [
            command("user", secure, name, "write:app/").strip()
            for name in ("anna", "ben")
        ]
        with closing(SecureNode(secure, Path(scratch, "lost"))) as node:
            for number in range(50):
                node.ask("PUT", "/key/app/count", str(number))
            backup = node.ask("GET", "/backup")
        with closing(SecureNode(secure, folder / "data")) as node:
            node.ask("POST", "/restore", backup)
            first_lease, retries = write_all_kinds(node, "snapshot", users)
            node.ask("POST", "/snapshot", "")
            second_lease, more = write_all_kinds(node, "log", users)
            everything = node.etcd("kv/range", key=b64(b"\0"), range_end=b64(b"\0"))
            expected = {
                "admin": node.admin,
                "index": int(everything["header"]["revision"]),
                "etcd": everything["kvs"],
                "leases": {"snapshot": first_lease, "log": second_lease},
                "retries": retries + more,
            }
            while not (folder / "data" / "hraftd.sqlite3-reserve").exists():
                time.sleep(1)
        # A backup takes a snapshot, so a copy of the node makes it.
        copy = shutil.copytree(folder / "data", Path(scratch, "copy"))
        with closing(SecureNode(secure, copy)) as node:
            (folder / "third.backup").write_bytes(node.ask("GET", "/backup"))
        (folder / "expected.json").write_text(json.dumps(expected), "utf-8")
        shutil.make_archive(str(Path(version, "restored")), "zip", folder)


if __name__ == "__main__":
    main()
