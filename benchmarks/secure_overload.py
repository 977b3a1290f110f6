"""
Overload on the cluster that the guide describes.

The nodes have TLS and users, and each handshake is costly: they show clients a
certificate with a 4,096-bit RSA key, and proxies ask them for the curve P-384 unless
their configuration says otherwise. The flood and the bystanders reach them directly, or
through one of the manual's proxies. Probes go straight to the nodes, from an address of
their own.
"""

from __future__ import annotations

from contextlib import contextmanager
from typing import TYPE_CHECKING

from attrs import evolve, frozen

from benchmarks.asking import TlsPort, ask, until
from benchmarks.overload import Overload
from benchmarks.processes import Child, free_port
from benchmarks.systems.hraftd import PUBLIC_AUTHORITY, Features, Hraftd
from tests.tools.proxies import PROXIES, command_line, configuration, program_at

if TYPE_CHECKING:
    from collections.abc import Iterator

    from benchmarks.measurements import Trial
    from benchmarks.systems.cluster import Cluster, System

__all__ = ["SecureOverload"]

#: A proxy asks nodes for the first of these curves, and accepts all from its clients.
_OPENSSL_CONF = """\
openssl_conf = init
[init]
ssl_conf = ssl
[ssl]
system_default = defaults
[defaults]
Groups = P-384:P-256:X25519
"""


@frozen
class SecureOverload(Overload):
    """Offer three secure nodes a multiple of their capacity."""

    LABELS = {
        **Overload.LABELS,
        "nodes_out": "nodes taken out by the proxy",
        "offered": "load, as a multiple of the capacity",
    }

    #: A name in :data:`tests.tools.proxies.PROXIES`; ``None`` for no proxy.
    proxy: str | None = None

    def why_missing(self) -> str | None:
        if self.proxy is None or program_at(program := PROXIES[self.proxy][0]):
            return None
        return f"install {program}"

    def run(self, system: System, trial: Trial) -> dict[str, float]:
        assert isinstance(system, Hraftd)
        features = Features(tls=True, user=True, rights=("write",), large_key=True)
        return super().run(evolve(system, features=features), trial)

    @contextmanager
    def entrances(
        self, cluster: Cluster, figures: dict[str, float]
    ) -> Iterator[list[int]]:
        """Run the proxy, if there is one."""
        ports = [node.http for node in cluster.nodes]
        if self.proxy is None:
            yield ports
            return
        first, folder = ports[0], cluster.folder
        assert isinstance(first, TlsPort)
        port = TlsPort(free_port(), first.context, first.authorization)
        ca, certificate = folder / "secure" / "ca.pem", folder / "proxy.pem"
        certificate.write_bytes(PUBLIC_AUTHORITY.issue(["localhost"]))
        text = configuration(self.proxy, port, ports, ca, certificate)
        (folder / "openssl.cnf").write_text(_OPENSSL_CONF)
        line = "env", f"OPENSSL_CONF={folder / 'openssl.cnf'}"
        line += command_line(self.proxy, text, folder)
        proxy = Child(folder / "proxy", line=line)
        proxy.start()
        try:
            until(lambda: ask(port, "GET", "/status"), "the proxy")
            yield [port] * len(ports)
            figures["nodes_out"] = proxy.log.count(" is DOWN")
        finally:
            proxy.kill()
