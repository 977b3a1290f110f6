"""
Compiling and running grpc.go, the load generator for etcd's gRPC API.

It uses Go's gRPC library, as etcd's own client does. It sends the same keys and values
as wrk and prints the same figures, but its clients share a few connections. Each
call has its own deadline.
"""

from __future__ import annotations

import json
import os
import shutil
import ssl
import subprocess
from functools import cache
from pathlib import Path
from typing import TYPE_CHECKING

from attrs import asdict

from benchmarks.asking import PASSWORD, USER, TlsPort, UserPort
from benchmarks.processes import ROOT, run_clients
from benchmarks.requests import TTL_SECONDS, Kind, encode_value
from benchmarks.wrk import TIMEOUT, Result, read_output

if TYPE_CHECKING:
    from benchmarks.requests import Workload

__all__ = [
    "CONNECTIONS",
    "GOPATH",
    "INSTALL",
    "WATCHES",
    "compile_go",
    "run_grpc",
    "why_no_grpc",
]

INSTALL = (
    "install Go with gRPC (Debian: apt-get install golang-go golang-google-grpc-dev)"
)

#: The maximum number of connections to a node, shared by all clients.
CONNECTIONS = 4

#: The watches of a fan-out, and the streams and connections that they share.
WATCHES, _WATCH_STREAMS, _WATCH_CONNECTIONS = 1000, 100, 10

#: Where Debian's packages put the source of Go's libraries.
GOPATH = Path("/usr/share/gocode")

_SOURCE = Path(__file__).with_name("grpc.go")


def why_no_grpc() -> str | None:
    """Return installation instructions, or ``None`` if Go and gRPC are present."""
    has_library = (GOPATH / "src" / "google.golang.org" / "grpc").is_dir()
    return None if shutil.which("go") and has_library else INSTALL


@cache
def compile_go(source: Path) -> Path:
    """
    Compile a program. Only the first build is slow, as Go caches it.

    :raises ValueError: with the compiler's output, if compilation fails.
    """
    program = ROOT / "build" / f"benchmarks-{source.stem}"
    done = subprocess.run(
        ["go", "build", "-o", str(program), str(source)],
        env={**os.environ, "GO111MODULE": "off", "GOPATH": str(GOPATH)},
        capture_output=True,
        text=True,
        check=False,
    )
    if done.returncode:
        raise ValueError(f"{source.name} cannot be compiled: {done.stderr.strip()}")
    return program


def run_grpc(port: int, workload: Workload) -> Result:
    """
    Run a workload against a node of etcd or hraftd.

    On a port with users, the clients authenticate as :data:`~benchmarks.asking.USER`.

    :raises ValueError: with the generator's output, if it fails.
    """
    settings = {
        "port": port,
        "otherPorts": workload.other_ports,
        "connections": min(workload.clients, CONNECTIONS),
        "clients": workload.clients,
        "seconds": workload.seconds,
        "timeout": TIMEOUT,
        "kind": workload.kind.value,
        "keys": asdict(workload.keys),
        "value": encode_value(workload.value),
        "pageKeys": workload.page_keys,
        "revision": workload.revision,
        "ttl": TTL_SECONDS,
    }
    if workload.kind is Kind.WATCH:
        settings |= {
            "watches": WATCHES,
            "streams": _WATCH_STREAMS,
            "connections": _WATCH_CONNECTIONS,
        }
    if isinstance(port, TlsPort):
        [authority] = port.context.get_ca_certs(binary_form=True)
        settings["authority"] = ssl.DER_cert_to_PEM_cert(authority)
    if isinstance(port, UserPort):
        settings |= {"user": USER, "password": PASSWORD}
    command = [str(compile_go(_SOURCE))]
    output = run_clients(command, workload.seconds + 60, json.dumps(settings))
    return read_output(output)
