"""Certificate files for nodes with etcd's flags."""

from pathlib import Path

from twisted.internet.task import Clock
from twisted.logger import capturedLogs, formatEvent

from hraftd.node.etcd_startup.etcd_ports import EtcdPorts
from tests.cli.etcd_options import PEER_TLS, settings_for
from tests.security.authority import Authority

PEERS = f"{PEER_TLS} --peer-trusted-ca-file ca"

CA = Authority("ca")


def write(pem: bytes, trusted: bytes = CA.pem) -> None:
    certificate, end, key = pem.rpartition(b"-----END CERTIFICATE-----\n")
    for name, content in (("c", certificate + end), ("k", key), ("ca", trusted)):
        Path(name).write_bytes(content)


def warnings_at_start(line: str) -> str:
    settings = settings_for(line).etcd
    with capturedLogs() as events:
        EtcdPorts(settings, Clock())
    return "\n".join(map(formatEvent, events))
