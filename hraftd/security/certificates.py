"""
A cluster's certificate authority, and the certificates that it issues to nodes.

Each node issues its own certificate for its own addresses when it starts, and renews it
halfway through its validity period. A running node's certificate therefore never
expires, and always matches the node's addresses. The keys use the P-256 curve, because
RSA handshakes take more of a node's CPU time.

Users' client certificates are not issued by the authority. They are self-signed, so no
node of any version can mistake one for a node's certificate.

This is the only module that reads the calendar date, which it needs for the validity
periods of certificates.
"""

from __future__ import annotations

import re
import secrets
from datetime import UTC, datetime, timedelta
from hashlib import sha256
from ipaddress import ip_address
from typing import TYPE_CHECKING, Any

from attrs import evolve, field, frozen
from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import (
    Encoding,
    NoEncryption,
    PrivateFormat,
    load_pem_private_key,
)
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from hraftd.security.contexts import NODE_NAME
from hraftd.security.errors import SecurityError

if TYPE_CHECKING:
    from collections.abc import Iterable

    from cryptography.hazmat.primitives.asymmetric.types import (
        CertificateIssuerPrivateKeyTypes,
    )

#: The validity periods of an authority and of a node's certificate.
_AUTHORITY_DAYS = 365 * 50
_NODE_DAYS = 800

#: An authority is backdated by this much, and node certificates are valid from the same
#: moment. This tolerates slow clocks, and keeps a certificate valid if its node's clock
#: was ahead when it was issued.
_BEFORE = timedelta(days=365)

#: A node acts as a server to some nodes and as a client to others.
_USES = (ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH)

#: A host name in ASCII. One that ends in a number is a mistyped IP address.
_DNS = re.compile(r"(\*\.)?([\w-]+\.)*(?!\d+$)[\w-]+")


@frozen
class Certificate:
    """
    A certificate and its key in PEM, with its expiry time.

    The expiry time is no later than that of the issuing authorities' certificates.
    """

    pem: bytes = field(repr=False)
    ends: datetime
    #: When the node renews it; ``None`` if a new certificate would not last longer.
    renewal: datetime | None = None

    @property
    def seconds_left(self) -> float:
        """Seconds until the certificate expires; negative once it has expired."""
        return (self.ends - datetime.now(UTC)).total_seconds()

    @property
    def has_expired(self) -> bool:
        return self.seconds_left <= 0

    @property
    def is_old(self) -> bool:
        """Whether the certificate is due for renewal."""
        return self.renewal is not None and self.renewal <= datetime.now(UTC)


def _pem_of(key: ec.EllipticCurvePrivateKey) -> bytes:
    return key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())


def _builder(subject: x509.Name, begins: datetime) -> x509.CertificateBuilder:
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .serial_number(x509.random_serial_number())
        .not_valid_before(begins)
    )


def _self_signed(
    name: x509.Name, key: ec.EllipticCurvePrivateKey, days: float
) -> x509.CertificateBuilder:
    """Begin a certificate that its own key will sign."""
    now = datetime.now(UTC)
    return (
        _builder(name, now - _BEFORE)
        .issuer_name(name)
        .public_key(key.public_key())
        .not_valid_after(now + timedelta(days=days))
    )


def new_authority() -> tuple[bytes, bytes]:
    """Create a certificate authority; return its certificate and key as PEM."""
    key = ec.generate_private_key(ec.SECP256R1())
    # A unique name, so that the authorities of two clusters cannot be confused.
    name = x509.Name(
        [x509.NameAttribute(NameOID.COMMON_NAME, f"hraftd {secrets.token_hex(4)}")]
    )
    certificate = (
        _self_signed(name, key, _AUTHORITY_DAYS)
        # Python refuses an authority whose constraints are not critical.
        .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
        .add_extension(_usage(of_authority=True), critical=True)
        .add_extension(
            x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False
        )
        .sign(key, SHA256())
    )
    return certificate.public_bytes(Encoding.PEM), _pem_of(key)


def _usage(*, of_authority: bool) -> x509.KeyUsage:
    return x509.KeyUsage(
        digital_signature=not of_authority,
        key_cert_sign=of_authority,
        crl_sign=of_authority,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        encipher_only=False,
        decipher_only=False,
    )


def _authority(
    ca_pem: bytes, key: CertificateIssuerPrivateKeyTypes
) -> x509.Certificate:
    """Return the certificate in ``ca.pem`` whose private key is ``key``."""
    for certificate in _load(ca_pem, "ca.pem"):
        if certificate.public_key() == key.public_key():
            return certificate
    raise SecurityError("ca.key does not match any certificate in ca.pem")


def digest_of_trusted(ca_pem: bytes) -> str:
    """Return a short digest of the authorities in ``ca.pem``, whatever their order."""
    return _digest(_load(ca_pem, "ca.pem"))


