"""Translates etcd's flags for TLS."""

from __future__ import annotations

import re
import ssl
from typing import TYPE_CHECKING

from twisted.logger import Logger

from hraftd.cli.etcd.flags import FlagError
from hraftd.security.allowed_names import AllowedNames
from hraftd.security.own_certificates import CertificateFiles, SelfSigned

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence
    from pathlib import Path

    from hraftd.node.settings import Port

_log = Logger()

#: A certificate's dates end with the year 9999.
_MAX_YEARS = 1000

_VERSIONS = {"TLS1.2": ssl.TLSVersion.TLSv1_2, "TLS1.3": ssl.TLSVersion.TLSv1_3}

#: IANA's names of the cipher suites that Go has. Those of TLS 1.3 have no key exchange.
_SUITE = re.compile(
    r"TLS_(?:(?P<exchange>RSA|ECDHE_RSA|ECDHE_ECDSA)_WITH_)?"
    r"(?P<cipher>AES_128_GCM_SHA256|AES_256_GCM_SHA384|CHACHA20_POLY1305(_SHA256)?"
    r"|AES_128_CBC_SHA256|(AES_128_CBC|AES_256_CBC|3DES_EDE_CBC|RC4_128)_SHA)"
)


def certificates_of(
    given: Mapping[str, str],
    prefix: str,
    ports: Sequence[Port],
    data_dir: Path,
    hosts: Sequence[str],
) -> CertificateFiles | None:
    """
    Return the files for some ports, whose flags start with ``prefix``.

    :param data_dir: where a self-signed certificate is kept.
    :param hosts: the names and addresses for which it is valid.
    """
    names = ("cert-file", "key-file", "trusted-ca-file", "client-cert-auth")
    flags = [f"--{prefix}{name}" for name in names]
    cert, key, ca, auth = (given.get(flag[2:]) for flag in flags)
    allowed = _allowed_peers(given) if prefix == "peer-" else None
    least = _version(given, "tls-min-version", "TLS1.2")
    most = _version(given, "tls-max-version", "TLS1.3")
    if least > most:
        raise FlagError("--tls-min-version must not exceed --tls-max-version")
    listed = given.get("cipher-suites", "").replace(",", " ").split()
    suites = {name: _openssl_name(name) for name in listed}
    has_tls = any(port.has_tls for port in ports)
    automatic = f"--{prefix}auto-tls"
    is_automatic = given.get(automatic[2:]) == "true"
    if not has_tls:
        for flag in (*flags, automatic):
            if given.get(flag[2:], "false") != "false":
                raise FlagError(f"{flag} needs an https URL in --{ports[0].flag}")
        return None
    if is_automatic and (cert or key):
        _log.warn("{note}", note=f"{automatic} is ignored: {flags[0]} is given")
    self_signed = None
    if is_automatic and not (cert or key):
        if ca or auth == "true":
            # etcd drops these flags, and then admits everybody.
            raise FlagError(
                f"{automatic} authenticates nobody, so it cannot be used with "
                f"{flags[2] if ca else flags[3]}; give {flags[0]} and {flags[1]}"
            )
        directory = data_dir / "fixtures" / ("peer" if prefix else "client")
        cert = str(directory / "cert.pem")
        key = str(directory / "key.pem")
        self_signed = SelfSigned(tuple(hosts), _years(given))
    if cert is None or key is None:
        raise FlagError(f"an https URL needs {flags[0]} and {flags[1]}, or {automatic}")
    if auth == "true" and ca is None:
        raise FlagError(f"{flags[3]} needs {flags[2]}")
    if prefix and ca and allowed is None and ca == given.get("trusted-ca-file"):
        _log.warn(
            "clients and peers share an authority, so a client can pose as a member if "
            "its certificate names no host, or the client's own; list the members in "
            "--peer-cert-allowed-cn"
        )
    ciphers = _offered(suites, ports[0].flag)
    if listed and not ciphers:
        least = ssl.TLSVersion.TLSv1_3
        if least > most:
            raise FlagError("--cipher-suites has no usable suite for TLS 1.2; add one")
    skips = given.get("experimental-peer-skip-client-san-verification") == "true"
    files = CertificateFiles(
        cert, key, ca, least, most, ciphers, auth == "true", allowed, self_signed
    )
    return files._replace(verifies_addresses=bool(prefix and ca and not skips))


def _years(given: Mapping[str, str]) -> int:
    text = given.get("self-signed-cert-validity", "1")
    if not re.fullmatch("0*[1-9][0-9]{0,19}", text):
        raise FlagError(
            f"--self-signed-cert-validity: expected a number of years, not {text!r}"
        )
    return min(int(text.lstrip("0")), _MAX_YEARS)


def _allowed_peers(given: Mapping[str, str]) -> AllowedNames | None:
    flags = "peer-cert-allowed-cn", "peer-cert-allowed-hostname"
    used = [f"--{flag}" for flag in flags if flag in given]
    if not used:
        return None
    if len(used) > 1:
        raise FlagError(f"{' and '.join(used)} exclude each other; remove one")
    if "peer-trusted-ca-file" not in given:
        raise FlagError(f"{used[0]} needs --peer-trusted-ca-file")
    lists = (map(str.strip, given.get(flag, "").split(",")) for flag in flags)
    return AllowedNames(*(tuple(filter(None, names)) for names in lists))


def _version(given: Mapping[str, str], flag: str, default: str) -> ssl.TLSVersion:
    if (name := given.get(flag, default)) not in _VERSIONS:
        raise FlagError(f"--{flag}: expected TLS1.2 or TLS1.3, not {name!r}")
    return _VERSIONS[name]


def _openssl_name(name: str) -> str | None:
    """Translate a suite's name; ``None`` for TLS 1.3, whose suites are always on."""
    if (suite := _SUITE.fullmatch(name)) is None:
        raise FlagError(f"--cipher-suites: unknown cipher suite {name!r}")
    if suite["exchange"] is None:
        return None
    # OpenSSL's names omit the parts that go without saying.
    implied = r"^RSA_|_CBC|(?<=AES)_|(?<=POLY1305)_SHA256"
    return re.sub(implied, "", f"{suite['exchange']}_{suite['cipher']}").replace(
        "_", "-"
    )


def _offered(suites: Mapping[str, str | None], flag: str) -> tuple[str, ...]:
    """Keep the suites that Python offers by default, so that none is a weak one."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    defaults = {cipher["name"] for cipher in context.get_ciphers()}
    if weak := [name for name, ours in suites.items() if ours and ours not in defaults]:
        note = f"--{flag} will not offer these weak --cipher-suites: {', '.join(weak)}"
        _log.warn("{note}", note=note)
    return tuple(ours for ours in suites.values() if ours and ours in defaults)
