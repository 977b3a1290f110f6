"""Narrows the certificates that a TLS context accepts to those with certain names."""

from __future__ import annotations

import ssl
from contextlib import suppress
from ipaddress import ip_address
from typing import Any, NamedTuple


class AllowedNames(NamedTuple):
    """A certificate needs one of these common names, or must be valid for a host."""

    common_names: tuple[str, ...]
    hosts: tuple[str, ...]

    def enforce(self, context: ssl.SSLContext) -> None:
        """Make the handshakes of ``context.wrap_bio`` fail for other certificates."""
        check = self._check

        class Connection(ssl.SSLObject):
            def do_handshake(self) -> None:
                super().do_handshake()
                check(self.getpeercert() or {})

        context.sslobject_class = Connection

    def _check(self, certificate: dict[str, Any]) -> None:
        # As in Go, only the last common name counts.
        subject = dict(pair for part in certificate.get("subject", ()) for pair in part)
        if subject.get("commonName") in self.common_names:
            return
        for kind, name in certificate.get("subjectAltName", ()):
            if any(_covers(kind, name.lower(), host.lower()) for host in self.hosts):
                return
        allowed = ", ".join(self.common_names + self.hosts)
        raise ssl.SSLError(
            0, f"the certificate has none of the allowed names: {allowed}"
        )


def _covers(kind: str, name: str, host: str) -> bool:
    """Return whether an alternative name is valid for a host (RFC 6125, 6.4)."""
    with suppress(ValueError):
        address = ip_address(host.strip("[]"))
        return kind == "IP Address" and ip_address(name.strip()) == address
    host = host.removesuffix(".")
    return kind == "DNS" and name in (host, f"*.{host.partition('.')[2]}")
