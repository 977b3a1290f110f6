"""
Keeps the certificates of ``--auto-tls`` and ``--peer-auto-tls`` in the data directory.

They are where etcd has them, since scripts pass that file to clients as their CA file.
"""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING

from twisted.logger import Logger

from hraftd.security.certificates import (
    new_self_signed,
    read_certificate,
)
from hraftd.security.errors import SecurityError
from hraftd.security.private_files import read_as_utf8, replacing
from hraftd.storage.database_file import make_directory

if TYPE_CHECKING:
    from hraftd.security.certificates import Certificate
    from hraftd.security.own_certificates import CertificateFiles

_log = Logger()

#: For this long before a certificate expires, the node warns, and a start replaces it.
_RENEWAL_SECONDS = 30 * 86_400


def ensure_certificate(files: CertificateFiles) -> Certificate:
    """
    Return a self-signed certificate, which is new unless a lasting pair exists.

    A crash between the two files leaves a pair that the next start replaces. A missing
    host is no reason to replace one, since clients of the other hosts may have a copy.

    :raises OSError: if the files cannot be read or written.
    :raises SecurityError: if a host cannot be named in a certificate.
    """
    assert files.self_signed is not None
    paths = Path(files.certificate), Path(files.key)
    with suppress(FileNotFoundError, SecurityError):
        pem = b"\n".join(map(read_as_utf8, paths))
        existing = read_certificate(pem, files.certificate)
        if not _expires_soon(existing):
            return existing
        _log.warn(
            "replacing {path}, which is valid until {ends}; give the new file to the "
            "clients that have a copy",
            path=files.certificate,
            ends=existing.ends.date(),
        )
    contents = new_self_signed(files.self_signed.hosts, files.self_signed.years)
    make_directory(paths[0].parent)
    for path, content in zip(paths, contents, strict=True):
        with replacing(path) as file:
            file.write(content)
    _log.info("created the certificate {path}", path=files.certificate)
    return read_certificate(b"\n".join(contents), files.certificate)


def _expires_soon(certificate: Certificate) -> bool:
    return certificate.seconds_left < _RENEWAL_SECONDS


def expiry_warnings(certificate: Certificate, path: str) -> list[str]:
    """Return a warning if a restart would replace the certificate."""
    if not _expires_soon(certificate):
        return []
    verb = "expired" if certificate.has_expired else "expires"
    return [
        f"the certificate of --auto-tls {verb} on {certificate.ends:%Y-%m-%d}; restart "
        f"the node, and give the new {path} to the clients that have a copy"
    ]
