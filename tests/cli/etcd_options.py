"""Turns etcd's flags into a node's settings and warnings."""

from typing import Any

from twisted.logger import LogLevel, capturedLogs, formatEvent

from hraftd.cli.etcd.sources import complete, parse_command_line
from hraftd.cli.etcd.translation import EtcdOptions

TLS = "--listen-client-urls https://a:2 --cert-file c --key-file k"
RSA_SUITE = "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256"
ECDSA_SUITE = "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305"
PEER_TLS = "--listen-peer-urls https://a:1 --peer-cert-file c --peer-key-file k"


def options_for(line: str, **variables: str) -> EtcdOptions:
    options = EtcdOptions(complete(parse_command_line(line.split()), variables))
    options.parseOptions([])
    return options


def settings_for(line: str = "", **variables: str) -> Any:
    return options_for(line, **variables).settings


def warnings_for(line: str) -> tuple[Any, str]:
    """Return the settings, and the text of the warnings."""
    with capturedLogs() as events:
        settings = settings_for(line)
    warnings = [event for event in events if event["log_level"] is LogLevel.warn]
    return settings, "\n".join(map(formatEvent, warnings))
