"""A custom certificate authority, for certificates that hraftd never issues."""

from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING, Any

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import (
    Encoding,
    NoEncryption,
    PrivateFormat,
)
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from hraftd.security.contexts import NODE_NAME

if TYPE_CHECKING:
    from collections.abc import Sequence

SERVER = (ExtendedKeyUsageOID.SERVER_AUTH,)
CLIENT = (ExtendedKeyUsageOID.CLIENT_AUTH,)
BOTH = (*SERVER, *CLIENT)


def pem_of(key: Any) -> bytes:
    """Return a private key in OpenSSL's traditional PEM format."""
    return key.private_bytes(
        Encoding.PEM, PrivateFormat.TraditionalOpenSSL, NoEncryption()
    )


class Authority:
    """
    A root or intermediate certificate authority.

    :ivar pem: the authority's own certificate.
    """

    def __init__(self, name: str = "own", by: Authority | None = None) -> None:
        self.name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])
        self.key: Any = ec.generate_private_key(ec.SECP256R1())
        issuer = by or self
        self.pem = issuer._sign(
            self._begun(self.name, self.key, 3650).add_extension(
                x509.BasicConstraints(ca=True, path_length=None), critical=True
            )
        )

    @staticmethod
    def _begun(subject: x509.Name, key: Any, days: float) -> x509.CertificateBuilder:
        now = datetime.now(UTC)
        return (
            x509.CertificateBuilder()
            .subject_name(subject)
            .public_key(key.public_key())
            .serial_number(x509.random_serial_number())
            .not_valid_before(now - timedelta(days=100))
            .not_valid_after(now + timedelta(days=days))
        )

    def _sign(self, builder: x509.CertificateBuilder) -> bytes:
        signed = builder.issuer_name(self.name).sign(self.key, SHA256())
        return signed.public_bytes(Encoding.PEM)

    def issue(
        self,
        names: Sequence[str] = (NODE_NAME, "localhost"),
        uses: Sequence[x509.ObjectIdentifier] = BOTH,
        days: float = 100,
        *,
        is_rsa: bool = False,
        rsa_bits: int = 2048,
    ) -> bytes:
        """Return a certificate and its key, in one PEM."""
        key: Any = (
            rsa.generate_private_key(65537, rsa_bits)
            if is_rsa
            else ec.generate_private_key(ec.SECP256R1())
        )
        subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "somebody")])
        builder = self._begun(subject, key, days)
        if names:
            builder = builder.add_extension(
                x509.SubjectAlternativeName([x509.DNSName(name) for name in names]),
                critical=False,
            )
        if uses:
            builder = builder.add_extension(x509.ExtendedKeyUsage(uses), critical=False)
        return self._sign(builder) + pem_of(key)
