"""
Lets a client of the HTTP port finish its handshake with a certificate that is not ours.

A server cannot ask for a certificate without getting whichever one the client has.
OpenSSL then aborts the handshake unless it trusts that certificate, and Python's
``ssl`` has no callback to overrule it. But ``ssl`` can show each handshake message
before OpenSSL acts on it. So a connection that presents an unknown certificate is moved
to a context of its own, which trusts exactly that certificate.

This grants nothing. OpenSSL still checks that the client has the certificate's key, and
a request gets a user's rights only if the ``users`` file contains the very certificate
(:mod:`hraftd.node.web.access.permissions`), however the connection was made or resumed.
If the private callback disappears from ``ssl``, such handshakes merely fail.
"""

from __future__ import annotations

import ssl
from contextlib import suppress
from typing import Any

from hraftd.security.certificates import is_in_date

#: The type of a handshake record (RFC 8446, 5.1).
_HANDSHAKE = 22
#: The type of a Certificate message (RFC 8446, 4).
_CERTIFICATE = 11

#: OpenSSL's ``X509_V_FLAG_NO_CHECK_TIME``, for which ``ssl`` has no name.
_NO_CHECK_TIME = 0x200000

#: ``SSL_OP_NO_TX_CERTIFICATE_COMPRESSION`` and ``SSL_OP_NO_RX_CERTIFICATE_COMPRESSION``
#: of OpenSSL 3.2. A compressed certificate (RFC 8879) could not be read here.
_NO_COMPRESSION = 1 << 33 | 1 << 34


def accept_users(context: ssl.SSLContext, certificates: frozenset[bytes]) -> None:
    """
    Ask clients of the HTTP port for a certificate; the users' are given in DER.

    If there are none, clients are not asked, because a browser might prompt its user.
    """
    if not certificates:
        return
    for certificate in certificates:
        context.load_verify_locations(cadata=certificate)
    context.verify_mode = ssl.CERT_OPTIONAL
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN | _NO_CHECK_TIME
    context.options |= _NO_COMPRESSION

    class Connection(_Connection):
        known = certificates

    context.sslobject_class = Connection


class _Connection(ssl.SSLObject):
    """The server's end of a connection, which tolerates unknown certificates."""

    known: frozenset[bytes]

    def do_handshake(self) -> None:
        context: Any = self.context
        # Assigning the context makes a connection adopt its callback. The callback is
        # removed after each step, because it would slow down every later read.
        context._msg_callback = self._on_message
        self.context = context
        try:
            super().do_handshake()
        finally:
            context._msg_callback = None
            self.context = self.context

    def _on_message(
        self,
        _: object,
        direction: str,
        version: int,
        record: int,
        kind: int,
        data: bytes,
    ) -> None:
        if (direction, record, kind) != ("read", _HANDSHAKE, _CERTIFICATE):
            return
        # The first certificate's length follows the message's type and length, in TLS
        # 1.3 an empty request context, and the length of the whole chain.
        start = 8 if version == ssl.TLSVersion.TLSv1_3 else 7
        length = int.from_bytes(data[start : start + 3])
        certificate = data[start + 3 :][:length]
        if certificate and certificate not in self.known:
            # OpenSSL itself rejects a certificate that cannot be loaded.
            with suppress(ssl.SSLError):
                own = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
                own.load_verify_locations(cadata=certificate)
                self.context = own

    def getpeercert(self, binary_form: bool = False) -> Any:
        """Return the client's certificate, unless it is outside its validity period."""
        certificate = super().getpeercert(binary_form=True)
        if certificate is None or not is_in_date(certificate):
            return None
        return super().getpeercert(binary_form)
