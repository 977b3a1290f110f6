"""
A certificate that is not a user's changes nothing, and a user's grants only its rights.

The judge is a table of who may read what. It knows only how each certificate was made.
"""

import ssl
from base64 import b64encode
from datetime import UTC, datetime, timedelta
from itertools import product
from random import Random
from typing import TYPE_CHECKING

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import (
    Encoding,
    NoEncryption,
    PrivateFormat,
)

from hraftd.security.certificates import new_certificate
from hraftd.security.contexts import NODE_NAME, for_clients
from hraftd.security.directory import read_directory
from hraftd.security.tls import TlsLayer
from tests.security.links import CertifiedNode, Link
from tests.tools.seeds import SEED
from tests.tools.users import add_user, remove_user

if TYPE_CHECKING:
    from pathlib import Path

#: The first and the last day of a certificate, counted from today.
PERIODS = {"current": (-1, 1), "expired": (-9, -1), "future": (1, 9)}


def make(path: Path, name: x509.Name, period: str, issuers: int = 0) -> bytes:
    """Write a key and its certificate with a chain of issuers; return it in DER."""
    begins, ends = (datetime.now(UTC) + timedelta(days) for days in PERIODS[period])
    names = [x509.Name.from_rfc4514_string(f"CN=ca{n}") for n in range(issuers)]
    chain, issuer = [], None
    for subject in (*names, name):
        key = ec.generate_private_key(ec.SECP256R1())
        issuer = issuer or (subject, key)
        certificate = (
            x509.CertificateBuilder(
                issuer[0], subject, key.public_key(), 1, begins, ends
            )
            .add_extension(x509.BasicConstraints(subject != name, None), critical=True)
            .sign(issuer[1], SHA256())
        )
        chain.insert(0, certificate)
        issuer = subject, key
    path.write_bytes(
        b"".join(each.public_bytes(Encoding.PEM) for each in chain)
        + key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
    )
    return chain[0].public_bytes(Encoding.DER)


def certificates(node: CertifiedNode) -> dict[tuple[Path, ...], str | None]:
    """Return the files of all kinds of certificates, and the user that each proves."""
    folder, users = node.folder, node.directory / "users"
    found = {node.issue("app", "revoked"): None, (own := node.issue("app")): "app"}
    remove_user(node.directory, "app", but_newest=True)
    users_name = x509.load_pem_x509_certificate(own[0].read_bytes()).subject
    names = users_name, x509.Name.from_rfc4514_string("CN=app")
    for number, kind in enumerate(product(names, PERIODS, (0, 2))):
        make(path := folder / f"foreign{number}.pem", *kind)
        found[path,] = None
    *start, _ = users.read_text().splitlines()[-1].split()
    for period in PERIODS:
        name = x509.Name.from_rfc4514_string(f"CN={period}")
        der = make(path := folder / f"{period}.pem", name, period)
        with users.open("a") as file:
            print(*start, b64encode(der).decode(), file=file)
        found[path,] = "app" if period == "current" else None
    contents = read_directory(node.directory)
    of_node = new_certificate(contents["ca.pem"], contents["ca.key"], ["localhost"])
    # With http.pem, the server name chooses between two contexts.
    for path in (folder / "node.pem", node.directory / "http.pem"):
        path.touch(0o600)
        path.write_bytes(of_node.pem)
    found[folder / "node.pem",] = None
    return found


@pytest.mark.medium
@pytest.mark.parametrize("version", [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3])
def test_only_a_users_current_certificate_counts(
    tmp_path: Path, version: ssl.TLSVersion
) -> None:
    rng = Random(f"{SEED} {version.name}")
    node = CertifiedNode(tmp_path, fast_path=rng.random() < 0.5)
    add_user(node.directory, "anyone", ["read:anyone/"])
    cases = list(certificates(node).items())
    node.reload()
    rng.shuffle(cases)
    resumed = 0
    for files, owner in cases:
        context = for_clients((node.directory / "ca.pem").read_bytes())
        context.maximum_version = version
        context.load_cert_chain(*files)
        name, session = rng.choice(["localhost", NODE_NAME]), None
        for _ in range(2):
            server = node.security.current.certificates.http
            layer = TlsLayer(node.site.buildProtocol(None), server)
            link = Link(layer, context, name, node.clock, session)
            session = link.tls.session
            resumed += link.tls.session_reused
            for login, user in ((None, owner or "anyone"), (node.other, "other")):
                for prefix in ("app", "other"):
                    refusal = 401 if user == "anyone" else 403
                    status = link.status(f"GET /key/{prefix}/x?level=none", login)
                    assert status == (404 if prefix == user else refusal), files
            if owner is None:
                assert link.status("GET /key/anyone/x?level=none") == 404, files
        if files[0].name != "node.pem":
            with pytest.raises(ssl.SSLError):
                node.connect(files, NODE_NAME, to_raft=True).read()
    # Without tickets, only TLS 1.2 can resume a session.
    assert bool(resumed) == (version == ssl.TLSVersion.TLSv1_2)
