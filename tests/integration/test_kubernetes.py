"""
kube-apiserver keeps its objects in a secure cluster, using a client certificate.

With Kubernetes' controllers, it also runs the manifest and the script in ``conf/``.
"""

import json
import ssl
from contextlib import closing, contextmanager, suppress
from http.client import HTTPSConnection
from typing import TYPE_CHECKING, Any

import pytest
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec

from tests.tools.ports import free_port
from tests.tools.processes import DEADLINE, ROOT, until
from tests.tools.users import add_certificate, add_user

from .programs import background, eventually, kill_leader, needs

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence
    from pathlib import Path

    from tests.tools.nodes import NodeProcess, ProcessCluster

pytestmark = [
    pytest.mark.release,
    needs("kube-apiserver", "kubernetes-server"),
    needs("kubectl", "kubernetes-client"),
    pytest.mark.usefixtures("as_tls_admin"),
]

CONFIG_MAPS = "/api/v1/namespaces/default/configmaps"

#: The most that a node sends in response to one read.
RESPONSE_BYTES = 8 * 2**20


class Kubernetes:
    """The files and command lines of kube-apiserver and kubectl, on loopback."""

    def __init__(self, folder: Path, etcd_options: Sequence[str]) -> None:
        self._folder = folder
        key, tokens, config = (
            folder / "accounts.key",
            folder / "tokens",
            folder / "kube",
        )
        key.write_bytes(
            ec.generate_private_key(ec.SECP256R1()).private_bytes(
                serialization.Encoding.PEM,
                serialization.PrivateFormat.TraditionalOpenSSL,
                serialization.NoEncryption(),
            )
        )
        tokens.write_text("secret,admin,1,system:masters\n")
        config.touch()
        self._port = free_port()
        self._authority = folder / "serving" / "apiserver.crt"
        self._server = [
            "kube-apiserver",
            *etcd_options,
            f"--secure-port={self._port}",
            "--bind-address=127.0.0.1",
            "--advertise-address=127.0.0.1",
            "--endpoint-reconciler-type=none",
            "--service-cluster-ip-range=10.0.0.0/24",
            f"--cert-dir={self._authority.parent}",
            f"--token-auth-file={tokens}",
            "--service-account-issuer=https://localhost",
            f"--service-account-key-file={key}",
            f"--service-account-signing-key-file={key}",
        ]
        self.kubectl = [
            "kubectl",
            f"--kubeconfig={config}",
            f"--cache-dir={folder / 'cache'}",
            f"--server=https://127.0.0.1:{self._port}",
            f"--certificate-authority={self._authority}",
            "--token=secret",
        ]

    @contextmanager
    def serving(self, *options: str) -> Iterator[None]:
        """Run kube-apiserver during the context, which begins once it is ready."""
        line = [*self._server, *options]
        with background(self._folder / "kube-apiserver", line) as server:

            def is_ready() -> bool:
                assert server.is_running, "kube-apiserver has exited"
                return self._has("/readyz") and self._has("/api/v1/namespaces/default")

            until(is_ready, "kube-apiserver is ready", 3 * DEADLINE)
            yield

    @contextmanager
    def controlling(self) -> Iterator[None]:
        """Run the controllers of StatefulSets and disruption budgets."""
        self.run("config", "set-credentials", "it", "--token=secret")
        self.run("config", "set-cluster", "it", *self.kubectl[3:5])
        self.run("config", "set-context", "it", "--cluster=it", "--user=it")
        self.run("config", "use-context", "it")
        line = [
            "kube-controller-manager",
            f"--kubeconfig={self._folder / 'kube'}",
            "--leader-elect=false",
            "--secure-port=0",
            "--controllers=statefulset,disruption,serviceaccount",
        ]
        with background(self._folder / "kube-controller-manager", line):
            yield

    def _has(self, path: str) -> bool:
        """Whether the server has a path. Polling with kubectl would occupy a core."""
        with suppress(OSError):
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
            context.load_verify_locations(self._authority)
            connection = HTTPSConnection(
                "127.0.0.1", self._port, timeout=DEADLINE, context=context
            )
            with closing(connection):
                connection.request(
                    "GET", path, None, {"Authorization": "Bearer secret"}
                )
                return connection.getresponse().status == 200
        return False

    def run(self, *words: str, given: str = "") -> str:
        return eventually([*self.kubectl, *words], given)

    def apply(self, values: dict[str, str]) -> None:
        """Create or update a ConfigMap for each name."""
        items = [
            {
                "apiVersion": "v1",
                "kind": "ConfigMap",
                "metadata": {"name": name},
                "data": {"value": value},
            }
            for name, value in values.items()
        ]
        given = json.dumps({"apiVersion": "v1", "kind": "List", "items": items})
        self.run("apply", "--server-side", "--validate=false", "-f", "-", given=given)

    def page(self, query: str) -> Any:
        return json.loads(self.run("get", "--raw", f"{CONFIG_MAPS}?{query}"))


def values_in(page: Any) -> dict[str, str]:
    return {each["metadata"]["name"]: each["data"]["value"] for each in page["items"]}


