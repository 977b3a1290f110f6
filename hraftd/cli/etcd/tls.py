"""Translates etcd's flags for TLS."""

from __future__ import annotations

from typing import TYPE_CHECKING

from hraftd.cli.etcd.flags import FlagError

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from hraftd.node.settings import Port
    from hraftd.security.own_certificates import CertificateFiles


def certificates_of(
    given: Mapping[str, str], prefix: str, ports: Sequence[Port]
) -> CertificateFiles | None:
    """Return the files for some ports, whose flags start with ``prefix``."""
    names = ("cert-file", "key-file", "trusted-ca-file", "client-cert-auth")
    flags = [f"--{prefix}{name}" for name in names]
    cert, key, ca, auth = values = [given.get(flag[2:]) for flag in flags]
    if not any(port.has_tls for port in ports):
        for flag, value in zip(flags, values, strict=True):
            if value not in (None, "false"):
                raise FlagError(f"{flag} needs an https URL in --{ports[0].flag}")
        return None
    if cert is None or key is None:
        raise FlagError(f"an https URL needs {flags[0]} and {flags[1]}")
    if auth == "true" and ca is None:
        raise FlagError(f"{flags[3]} needs {flags[2]}")
    return cert, key, ca
