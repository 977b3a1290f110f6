"""Members with etcd's flags that run different releases."""

import shutil
import subprocess
from typing import TYPE_CHECKING

from tests.etcd_api.etcd_files import database, key_value, log, position, restore
from tests.integration.lifecycle import members_file
from tests.tools.nodes import until_caught_up, write
from tests.tools.processes import DEADLINE, command, environment

if TYPE_CHECKING:
    from pathlib import Path

    from tests.tools.nodes import ProcessCluster


class Members:
    """Two members with etcd's flags, each of which runs either release."""

    def __init__(self, processes: ProcessCluster, released: Path) -> None:
        self.nodes = [processes.prepare(name) for name in "ab"]
        self.older = {"PYTHONPATH": str(released.parent)}
        self.urls = {node.id: f"http://{node.raft}" for node in self.nodes}
        for node in self.nodes:
            node.line = [
                command("hraftd-etcd"),
                *("--name", node.id, "--data-dir", str(node.data_dir)),
                *("--listen-client-urls", f"http://{node.http}"),
                *("--listen-peer-urls", self.urls[node.id]),
                *("--initial-cluster", ",".join(map("=".join, self.urls.items()))),
            ]

    def start(self, older: str) -> int:
        """Start the members, these with the previous release; return a new index."""
        for node in self.nodes:
            node.environment = self.older if node.id in older else {}
            node.launch()
        return write(self.nodes, started="").content["index"]

    def stop(self) -> None:
        until_caught_up(self.nodes)
        for node in self.nodes:
            assert node.ask("POST", "/snapshot").status == 200
        for node in self.nodes:
            node.kill()

    def import_snapshot(self, revision: int, bump: int) -> None:
        items = {position(revision): key_value(b"k", revision)}
        if bump:
            items[position(revision + bump)] = b""
        for node in self.nodes:
            shutil.rmtree(node.data_dir, ignore_errors=True)
            restore(node.data_dir, database(key=items), log(self.urls))

    def recover_copies(self, copies: Path, older: str) -> None:
        for node in self.nodes:
            shutil.rmtree(node.data_dir)
            shutil.copytree(copies / node.id, node.data_dir)
            line = "recover", "--yes", node.data_dir, members_file(copies, self.nodes)
            variables = environment(self.older if node.id in older else {})
            subprocess.run(
                [command("hraftd"), *line], env=variables, check=True, timeout=DEADLINE
            )