def digest_of_issuer(ca_pem: bytes, ca_key: bytes) -> str:
    """Return a short digest of the authority to which ``ca.key`` belongs."""
    return _digest([_authority(ca_pem, _load_key(ca_key, "ca.key"))])


def _digest(certificates: Iterable[x509.Certificate]) -> str:
    fingerprints = sorted({each.fingerprint(SHA256()) for each in certificates})
    return sha256(b"".join(fingerprints)).hexdigest()[:8]


def _load(pem: bytes, name: str) -> list[x509.Certificate]:
    try:
        certificates = x509.load_pem_x509_certificates(pem)
        for each in certificates:
            # The library parses these parts lazily, so force any errors now.
            _ = each.subject, each.extensions, each.public_key()
    except (
        ValueError,
        # Raised for an unknown string type by cryptography before version 43.
        KeyError,
        UnsupportedAlgorithm,
        x509.InvalidVersion,
        x509.DuplicateExtension,
    ):
        raise SecurityError(
            f"{name} does not contain a valid PEM certificate"
        ) from None
    return certificates


def _load_key(pem: bytes, name: str) -> CertificateIssuerPrivateKeyTypes:
    try:
        key = load_pem_private_key(pem, None)
    except TypeError:
        raise SecurityError(
            f"the key in {name} is protected by a passphrase, which is not supported"
        ) from None
    except ValueError, UnsupportedAlgorithm:
        raise SecurityError(f"{name} does not contain a PEM private key") from None
    if not hasattr(key, "sign"):
        raise SecurityError(f"the key in {name} cannot be used for signing")
    return key  # type: ignore[return-value]


def new_certificate(ca_pem: bytes, ca_key: bytes, names: Iterable[str]) -> Certificate:
    """
    Return a new certificate for a node.

    :param names: host names and IP addresses by which clients know the node.
    :raises SecurityError: if the authority's certificate or key is damaged, the two do
        not match, or the authority's certificate has expired.
    """
    authority_key = _load_key(ca_key, "ca.key")
    authority = _authority(ca_pem, authority_key)
    key = ec.generate_private_key(ec.SECP256R1())
    subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, NODE_NAME)])
    now = datetime.now(UTC)
    ends = now + timedelta(days=_NODE_DAYS)
    last = authority.not_valid_after_utc
    if last < now:
        raise SecurityError(
            "the certificate in ca.pem has expired; create a new directory with "
            "'hraftd secure', and copy only its ca.pem and ca.key to every node, so "
            "that the users are kept. Clients need the new ca.pem too"
        )
    certificate = (
        _builder(subject, min(now, authority.not_valid_before_utc))
        .issuer_name(authority.subject)
        .public_key(key.public_key())
        .not_valid_after(min(ends, last))
        .add_extension(
            x509.SubjectAlternativeName(
                [_general_name(name) for name in dict.fromkeys((NODE_NAME, *names))]
            ),
            critical=False,
        )
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(_usage(of_authority=False), critical=True)
        .add_extension(x509.ExtendedKeyUsage(_USES), critical=False)
        .add_extension(
            x509.AuthorityKeyIdentifier.from_issuer_public_key(
                authority_key.public_key()
            ),
            critical=False,
        )
        .add_extension(
            x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False
        )
        .sign(authority_key, SHA256())
    )
    pem = certificate.public_bytes(Encoding.PEM) + _pem_of(key)
    renewal = ends - timedelta(days=_NODE_DAYS / 2) if ends < last else None
    return Certificate(pem, min(ends, last), renewal)


def new_client_certificate(user: str) -> tuple[bytes, bytes]:
    """Create a self-signed client certificate; return it in DER, and its key in PEM."""
    key = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name(
        [
            # OpenSSL looks up trusted certificates by name, so each needs its own.
            x509.NameAttribute(
                NameOID.ORGANIZATION_NAME, f"hraftd user {secrets.token_hex(8)}"
            ),
            x509.NameAttribute(NameOID.COMMON_NAME, user),
        ]
    )
    # Like a password, it is meant to work until it is removed.
    certificate = (
        _self_signed(name, key, _AUTHORITY_DAYS)
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(_usage(of_authority=False), critical=True)
        .add_extension(
            x509.ExtendedKeyUsage([ExtendedKeyUsageOID.CLIENT_AUTH]), critical=False
        )
        .sign(key, SHA256())
    )
    return certificate.public_bytes(Encoding.DER), _pem_of(key)


