"""
Containers built from namespaces for processes, mounts, host name and network.

As with Docker and Kubernetes, a container gets a new address at each start and finds
the others by name. Everything lives in the test's own namespaces and disappears with
them.
"""

import shutil
import subprocess
from contextlib import suppress
from itertools import count
from pathlib import Path
from typing import TYPE_CHECKING

import pytest

from tests.tools.processes import DEADLINE, command, environment, until

if TYPE_CHECKING:
    from collections.abc import Sequence

#: Keeps the network until its standard input is closed.
_MACHINE = """
mount -t tmpfs tmpfs /run && mkdir /run/netns
ip link add bridge type bridge && ip link set bridge up && ip link set lo up
ip address add 10.0.0.1/16 dev bridge
mount --bind "$1" /etc/hosts
echo ready
exec cat
"""

#: Runs a command as process 1 of a container: name, number, data directory,
#: address, command.
_CONTAINER = """
ip netns add "$1-$2"
ip link add "port$2" type veth peer name eth0 netns "$1-$2"
ip link set "port$2" master bridge up
mount -t tmpfs tmpfs /var/lib && mkdir /var/lib/hraftd
mount --bind "$3" /var/lib/hraftd
exec nsenter --net="/run/netns/$1-$2" \\
    unshare --uts --pid --fork --kill-child --mount-proc sh -c '
        hostname "$1"
        ip link set lo up
        case "$4" in
            *:*) ip address add "$4/64" dev eth0 nodad ;;
            *) ip address add "$4/16" dev eth0 ;;
        esac
        ip link set eth0 up
        export POD_IPS="$4"
        shift 4
        exec "$@"
    ' sh "$@"
"""


class Container:
    """A process in its own namespaces, which can be restarted."""

    def __init__(self, machine: Machine, name: str, line: Sequence[str]) -> None:
        """
        Prepare a container.

        :param name: its host name.
        :param line: the command that it runs.
        """
        self._machine = machine
        self._line = line
        self.name = name
        self.address: str | None = None
        #: Extra environment variables for its processes and for commands run in it.
        self.environment: dict[str, str] = {}
        self.data = machine.directory / name
        self.data.mkdir()
        self.log_file = machine.directory / f"{name}.log"
        self._process: subprocess.Popen[bytes] | None = None

    @property
    def log(self) -> str:
        """What it has logged so far."""
        return self.log_file.read_text("utf-8", "replace")

    def start(self) -> None:
        """Start the process with a new address."""
        number = next(self._machine.numbers)
        self.address = f"{self._machine.network}{number}"
        self._machine.write_names()
        arguments = ["sh", "-ec", _CONTAINER, "sh", self.name, str(number)]
        arguments += [str(self.data), self.address]
        with self.log_file.open("ab") as log:
            self._process = subprocess.Popen(
                [*self._machine.inside, *arguments, *self._line],
                env=environment({**self.environment, "PATH": self._machine.path}),
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=subprocess.STDOUT,
            )

    def _first(self) -> int:
        """Return the host's process id for the container's process 1."""
        assert self._process is not None
        unshare = self._process.pid

        def child() -> int | None:
            assert self._process is not None
            assert self._process.poll() is None, f"{self.name} has ended: {self.log}"
            found = Path(f"/proc/{unshare}/task/{unshare}/children").read_text()
            # At first the children are those that set the container up.
            with suppress(OSError, ValueError):
                line = Path(f"/proc/{int(found)}/cmdline").read_bytes()
                if b"--id" in line and b"ip link" not in line:
                    return int(found)
            return None

        return int(until(child, f"{self.name} has a process"))

    def stop(self) -> None:
        """Send SIGTERM to process 1, as every runtime does, and wait for it to exit."""
        assert self._process is not None
        subprocess.run(["kill", "-TERM", str(self._first())], check=True)
        self._process.wait(DEADLINE)
        self.address = None
        self._machine.write_names()

    def kill(self) -> None:
        if self._process is not None:
            self._process.kill()
            self._process.wait(DEADLINE)

    def run(self, *line: str) -> subprocess.CompletedProcess[str]:
        """Run a command in the container, as ``podman exec`` does."""
        inside = ["nsenter", f"--target={self._first()}", "--user", "--preserve"]
        inside += ["--net", "--uts", "--mount", "--pid"]
        return subprocess.run(
            [*inside, *line],
            env=environment({**self.environment, "PATH": self._machine.path}),
            capture_output=True,
            text=True,
            timeout=DEADLINE,
            check=False,
        )


class Machine:
    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.numbers = count(2)
        #: What the containers' addresses begin with; IPv6 works too.
        self.network = "10.0.1."
        self.containers: list[Container] = []
        self.path = f"{Path(command('hraftd')).parent}:/usr/sbin:/usr/bin:/sbin:/bin"
        self._names = directory / "hosts"
        self.write_names()
        if shutil.which("ip", path=self.path) is None:
            pytest.skip("needs ip; in Debian: apt install iproute2")
        unshare = ["unshare", "--user", "--map-root-user", "--net", "--mount"]
        self._process = subprocess.Popen(
            [*unshare, "sh", "-ec", _MACHINE, "sh", str(self._names)],
            env=environment({"PATH": self.path}),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
        )
        assert self._process.stdout is not None
        said = self._process.stdout.readline()
        if said != b"ready\n":
            self.end()
            pytest.skip(f"needs namespaces, as containers have them: {said.decode()}")
        self.inside = ["nsenter", f"--target={self._process.pid}", "--user"]
        self.inside += ["--preserve", "--net", "--mount", "unshare", "--mount"]

    def add(self, name: str, line: Sequence[str]) -> Container:
        """Return a new container that has not been started yet."""
        container = Container(self, name, line)
        self.containers.append(container)
        return container

    def write_names(self) -> None:
        """Map each name to its container, and ``hraftd`` to all running ones."""
        lines = ["127.0.0.1 localhost"]
        for container in self.containers:
            if container.address:
                lines.append(f"{container.address} {container.name}")
                lines.append(f"{container.address} {container.name}.hraftd hraftd")
        # Write in place, because the file is bind-mounted elsewhere.
        self._names.write_text("\n".join([*lines, ""]))

    def end(self) -> None:
        """Stop all containers and remove the network."""
        for container in self.containers:
            container.kill()
        assert self._process.stdin is not None
        self._process.stdin.close()
        until(lambda: self._process.poll() is not None, "the network is gone")
        assert self._process.stdout is not None
        self._process.stdout.close()
