"""
Finds and explains the defects of certificates that the user provides.

Go accepts some certificates that OpenSSL rejects, so files that have worked with etcd
for years may fail here, with an error that does not say what to change.
"""

from __future__ import annotations

import ssl
from contextlib import suppress

from hraftd.security.tls import reason_of

#: A handshake takes at most three round trips.
_ROUND_TRIPS = 3

_UNKNOWN_ISSUER = (
    "the certificate's authority is not trusted; add it to the trusted CA file, and "
    "append any intermediate authorities to the certificate's file"
)
_NOT_AN_AUTHORITY = (
    "an authority's certificate needs CA:TRUE in its basic constraints, and "
    "keyCertSign in any key usage; reissue it with both"
)

#: The usual cause and its remedy, by the number of OpenSSL's ``X509_V_ERR_*`` code.
_REMEDIES = {
    7: (
        "a trusted authority has the issuer's subject but another key; reissue the "
        "certificate with an authority key id, or remove the other authority"
    ),
    10: "renew the certificate, or its authority's",
    18: (
        "a certificate with its authority's subject and no authority key id counts as "
        "self-signed; reissue it with a subject of its own, from a trusted authority"
    ),
    19: _UNKNOWN_ISSUER,
    20: _UNKNOWN_ISSUER,
    24: _NOT_AN_AUTHORITY,
    26: (
        "reissue the certificate with digitalSignature in its key usage; its extended "
        "key usage needs clientAuth for a client, serverAuth for a server, or both for "
        "a peer"
    ),
    79: _NOT_AN_AUTHORITY,
}


def explain(error: ssl.SSLError) -> str:
    """Describe a TLS error, with its remedy if one is known."""
    remedy = _REMEDIES.get(getattr(error, "verify_code", 0))
    if getattr(error, "reason", None) == "NO_SHARED_CIPHER":
        remedy = "both sides must allow a cipher suite for the server's type of key"
    return reason_of(error) if remedy is None else f"{reason_of(error)} ({remedy})"


def try_handshake(server: ssl.SSLContext, client: ssl.SSLContext) -> None:
    """
    Perform a handshake in memory. The client must not check the host's name.

    :raises ssl.SSLError: the error of the side that gives up first.
    """
    to_server = ssl.MemoryBIO()
    to_client = ssl.MemoryBIO()
    sides = (
        client.wrap_bio(to_client, to_server),
        server.wrap_bio(to_server, to_client, server_side=True),
    )
    for _ in range(_ROUND_TRIPS):
        for side in sides:
            with suppress(ssl.SSLWantReadError):
                side.do_handshake()