def new_self_signed(hosts: Iterable[str], years: int) -> tuple[bytes, bytes]:
    """
    Create a server's certificate that no authority backs; return it and its key as PEM.

    It has no common name, so it cannot stand for a user or a member.
    """
    key = ec.generate_private_key(ec.SECP256R1())
    owner = f"hraftd self-signed {secrets.token_hex(8)}"
    name = x509.Name([x509.NameAttribute(NameOID.ORGANIZATION_NAME, owner)])
    names = x509.SubjectAlternativeName(map(_general_name, hosts))
    certificate = (
        _self_signed(name, key, 365 * years)
        .add_extension(names, critical=False)
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(_usage(of_authority=False), critical=True)
        .add_extension(
            x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH]), critical=False
        )
        .sign(key, SHA256())
    )
    return certificate.public_bytes(Encoding.PEM), _pem_of(key)


def hosts_missing_from(pem: bytes, hosts: Iterable[str]) -> list[str]:
    """Return the hosts that a readable certificate does not name."""
    first = x509.load_pem_x509_certificate(pem)
    names = _extension(first, x509.SubjectAlternativeName) or ()
    return [host for host in hosts if _general_name(host) not in names]


def is_in_date(der: bytes) -> bool:
    """Return whether a certificate can be read, and is within its validity period."""
    try:
        certificate = x509.load_der_x509_certificate(der)
        begins = certificate.not_valid_before_utc
        ends = certificate.not_valid_after_utc
    except ValueError, x509.InvalidVersion:
        return False
    return begins <= datetime.now(UTC) <= ends


def is_certificate_name(name: str) -> bool:
    """Return whether a name is an IP address or a host name, with optional ``*.``."""
    try:
        general = _general_name(name)
    except SecurityError:
        return False
    return isinstance(general, x509.IPAddress) or bool(_DNS.fullmatch(general.value))


def _general_name(name: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ip_address(name))
    except ValueError:
        pass
    try:
        # Clients ignore a trailing dot when they compare names.
        return x509.DNSName(name.rstrip(".").encode("idna").decode("ascii"))
    except ValueError:
        raise SecurityError(f"{name!r} is not a valid host name") from None


def read_certificate(pem: bytes, name: str) -> Certificate:
    """
    Load a certificate that was not issued by hraftd.

    :param pem: the certificate, any intermediate certificates, and the key.
    :param name: the name of the file, for errors.
    :raises SecurityError: if the certificate is damaged, or its key does not match.
    """
    certificate, *intermediates = _load(pem, name)
    key = _load_key(pem, name)
    if key.public_key() != certificate.public_key():
        raise SecurityError(f"the key in {name} does not match its certificate")
    ends = min(each.not_valid_after_utc for each in (certificate, *intermediates))
    return Certificate(pem, ends)


def _extension(certificate: x509.Certificate, kind: type[Any]) -> Any:
    """Return an extension of a certificate, or ``None`` if it is absent."""
    try:
        return certificate.extensions.get_extension_for_class(kind).value
    except x509.ExtensionNotFound:
        return None


def certificate_of_node(pem: bytes, ca_pem: bytes) -> Certificate:
    """
    Load an externally issued certificate, and check that a node can use it.

    A node uses this certificate as a TLS client too, when it connects to its peers.
    Without this check, a node with a server-only certificate could accept connections
    from its peers but never connect to them.

    :return: the certificate, with an expiry no later than its authority's.
    :raises SecurityError: if the certificate is damaged, expired or unsuitable for a
        node.
    """
    found = read_certificate(pem, "node.pem")
    if found.has_expired:
        raise SecurityError(f"node.pem expired on {found.ends:%Y-%m-%d}")
    first, *intermediates = _load(pem, "node.pem")
    names = _extension(first, x509.SubjectAlternativeName)
    dns = names.get_values_for_type(x509.DNSName) if names else []
    if NODE_NAME not in dns:
        raise SecurityError(
            f"the certificate in node.pem must include the DNS name {NODE_NAME} in "
            "its subject alternative names, because that is how hraftd recognizes a "
            "node"
        )
    uses = _extension(first, x509.ExtendedKeyUsage)
    if uses and not set(uses).issuperset(_USES):
        raise SecurityError(
            "the certificate in node.pem must be valid both for servers and for "
            "clients (extended key usage serverAuth and clientAuth)"
        )
    authorities = _load(ca_pem, "ca.pem")
    for certificate in (first, *intermediates):
        for authority in authorities:
            try:
                certificate.verify_directly_issued_by(authority)
            except InvalidSignature, TypeError, ValueError:
                continue
            return evolve(found, ends=min(found.ends, authority.not_valid_after_utc))
    raise SecurityError(
        "the certificate in node.pem was not issued by the CA in ca.pem"
    )


def common_name(der: bytes) -> str | None:
    """Return the last common name of a certificate's subject, as Go's library does."""
    try:
        subject = x509.load_der_x509_certificate(der).subject
    except ValueError:
        return None
    names = subject.get_attributes_for_oid(NameOID.COMMON_NAME)
    return str(names[-1].value) if names else None