def start_cluster(
    processes: ProcessCluster, secure: Path
) -> tuple[list[NodeProcess], list[str]]:
    """Return three secure nodes, and the options that connect kube-apiserver."""
    certificate, key = secure.with_name("kube.crt"), secure.with_name("kube.key")
    add_user(secure, "kube", ["write:etcd/"])
    add_certificate(secure, "kube", certificate, key)
    # The limit for values is etcd's default limit for requests, 1.5 MiB.
    options = "--secure", str(secure), "--max-value-bytes", "1572864"
    nodes = processes.cluster(3, options=options)
    servers = ",".join(f"https://127.0.0.1:{node.http_port}" for node in nodes)
    return nodes, [
        f"--etcd-servers={servers}",
        f"--etcd-cafile={secure / 'ca.pem'}",
        f"--etcd-certfile={certificate}",
        f"--etcd-keyfile={key}",
    ]


def test_kube_apiserver_survives_a_failover_and_restarts_with_large_config_maps(
    processes: ProcessCluster, secure_directory: Path, tmp_path: Path
) -> None:
    """One test covers both, because kube-apiserver takes many seconds to start."""
    nodes, etcd_options = start_cluster(processes, secure_directory)
    kube = Kubernetes(tmp_path, etcd_options)
    large = {f"large{number}": str(number) * 1_000_000 for number in range(9)}
    assert sum(map(len, large.values())) > RESPONSE_BYTES

    # Without the cache, hraftd itself serves the lists and watches of ConfigMaps.
    with kube.serving("--watch-cache-sizes=configmaps#0"):
        kube.apply(dict.fromkeys("abcd", "old"))
        first = kube.page("limit=2")["metadata"]
        path = f"{CONFIG_MAPS}?watch=1&resourceVersion={first['resourceVersion']}"
        line = [*kube.kubectl, "get", "--raw", path]
        with background(tmp_path / "watch", line) as watch:
            kube.apply({"c": "new"})
            kube.run("delete", "configmap", "d", "--ignore-not-found", "--wait=false")
            # A later page is read at the revision of the first.
            rest = kube.page(f"limit=9&continue={first['continue']}")
            assert values_in(rest) == {"c": "old", "d": "old"}

            killed = kill_leader(nodes)
            kube.apply({"e": "new"})
            until(lambda: watch.log.count("\n") >= 3, "the watch has every event")
            assert [
                (event["type"], event["object"]["metadata"].get("name"))
                for event in map(json.loads, watch.log.splitlines())
            ] == [("MODIFIED", "c"), ("DELETED", "d"), ("ADDED", "e")]
        killed.start()
        kube.apply(large)

    # To fill its cache, the server asks for all ConfigMaps in one read.
    with kube.serving():
        small = {"a": "old", "b": "old", "c": "new", "e": "new"}
        cached = values_in(kube.page("resourceVersion=0"))
        assert cached.keys() == {*small, *large}
        # Comparing each value keeps megabytes out of the report of a failure.
        assert all(cached[name] == value for name, value in (small | large).items())

        kube.apply({"f": "new"})
        current = kube.page("fieldSelector=metadata.name%3Df")
        assert values_in(current) == {"f": "new"}


@needs("kube-controller-manager", "kubernetes-server")
def test_rollout_never_stops_a_ready_node_while_another_is_not_ready(
    processes: ProcessCluster, secure_directory: Path, tmp_path: Path
) -> None:
    """There is no kubelet, so the test reports the states of the pods."""
    _, etcd_options = start_cluster(processes, secure_directory)
    kube = Kubernetes(tmp_path, etcd_options)

    def pods() -> dict[str, str]:
        items = json.loads(kube.run("get", "pods", "--output=json"))["items"]
        return {each["metadata"]["name"]: each["metadata"]["uid"] for each in items}

    def report(name: str, *, is_ready: bool) -> None:
        conditions = [{"type": "Ready", "status": str(is_ready)}]
        patch = json.dumps({"status": {"phase": "Running", "conditions": conditions}})
        kube.run("patch", "pod", name, "--subresource=status", f"--patch={patch}")

    def replaced() -> set[str]:
        return {name for name, uid in pods().items() if uid != original[name]}

    def wait_for_refusals() -> None:
        count = rollout.log.count("disruption budget")
        until(lambda: rollout.log.count("disruption budget") > count + 2, "refusals")

    with kube.serving(), kube.controlling():
        kube.run("apply", "--filename", str(ROOT / "conf/kubernetes.yaml"))
        until(lambda: len(pods()) == 3, "the pods exist")
        original = pods()
        for name in original:
            report(name, is_ready=name != "hraftd-1")
        kube.run("rollout", "restart", "statefulset/hraftd")
        line = [str(ROOT / "conf/rollout.sh"), *kube.kubectl[1:]]
        with background(tmp_path / "rollout", line) as rollout:
            # The broken pod goes first, since the change may be what fixes it.
            done: set[str] = set()
            while done != set(original):
                until(lambda: replaced() - done, "a pod is replaced")
                if len(done) < 2:
                    wait_for_refusals()
                [name] = replaced() - done
                assert done or name == "hraftd-1"
                assert rollout.is_running
                done.add(name)
                report(name, is_ready=True)
            assert rollout.ended() == 0
