"""The guide's steps move the keys of a real etcd into a new cluster."""

from __future__ import annotations

import re
import shlex
import subprocess
from contextlib import ExitStack
from typing import TYPE_CHECKING

from tests.integration.programs import background, eventually, needs
from tests.integration.test_etcd_command import COMMAND, READY, until_logged
from tests.ports import free_port
from tests.processes import DEADLINE, command, environment, until
from tests.project.pages import blocks, text_of

if TYPE_CHECKING:
    from pathlib import Path

pytestmark = [needs("etcd", "etcd"), needs("etcdctl", "etcd")]


def test_guide_moves_the_keys_and_notices_a_difference(tmp_path: Path) -> None:
    start, health, mirror, leases, compare, status = blocks(
        text_of("docs/guide/replacing-etcd.rst"), "sh"
    )
    export = health.partition("\n")[0]
    addresses: dict[str, str] = {}

    def here(text: str) -> str:
        return re.sub(
            r"10\.0\.0\.\d+:\d+",
            lambda found: addresses.setdefault(found[0], f"127.0.0.1:{free_port()}"),
            text.replace("\\\n", ""),
        )

    def shell(text: str) -> list[str]:
        text = re.sub("^hraftd", shlex.quote(command("hraftd")), text)
        return ["sh", "-c", here(f"{export}\n{text}")]

    def is_identical() -> bool:
        done = subprocess.run(
            shell(compare),
            cwd=tmp_path,
            env=environment({}),
            capture_output=True,
            timeout=DEADLINE,
        )
        return done.stdout == b"identical\n"

    def at_etcd(words: str, given: str = "") -> str:
        return eventually(shell(f"etcdctl --endpoints $OLD {words}"), given)

    old, peer = here("http://10.0.0.10:2379"), here("http://10.0.0.10:2380")
    etcd = [
        *("etcd", f"--listen-client-urls={old}", f"--advertise-client-urls={old}"),
        *(f"--listen-peer-urls={peer}", f"--initial-advertise-peer-urls={peer}"),
        f"--initial-cluster=default={peer}",
    ]
    with ExitStack() as stack:
        stack.enter_context(background(tmp_path / "etcd", etcd))
        nodes = []
        for number, name in enumerate("abc"):
            own = re.sub(r"(urls http://10.0.0.1)0", rf"\g<1>{number}", start)
            _, *flags = shlex.split(here(own.replace("--name a", f"--name {name}")))
            line = [*COMMAND, *flags]
            nodes.append(stack.enter_context(background(tmp_path / name, line)))
        until_logged(READY, *nodes)
        eventually(shell(health))

        at_etcd("put /config/colour red")
        at_etcd("put large", "x" * 1_500_000)
        lease = at_etcd("lease grant 600").split()[1]
        at_etcd(f"put lock mine --lease {lease}")
        assert not is_identical()
        stack.enter_context(background(tmp_path / "mirror", shell(f"exec {mirror}")))
        until(is_identical, "the keys are copied")
        assert b"lock\nmine\n" in (tmp_path / "new.txt").read_bytes()

        at_etcd("put /config/colour blue")
        at_etcd(f"lease revoke {lease}")
        assert eventually(shell(leases)) == "found 0 leases\n"
        until(is_identical, "the changes are copied")
        assert b"mine" not in (tmp_path / "new.txt").read_bytes()
        assert "leader" in eventually(shell(status))
