"""
The container commands in ``conf/README.rst``, with a new address at each start.

Neither Docker nor Kubernetes is needed, because :class:`Runtime` emulates their
commands. Like them, it never retries, so the README has to say when to wait.
"""

import json
import re
import shlex
import shutil
import subprocess
import sys
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest
import yaml

from tests.project.pages import commands, text_of
from tests.tools.processes import ROOT, command, until

from .containers import Machine

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from .containers import Container

pytestmark = [
    pytest.mark.release,
    pytest.mark.skipif(not (ROOT / "conf").exists(), reason="needs the checkout"),
    pytest.mark.skipif(sys.platform != "linux", reason="needs Linux namespaces"),
]

#: Seconds for nodes to import hraftd and find each other on a busy machine.
LONG = 60.0


class Runtime:
    """Emulates the deployments in ``conf/`` and the commands that change them."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._machine = Machine(folder)
        self._ports: dict[str, Container] = {}
        self._pods: list[Container] = []
        self._secret = folder / "secret"

    @property
    def containers(self) -> list[Container]:
        return self._machine.containers

    def use_ipv6(self) -> None:
        """Give the containers IPv6 addresses instead of IPv4 addresses."""
        self._machine.network = "fd00::"

    def type(self, line: str) -> None:
        match shlex.split(line):
            case ["docker", "compose", "--file", file, "up", *options]:
                services = yaml.safe_load((ROOT / file).read_text())["services"]
                names = [word for word in options if word in services] or services
                assert "--detach" in options
                if "--build" in options:
                    assert any("build" in services[name] for name in names)
                for name in names:
                    self._recreate(name, services[name])
            case ["docker", "compose", "--file", _, "build"]:
                pass  # The containers run this checkout's code.
            case ["docker", "compose", "--file", _, "exec", name, *words]:
                self._run(name, words)
            case ["curl", *options, url]:
                port, path = re.fullmatch(r"localhost:(\d+)(/.*)", url).groups()
                # Docker accepts a connection before the node does, and closes it.
                assert "--retry-all-errors" in options
                words = ["curl", *options, f"localhost:11000{path}"]
                self._run(self._ports[port].name, words)
            case ["kubectl", "apply", "--filename", file]:
                manifests = yaml.safe_load_all((ROOT / file).read_text())
                [nodes] = (one for one in manifests if one["kind"] == "StatefulSet")
                self._nodes = nodes["spec"]
                self._scale(self._nodes["replicas"])
            case ["conf/rollout.sh"]:
                # test_kubernetes.py runs the script itself.
                for pod in self._pods:
                    until(partial(is_ready, pod), f"{pod.name} is ready", LONG)
            case ["kubectl", "exec", name, "--", *words]:
                self._run(name, words)
            case ["kubectl", "scale", "statefulset/hraftd", "--replicas", count]:
                self._scale(int(count))
            case ["kubectl", "wait", "--for=delete", pod]:
                assert self._find(pod.removeprefix("pod/")).address is None
            case ["kubectl", "delete", "pvc", volume]:
                shutil.rmtree(self._find(volume.removeprefix("data-")).data)
            case ["kubectl", "create", "secret", "generic", _, source]:
                # The files are reached through a symlink, in a world-writable
                # directory.
                source = source.removeprefix("--from-file=")
                shutil.copytree(self._folder / source, self._secret / "..1")
                for file in (self._secret / "..1").iterdir():
                    file.chmod(0o440)
                (self._secret / "..1").chmod(0o755)
                (self._secret / "..data").symlink_to("..1")
                self._secret.chmod(0o1777)
            case _:
                subprocess.run(["sh", "-ec", line], cwd=self._folder, check=True)

    def _find(self, name: str) -> Container:
        [found] = (one for one in self.containers if one.name == name)
        return found

    def _run(self, name: str, words: Sequence[str]) -> None:
        done = self._find(name).run(*words)
        assert done.returncode == 0, done.stdout + done.stderr

    def _recreate(self, name: str, service: dict[str, Any]) -> None:
        assert service["hostname"] == name
        if not any(one.name == name for one in self.containers):
            line = [word.replace("$$", "$") for word in service["entrypoint"]]
            container = self._machine.add(name, line)
            [port] = service["ports"]
            self._ports[port.split(":")[1]] = container
        else:
            container = self._find(name)
            container.stop()
        container.start()

    def _scale(self, count: int) -> None:
        """Scale to this many pods, removing the newest first."""
        [container] = self._nodes["template"]["spec"]["containers"]
        while len(self._pods) > count:
            self._pods.pop().stop()
        while len(self._pods) < count:
            name = f"hraftd-{len(self._pods)}"
            words = [word.replace("$(POD)", name) for word in container["args"]]
            pod = self._machine.add(name, [*container["command"], *words])
            if self._secret.exists():
                pod.environment["HRAFTD_SECURE"] = str(self._secret / "..data")
            pod.start()
            self._pods.append(pod)

    def end(self) -> None:
        self._machine.end()
        for container in self.containers:
            print(f"--- {container.name}\n{container.log}")


@pytest.fixture
def runtime(tmp_path: Path) -> Iterator[Runtime]:
    runtime = Runtime(tmp_path)
    try:
        yield runtime
    finally:
        runtime.end()


def is_ready(container: Container) -> bool:
    scheme = "https" if "HRAFTD_SECURE" in container.environment else "http"
    url = f"{scheme}://localhost:11000/readyz"
    return container.run("curl", "--fail", "--insecure", url).returncode == 0


def status(container: Container) -> dict[str, Any]:
    """Return a node's status, or an empty dict if it does not respond."""
    asked = container.run(
        *("python3", "-c"),
        "import urllib.request as u;"
        "print(u.urlopen('http://localhost:11000/status', timeout=5).read().decode())",
    )
    found: dict[str, Any] = json.loads(asked.stdout) if asked.returncode == 0 else {}
    return found


