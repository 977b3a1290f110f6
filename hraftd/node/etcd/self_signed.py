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
    hosts_missing_from,
    new_self_signed,
    read_certificate,
)
from hraftd.security.errors import SecurityError
from hraftd.security.private_files import read_as_utf8, replacing
from hraftd.storage.database_file import make_directory

if TYPE_CHECKING:
    from hraftd.security.own_certificates import CertificateFiles

_log = Logger()


def ensure_certificate(files: CertificateFiles) -> list[str]:
    """
    Create a self-signed certificate and its key, unless a valid pair exists.

    A crash between the two files leaves a pair that the next start replaces.

    :return: the hosts that an existing certificate lacks. That is no reason to replace
        it, since clients of the other hosts may have a copy.
    :raises OSError: if the files cannot be read or written.
    :raises SecurityError: if a host cannot be named in a certificate.
    """
    assert files.self_signed is not None
    paths = Path(files.certificate), Path(files.key)
    with suppress(FileNotFoundError, SecurityError):
        pem = b"\n".join(map(read_as_utf8, paths))
        if not read_certificate(pem, files.certificate).has_expired:
            return hosts_missing_from(pem, files.self_signed.hosts)
    contents = new_self_signed(files.self_signed.hosts, files.self_signed.years)
    make_directory(paths[0].parent)
    for path, content in zip(paths, contents, strict=True):
        with replacing(path) as file:
            file.write(content)
    _log.info("created the certificate {path}", path=files.certificate)
    return []
