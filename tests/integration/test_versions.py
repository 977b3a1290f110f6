"""Each member's version, as a cluster of mixed releases reports and checks it."""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING, Any

import pytest

from hraftd import __version__
from tests.cli.real import run
from tests.tools.processes import until

from .releases import released

if TYPE_CHECKING:
    from pathlib import Path

    from tests.tools.nodes import ProcessCluster

pytestmark = pytest.mark.release

__all__ = ["released"]


@pytest.mark.parametrize("released", ["0.1.0", "0.6.0"], indirect=True)
def test_mixed_cluster_shows_versions_and_can_be_backed_up(
    processes: ProcessCluster, released: Path, tmp_path: Path
) -> None:
    old = processes.start("old", prefix=[sys.executable, str(released)])
    new, other = (processes.start(name, join=[old.http]) for name in ("new", "other"))

    def versions() -> dict[str, str | None]:
        return {one["id"]: one["version"] for one in new.status().get("members", ())}

    expected = {"old": None, "new": __version__, "other": __version__}
    until(lambda: versions() == expected, "the members are connected")
    metrics = new.ask("GET", "/metrics").body.decode()
    assert 'hraftd_member_info{member="old",version="unknown"} 1' in metrics
    assert f'hraftd_member_info{{member="other",version="{__version__}"}} 1' in metrics
    endpoints = f"--endpoint={new.http},{old.http}"
    assert "0.6.0 or older on old" in run("status", endpoints).stdout
    old.set(a="1", b="2")
    assert run("backup", str(tmp_path / "all"), endpoints).stdout.startswith("2 keys, ")
    other.kill()
    until(lambda: versions()["other"] is None, "a stopped member has no version")


@pytest.mark.parametrize("released", ["0.6.0"], indirect=True)
def test_etcd_member_is_added_only_once_no_member_can_be_too_old(
    processes: ProcessCluster, released: Path
) -> None:
    new = processes.start("new")
    other = processes.start("other", join=[new.http])
    old = processes.start(
        "old", join=[new.http], prefix=[sys.executable, str(released)]
    )

    def call(method: str, **fields: object) -> Any:
        return new.ask("POST", f"/v3/cluster/member/{method}", fields).content

    def addition_gets(error: str) -> bool:
        response = call("add", peerURLs=["http://localhost:1"])
        assert error == "" or "member" not in response
        return response.get("message", "").removeprefix("etcdserver: ") == error

    until(lambda: len(call("list").get("members", ())) == 3, "all have joined")
    until(lambda: addition_gets("hraftd 0.9.0 is required; upgrade old"))
    old.kill()
    new.stop()
    new.start()
    until(lambda: addition_gets("unhealthy cluster"))
    [number] = (it["ID"] for it in call("list")["members"] if it["name"] == "old")
    until(lambda: "members" in call("remove", ID=number), "the old member is removed")
    until(lambda: addition_gets(""))
    assert other.is_running
