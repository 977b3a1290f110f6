"""Steps for the tests that start a node from an old copy of its data."""

from shutil import copytree
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from pathlib import Path

    from tests.advice.hosts import Host, Hosts


def let_pass(hosts: Hosts, seconds: float) -> None:
    hosts.world.run_until(hosts.world.now + seconds)


def copy_of(host: Host) -> Path:
    return copytree(host.data_dir, host.data_dir.with_name(f"copy of {host.id}"))


def assert_write_survives(hosts: Hosts, *members: Host) -> None:
    hosts.until_healthy(*members)
    for host in members:
        assert host.ask("GET", "/key/late") == {"late": "acknowledged"}
