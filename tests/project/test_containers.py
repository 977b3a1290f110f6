"""The container samples in ``conf/`` use options that hraftd accepts."""

import re
import shlex
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from hraftd.cli.tap import STOP_TIMEOUT, Options
from tests.project.pages import blocks, text_of

CONF = Path(__file__).parents[2] / "conf"

pytestmark = pytest.mark.skipif(not CONF.exists(), reason="needs the checkout")


def parsed(words: list[str]) -> Any:
    """Return the settings that a command line stands for."""
    options = Options()
    options.parseOptions(words)
    assert options.settings is not None
    return options.settings


@pytest.fixture
def compose() -> Any:
    yaml = pytest.importorskip("yaml", reason="needs PyYAML: pip install '.[test]'")
    return yaml.safe_load((CONF / "compose.yaml").read_text())["services"]


@pytest.fixture
def manifests() -> dict[str, Any]:
    """Return the manifests for Kubernetes by kind and name."""
    yaml = pytest.importorskip("yaml", reason="needs PyYAML: pip install '.[test]'")
    return {
        f"{each['kind']} {each['metadata']['name']}": each
        for each in yaml.safe_load_all((CONF / "kubernetes.yaml").read_text())
    }


def test_docker_compose_nodes_all_use_the_same_valid_command_line(compose: Any) -> None:
    [line] = {service["entrypoint"][-1] for service in compose.values()}
    for name, service in compose.items():
        assert service["hostname"] == name
        exec_, hraftd, *words = shlex.split(line.replace("$$(hostname)", name))
        assert (exec_, hraftd) == ("exec", "hraftd")
        settings = parsed(words)
        assert settings.expect == len(compose)
        assert settings.me.id == name
        assert settings.me.http == f"{name}:11000"
        [alias] = service["networks"]["default"]["aliases"]
        assert settings.join == (f"{alias}:11000",)
        assert service["volumes"] == [f"{name}:/var/lib/hraftd"]


def test_docker_compose_builds_the_image_once_and_never_pulls_it(compose: Any) -> None:
    """Builds that run in parallel cannot give their images the same tag."""
    [builder] = (service for service in compose.values() if "build" in service)
    for service in compose.values():
        assert (service["image"], service["pull_policy"]) == (builder["image"], "never")


def test_kubernetes_nodes_join_through_the_headless_service(
    manifests: dict[str, Any],
) -> None:
    """They are also given enough time to shut down cleanly."""
    nodes = manifests["StatefulSet hraftd"]["spec"]
    pod = nodes["template"]["spec"]
    [node] = pod["containers"]
    settings = parsed([word.replace("$(POD)", "hraftd-0") for word in node["args"]])
    assert settings.expect == nodes["replicas"]
    assert settings.me.id == "hraftd-0"
    service = manifests[f"Service {nodes['serviceName']}"]
    assert service["spec"]["clusterIP"] == "None"
    assert service["spec"]["publishNotReadyAddresses"] is True
    assert settings.join == (f"{nodes['serviceName']}:11000",)
    assert settings.me.raft == f"hraftd-0.{nodes['serviceName']}:12000"
    assert pod["terminationGracePeriodSeconds"] > 3 + 2 * STOP_TIMEOUT
    labels = nodes["template"]["metadata"]["labels"]
    for manifest in manifests.values():
        selector = manifest["spec"]["selector"]
        assert selector.get("matchLabels", selector) == labels


@pytest.mark.skipif(sys.platform == "win32", reason="needs a POSIX shell")
@pytest.mark.parametrize(
    ("addresses", "host"),
    [("10.0.1.2", "0.0.0.0"), ("fd00::2", "[::]"), ("10.0.1.2,fd00::2", "[::]")],
)
def test_kubernetes_node_uses_ipv6_only_if_its_pod_has_such_an_address(
    manifests: dict[str, Any], addresses: str, host: str
) -> None:
    [node] = manifests["StatefulSet hraftd"]["spec"]["template"]["spec"]["containers"]
    line = [word.replace("exec hraftd", "echo") for word in node["command"]]
    words = subprocess.check_output([*line, "x"], env={"POD_IPS": addresses}, text=True)
    assert words.split() == [f"--haddr={host}:11000", f"--raddr={host}:12000", "x"]


def test_readme_leaves_each_secure_docker_node_its_own_volume(compose: Any) -> None:
    yaml = pytest.importorskip("yaml")
    found = blocks(text_of("conf/README.rst"), "yaml")
    [changes] = (yaml.safe_load(block) for block in found if "../secure" in block)
    assert changes.keys() == compose.keys()
    for name, service in compose.items():
        assert set(service["volumes"]) < set(changes[name]["volumes"])


def test_readme_adds_the_kubernetes_service_name_to_the_certificates(
    manifests: dict[str, Any],
) -> None:
    """The README writes the name that clients use to the ``names`` file."""
    text = text_of("conf/README.rst")
    [name] = re.findall(r"^ +echo (\S+) >> secure/names$", text, flags=re.M)
    assert f"``{name}:11000``" in text
    assert f"Service {name}" in manifests


def test_kubernetes_manifests_match_their_schemas(manifests: dict[str, Any]) -> None:
    validator = pytest.importorskip(
        "kubernetes_validate", reason="pip install kubernetes-validate"
    )
    for manifest in manifests.values():
        validator.validate(manifest, "1.34", strict=True)


def test_container_image_its_volumes_and_the_pods_use_one_non_root_user() -> None:
    image = (CONF / "Containerfile").read_text()
    [user] = re.findall(r"^USER (\d+):\1$", image, flags=re.M)
    assert int(user) > 0
    assert f"--owner={user} --group={user}" in image
    pods = (CONF / "kubernetes.yaml").read_text()
    assert re.findall(r"(?:runAsUser|runAsGroup|fsGroup): (\d+)", pods) == [user] * 3
