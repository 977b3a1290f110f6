"""The guide's steps move the data of a real etcd into a new cluster, and back."""

import json
import re
import shlex
import shutil
from contextlib import ExitStack
from typing import TYPE_CHECKING, Any

import pytest

from tests.integration.etcd_command import COMMAND, READY, until_logged
from tests.integration.programs import attempt, background, eventually, needs
from tests.project.pages import blocks, text_of
from tests.tools.ports import free_port
from tests.tools.processes import ROOT, command, until

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

    from tests.tools.processes import Program

pytestmark = [pytest.mark.release, needs("etcd", "etcd"), needs("etcdctl", "etcd")]

SAVE, RESTORE, START, COMPARE, STATUS, MIRROR, LEASES, SAVE_AGAIN = blocks(
    text_of("docs/guide/replacing-etcd.rst"), "sh"
)
EXPORTS = "\n".join(re.findall("^export .*", f"{SAVE}\n{RESTORE}", re.MULTILINE))


class Machines:
    """Runs the guide's commands in one directory, with loopback addresses."""

    def __init__(self, directory: Path, stack: ExitStack) -> None:
        self.directory, self._stack = directory, stack
        self._addresses: dict[str, str] = {}

    def shell(self, text: str, prefix: str = "") -> list[str]:
        programs = {
            "hraftd-etcd ": shlex.join(COMMAND),
            "hraftd ": f"PYTHONPATH={shlex.quote(str(ROOT))} "
            + shlex.quote(command("hraftd")),
            "etcdutl ": shutil.which("etcdutl") or "etcdctl",
        }
        for name, line in programs.items():
            text = re.sub(f"(?m)^{name}", f"{line} ", text)
        script = re.sub(
            r"10\.0\.0\.\d+:\d+",
            lambda it: self._addresses.setdefault(it[0], f"127.0.0.1:{free_port()}"),
            f"cd {shlex.quote(str(self.directory))}\n{EXPORTS}\n{prefix}{text}",
        )
        return ["sh", "-c", script]

    def run(self, text: str, given: str = "") -> str:
        return eventually(self.shell(text), given)

    def start(self, name: str, text: str) -> Program:
        line = self.shell(text, "exec ")
        return self._stack.enter_context(background(self.directory / name, line))

    def start_three(self, text: str) -> list[Program]:
        nodes = [self.start(name, on_machine(name, text)) for name in "abc"]
        until_logged(READY, *nodes)
        return nodes

    def is_identical(self) -> bool:
        return attempt(self.shell(COMPARE)).stdout == "identical\n"

    def state_at(self, endpoint: str) -> Any:
        """Return the revision, the keys with their metadata, and the leases."""
        etcdctl = f"etcdctl --endpoints {endpoint}"
        read = json.loads(self.run(f"{etcdctl} get '' --from-key -w json"))
        leases = [
            re.sub(
                r"remaining\S+", "", self.run(f"{etcdctl} lease timetolive {it} --keys")
            )
            for it in sorted(self.run(f"{etcdctl} lease list").split()[3:])
        ]
        return read["header"]["revision"], read["kvs"], leases


def on_machine(name: str, text: str) -> str:
    text = re.sub(r"(urls http://10.0.0.1)0", rf"\g<1>{'abc'.index(name)}", text)
    return re.sub("(--name|--data-dir) a", rf"\1 {name}", text)


@pytest.fixture
def machines(tmp_path: Path) -> Iterator[Machines]:
    """Yield the machines, once etcd runs on the first and has some keys."""
    with ExitStack() as stack:
        machines = Machines(tmp_path, stack)
        peer = "http://10.0.0.10:2380"
        machines.start(
            "etcd",
            "etcd --listen-client-urls=http://$OLD --advertise-client-urls=http://$OLD "
            f"--listen-peer-urls={peer} --initial-advertise-peer-urls={peer} "
            f"--initial-cluster=default={peer}",
        )
        etcdctl = "etcdctl --endpoints $OLD"
        machines.run(f"{etcdctl} put large", "x" * 1_500_000)
        lease = machines.run(f"{etcdctl} lease grant 600").split()[1]
        for words in ("put colour red", "put colour green", "put gone 1", "del gone"):
            machines.run(f"{etcdctl} {words}")
        machines.run(f"{etcdctl} put lock mine --lease {lease}")
        yield machines


@pytest.mark.every_change
def test_snapshots_take_revisions_and_leases_to_hraftd_and_back(
    machines: Machines,
) -> None:
    before = machines.state_at("$OLD")
    machines.run(SAVE)
    for name in "abc":
        machines.run(on_machine(name, RESTORE))
    nodes = machines.start_three(START)
    assert machines.is_identical()
    assert machines.state_at("$NEW") == before
    assert "leader" in machines.run(STATUS)

    # Enough pages for a tree with three levels.
    puts = "".join(f"put {number} {'x' * 3000}\n" for number in range(120))
    machines.run("etcdctl --endpoints $NEW txn", f"\n{puts}\n\n")
    machines.run("etcdctl --endpoints $NEW del colour")
    assert not machines.is_identical()
    before = machines.state_at("$NEW")
    machines.run(SAVE_AGAIN)
    for name, node in zip("abc", nodes, strict=True):
        node.kill()
        node.log_file.unlink()
        again = RESTORE.replace(".hraftd", ".etcd").replace("etcd.db", "hraftd.db")
        machines.run(on_machine(name, again))
    as_etcd = START.replace("hraftd-etcd", "etcd").replace(".hraftd", ".etcd").rstrip()
    machines.start_three(f"{as_etcd} --advertise-client-urls http://10.0.0.10:11000")
    deleted_at, *data = before
    assert machines.state_at("$NEW") == (deleted_at + 1, *data)
    watch = f"etcdctl --endpoints $NEW watch colour --rev {deleted_at}"
    assert "has been compacted" in attempt(machines.shell(watch, "exec ")).stderr

    # etcd can also rebalance the tree, and its directory now counts as used.
    machines.run("etcdctl --endpoints $NEW del '' --from-key")
    machines.run(f"etcdctl --endpoints $NEW compact --physical {deleted_at + 2}")
    machines.run("etcdctl --endpoints $NEW defrag")
    refused = attempt(machines.shell(START.replace(".hraftd", ".etcd")))
    assert "that etcd has used" in refused.stderr


def test_mirror_copies_the_keys_and_their_changes(machines: Machines) -> None:
    machines.start_three(START)
    assert not machines.is_identical()
    machines.start("mirror", MIRROR)
    until(machines.is_identical, "the keys are copied")
    assert b"lock\nmine\n" in (machines.directory / "new.txt").read_bytes()

    lease = machines.run(LEASES).split()[-1]
    machines.run(f"etcdctl --endpoints $OLD lease revoke {lease}")
    assert machines.run(LEASES) == "found 0 leases\n"
    until(machines.is_identical, "the changes are copied")
    assert b"mine" not in (machines.directory / "new.txt").read_bytes()
