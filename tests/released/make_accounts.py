"""
Makes ``accounts.zip``: etcd's users and roles, as versions from 1.1.0 on store them.

Run it like ``make_formats.py``::

    PYTHONPATH=. python .../tests/released/make_accounts.py .../tests/released/VERSION

Each data directory belongs to the only member of its cluster. Authentication is
enabled, each password is its user's name, and the user ``app`` may use ``app/``. The
archive holds:

``log/``
    A data directory whose log has the grant of another prefix, ``later/``.
``snapshot/``
    The same directory after a snapshot.
``token``
    A token of ``app``.
"""

import shutil
import sys
from contextlib import ExitStack, contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.integration.etcd_command import EtcdCommandCluster
from tests.integration.etcd_users import enabling, log_in, send
from tests.tools.etcd_json import encoded, prefix
from tests.tools.processes import until


@contextmanager
def running(data_dir):
    """Run ``hraftd-etcd`` on a data directory, and yield its port once it is ready."""
    with TemporaryDirectory() as scratch, ExitStack() as stack:
        cluster = EtcdCommandCluster(Path(scratch), stack)
        cluster.start("a", f"--data-dir={data_dir}", members="a", scheme="http")
        port = cluster.client["a"]
        until(lambda: send(port, "/readyz")[0] == 200, "the node is ready")
        yield port


def main():
    [version] = sys.argv[1:]
    with TemporaryDirectory() as scratch:
        folder = Path(scratch)
        with running(folder / "log") as port:
            for method, fields in enabling("app", "app/"):
                assert send(port, f"/v3/{method}", fields)[0] == 200
            root = log_in(port, "root")
            right = {"permType": "READWRITE", **encoded(prefix("later/"))}
            grant = {"name": "app", "perm": right}
            assert send(port, "/v3/auth/role/grant", grant, root)[0] == 200
            (folder / "token").write_text(log_in(port, "app"))
        shutil.copytree(folder / "log", folder / "snapshot")
        with running(folder / "snapshot") as port:
            assert send(port, "/snapshot", {}, root)[0] == 200
        shutil.make_archive(str(Path(version, "accounts")), "zip", folder)


if __name__ == "__main__":
    main()
