"""Certificates in the long run: public ones, a new authority, wrong clocks."""

import asyncio
import re
import shutil
from concurrent.futures import ThreadPoolExecutor
from typing import TYPE_CHECKING

import pytest

from hraftd.client import aio, blocking
from hraftd.security.contexts import NODE_NAME
from hraftd.security.directory import make_directory
from tests.security.authority import Authority
from tests.tools.nodes import write
from tests.tools.processes import Program, command, until
from tests.tools.users import add_user, remove_user

from .secure import ATTENTIVE, run, shown, status_of
from .wall_clock import WHY_NO_WALL_CLOCK, WallClock

if TYPE_CHECKING:
    from collections.abc import Mapping
    from pathlib import Path

    from tests.tools.nodes import NodeProcess, ProcessCluster

pytestmark = [pytest.mark.release, pytest.mark.usefixtures("as_tls_admin")]

#: The public name of the cluster. It does not resolve to any node here.
PUBLIC = "kv.example.com"


def test_nodes_and_cli_connect_even_if_the_http_certificate_is_from_a_public_ca(
    processes: ProcessCluster, secure_directory: Path
) -> None:
    """Nodes and commands connect by address, whatever names the certificate has."""
    public = Authority("public")
    (secure_directory / "http.pem").touch(0o600)
    (secure_directory / "http.pem").write_bytes(public.issue([PUBLIC]))
    user = f"app:{add_user(secure_directory, 'app', ['write'])}"
    secure = ("--secure", str(secure_directory))
    nodes = processes.cluster(2, options=secure)
    with blocking.Client(
        nodes[0].http, ca=secure_directory / "ca.pem", user=user
    ) as client:
        client.set("a", "b")
    assert run("get", "a", "--endpoint", nodes[1].http, *secure) == "b\n"
    for node in nodes:
        assert shown(node, PUBLIC, public.pem)
    figures = nodes[0].ask("GET", "/metrics").body.decode()
    [seconds] = re.findall(r"^hraftd_certificate_expires_seconds (.+)", figures, re.M)
    assert 99 < float(seconds) / 86_400 < 100


def test_ca_can_be_rotated_without_interrupting_clients(
    processes: ProcessCluster, secure_directory: Path, tmp_path: Path
) -> None:
    """The steps are those in ``docs/reference/security.rst``."""
    secure = ("--secure", str(secure_directory))
    user = f"app:{add_user(secure_directory, 'app', ['write:app/'])}"
    # As conf/README.rst does it for Kubernetes.
    (secure_directory / "names").write_text("hraftd-client\n")
    nodes = processes.cluster(3, options=secure, prefix=ATTENTIVE)
    make_directory(tmp_path / "new")
    old, new = (
        {name: (folder / name).read_bytes() for name in ("ca.pem", "admin.password")}
        for folder in (secure_directory, tmp_path / "new")
    )
    programs = tmp_path / "programs"
    shutil.copytree(secure_directory, programs)
    endpoints = [node.http for node in nodes]
    watching = [command("hraftd"), "watch", "app/", "--secure", str(programs)]
    watching += ["--endpoint", ",".join(endpoints)]
    access = {"ca": programs / "ca.pem", "user": user}

    runner = asyncio.Runner()

    async def call() -> None:
        async with awaited.watch("app/") as changes:
            await awaited.set("app/awaited", "x")
            assert (await anext(changes)).key == "app/awaited"

    def have_called() -> bool:
        """Let each client make a call on a new connection."""
        with client.watch("app/") as changes:
            client.set("app/blocking", "x")
            assert next(changes).key == "app/blocking"
        thread.submit(runner.run, call()).result()
        return True

    def take(files: Mapping[str, bytes]) -> None:
        """Copy files to all nodes and programs."""
        before = [node.log.count("loaded new cert") for node in nodes]
        for folder in (secure_directory, programs):
            for name, content in files.items():
                (folder / name).write_bytes(content)
        for node, count in zip(nodes, before, strict=True):
            until(
                lambda node=node, count=count: (
                    have_called() and node.log.count("loaded new cert") > count
                ),
                f"{node.id} has taken them",
            )

    with (
        Program(tmp_path / "watch", line=watching).running() as watch,
        blocking.Client(endpoints, **access) as client,
        # This thread has an event loop if a browser test ran in it earlier.
        ThreadPoolExecutor(1) as thread,
    ):
        awaited = aio.Client(endpoints, **access)
        take({name: old[name] + new[name] for name in old})
        take({"ca.key": (tmp_path / "new/ca.key").read_bytes()})
        take(new)
        for node in nodes:
            node.stop()
            have_called()
            node.start()
            until(lambda node=node: have_called() and node.is_voter(), "it is back")
            assert shown(node, "hraftd-client", new["ca.pem"])
        client.set("app/last", "x")
        until(lambda: "app/last" in watch.log, "the command still watches")
        thread.submit(runner.run, awaited.close()).result()
        thread.submit(runner.close).result()


@pytest.mark.skipif(WHY_NO_WALL_CLOCK is not None, reason=str(WHY_NO_WALL_CLOCK))
def test_certificates_keep_working_when_a_clock_is_wrong(
    processes: ProcessCluster, secure_directory: Path, tmp_path: Path
) -> None:
    """
    A certificate that a node issues while its clock is ahead is valid for the other
    nodes, and stays valid later. The node ignores expired certificates, and reissues
    its own.
    """
    public = Authority("public")
    (secure_directory / "http.pem").touch(0o600)
    (secure_directory / "http.pem").write_bytes(public.issue([PUBLIC], days=100))
    authorities = public.pem + (secure_directory / "ca.pem").read_bytes()
    secure = ("--secure", str(secure_directory))
    user = f"app:{add_user(secure_directory, 'app', ['write'])}"
    nodes: list[NodeProcess] = []
    clocks: list[WallClock] = []
    for name, days in (("node0", 30), ("node1", 0)):
        clock = WallClock(tmp_path, f"clock of {name}")
        clock.jump(24 * days)
        node = processes.prepare(
            name, join=[node.http for node in nodes], options=secure, prefix=ATTENTIVE
        )
        node.environment = clock.environment
        nodes.append(node.start())
        clocks.append(clock)
    ahead, node = nodes
    until(node.is_voter, "they trust each other")

    def set_clocks(days: int) -> None:
        for clock in clocks:
            clock.jump(24 * days)

    set_clocks(0)
    node.stop()
    node.start()
    write(nodes, a="b")

    assert shown(ahead, PUBLIC, authorities) != shown(ahead, NODE_NAME, authorities)
    before = [shown(node, NODE_NAME, authorities) for node in nodes]
    set_clocks(1000)
    for node, number in zip(nodes, before, strict=True):
        until(
            lambda node=node, number=number: (
                shown(node, NODE_NAME, authorities) != number
            ),
            f"{node.id} makes another one",
        )
    ahead.stop()
    ahead.start()
    write(nodes, a="c")
    assert "http.pem expired" in ahead.log
    ca = secure_directory / "ca.pem"
    assert status_of(ahead, ca, user, "a") == 200
    remove_user(secure_directory, "app")
    until(lambda: status_of(ahead, ca, user, "a") == 401, "the user is gone")
