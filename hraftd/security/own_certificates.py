"""
TLS with certificates that the user provides, instead of a security directory.

A server that has a trusted authority requires a certificate from it, and admits every
such certificate. A client checks the host that it has dialled.
"""

from __future__ import annotations

import ssl
from pathlib import Path
from typing import TypeAlias

from twisted.logger import Logger

from hraftd.security.access import Access, reloading
from hraftd.security.contexts import for_clients, for_http, load_certificate, trust
from hraftd.security.errors import SecurityError
from hraftd.security.private_files import check_path, read_as_utf8

_log = Logger()

#: The paths of a certificate, its key, and the trusted authorities. Without the last,
#: a server admits every client, and a client trusts the system's authorities.
CertificateFiles: TypeAlias = tuple[str, str, str | None]


class OwnCertificates:
    """The TLS contexts for some files. Changed files apply to new connections."""

    def __init__(self, files: CertificateFiles) -> None:
        """Read the files, or raise :exc:`SecurityError`."""
        paths = [Path(name).absolute() for name in files if name]
        self._problem = ""
        self._latest = reloading(paths, lambda: _read(paths), self._warn)

    def _warn(self, error: SecurityError) -> None:
        if str(error) != self._problem:
            self._problem = str(error)
            _log.warn("still using the previous certificates: {error}", error=error)

    def server_context(self) -> ssl.SSLContext:
        return self._latest()[0]

    def client_context(self) -> ssl.SSLContext:
        return self._latest()[1]

    def access(self) -> Access:
        """Return the settings for an HTTP client that presents the certificate."""
        return Access(((self.client_context(), None),))


def _read(paths: list[Path]) -> tuple[ssl.SSLContext, ssl.SSLContext]:
    for path in paths:
        check_path(path)
    try:
        certificate, key, *authorities = map(read_as_utf8, paths)
    except OSError as error:
        raise SecurityError(f"cannot read {error.filename}: {error.strerror}") from None
    pem, ca_pem = b"\n".join((certificate, key)), next(iter(authorities), None)
    try:
        client = for_clients(ca_pem)
    except SecurityError:
        raise SecurityError(f"{paths[2]} does not contain a PEM certificate") from None
    load_certificate(client, pem)
    inbound = for_http(pem)
    if ca_pem is not None:
        inbound.verify_mode = ssl.CERT_REQUIRED
        trust(inbound, ca_pem)
    return inbound, client