def until_cluster_forms(containers: Sequence[Container]) -> str:
    """Wait until all are voters with one leader; return the id of their cluster."""

    def together() -> str | None:
        found = [status(container) for container in containers]
        leaders = {(each.get("leader") or {}).get("id") for each in found}
        if len(leaders) != 1 or None in leaders:
            return None
        for each in found:
            voters = [one for one in each["members"] if one["suffrage"] == "voter"]
            if len(voters) != len(containers):
                return None
        [cluster] = {each["cluster"] for each in found}
        return str(cluster)

    cluster: str = until(together, "the nodes form one cluster", LONG)
    return cluster


def typed() -> dict[str, list[str]]:
    """Return the README's commands for Docker, Kubernetes and the secret."""
    _, text = text_of("conf/README.rst").split("\nContainers\n---")
    parts = re.split(r"^\*\*(Kubernetes|With passwords)", text, flags=re.M)[::2]
    lines = [[one.line for one in commands(part)] for part in parts]
    return dict(zip(("docker", "kubernetes", "secret"), lines, strict=True))


def build_command(start: str) -> str:
    """Return the Containerfile's one shell command that starts with these words."""
    text = re.sub(r"(?m)^ *#.*\n", "", (ROOT / "conf/Containerfile").read_text())
    scripts = re.findall(r"(?m)^RUN (.*)", text.replace("\\\n", ""))
    steps = [step.strip() for script in scripts for step in script.split("&&")]
    [found] = (step for step in steps if step.startswith(start))
    return found


def test_image_drops_the_tests_of_libraries_but_keeps_all_of_hraftd(
    tmp_path: Path,
) -> None:
    packages = tmp_path / "lib/python3/site-packages"
    caches = shutil.ignore_patterns("__pycache__")
    shutil.copytree(ROOT / "hraftd", packages / "hraftd", ignore=caches)
    installed = list(packages.rglob("*"))
    suites = [packages / "twisted/test", packages / "zope/interface/tests"]
    for suite in suites:
        suite.mkdir(parents=True)
    cleanup = build_command("find /opt/hraftd ").replace("/opt/hraftd", ".")
    subprocess.run(["sh", "-ec", cleanup], cwd=tmp_path, check=True)
    assert [path for path in installed if not path.exists()] == []
    assert not any(suite.exists() for suite in suites)


def test_docker_cluster_is_healthy_and_survives_a_full_restart(
    runtime: Runtime,
) -> None:
    """
    Each node runs as process 1 and stops on request. The nodes find each other again
    after all of them have stopped.
    """
    for line in typed()["docker"]:
        runtime.type(line)
    containers = runtime.containers
    cluster = until_cluster_forms(containers)
    first, *others = containers
    assert first.run("hraftd", "set", "greeting", "hello").returncode == 0
    for container in containers:
        container.stop()
    for container in reversed(containers):
        container.start()
    assert until_cluster_forms(containers) == cluster
    for container in others:
        read = container.run("hraftd", "get", "greeting", "--level", "linearizable")
        assert read.stdout == "hello\n", read.stderr
    for container in containers:
        healthy = container.run("python3", str(ROOT / "conf/healthy.py"))
        assert healthy.returncode == 0, healthy.stderr
        assert "TLS" not in container.log
        assert "Traceback" not in container.log


def test_kubernetes_cluster_scales_down_from_five_nodes(runtime: Runtime) -> None:
    for line in typed()["kubernetes"]:
        if "scale" in line:
            runtime.type("kubectl scale statefulset/hraftd --replicas 5")
            until_cluster_forms(runtime.containers)
        runtime.type(line)
    until_cluster_forms(runtime.containers[:4])


@pytest.mark.skipif(not Path("/proc/net/if_inet6").exists(), reason="needs IPv6")
def test_kubernetes_cluster_forms_and_answers_probes_over_ipv6(
    runtime: Runtime,
) -> None:
    runtime.use_ipv6()
    for line in typed()["kubernetes"][:3]:
        runtime.type(line)
    until_cluster_forms(runtime.containers)
    for pod in runtime.containers:
        url = f"http://[{pod.address}]:11000/readyz"
        assert pod.run("curl", "--fail", "--noproxy", "*", url).returncode == 0


def test_kubernetes_secret_makes_the_cluster_secure(runtime: Runtime) -> None:
    runtime.type(f"{command('hraftd')} secure secure")
    for line in [*typed()["secret"], *typed()["kubernetes"][:3]]:
        runtime.type(line)
    for pod in runtime.containers:
        # With --secure instead of the variable, the check's environment has no hint.
        check = "env", "-u", "HRAFTD_SECURE", "python3", str(ROOT / "conf/healthy.py")
        assert pod.run(*check).returncode == 0
        assert pod.run("env", "-u", "HRAFTD_SECURE", "hraftd", "nodes").returncode
