"""The bcrypt hashes of the passwords of etcd's users. Hashing blocks for a while."""

from __future__ import annotations

import re
from base64 import b64encode
from string import ascii_lowercase, ascii_uppercase, digits

import bcrypt

#: bcrypt ignores the rest of a longer password.
MAX_PASSWORD_BYTES = 72

SALT_BYTES = 16

#: Each step doubles the time of a login; at this cost it takes seconds.
MAX_COST = 16

_HASH = re.compile(r"\$2[abxy]\$([0-9]{2})\$[./A-Za-z0-9]{53}")

#: bcrypt has its own alphabet for Base64.
_DIGITS = f"./{ascii_uppercase}{ascii_lowercase}{digits}".encode()
_ALPHABET = bytes.maketrans(
    f"{ascii_uppercase}{ascii_lowercase}{digits}+/".encode(), _DIGITS
)

#: The position of the salt's last digit.
_SALT_END = 28
#: The only bits of that digit that count.
_SALT_BITS = 0b110000


def hash_password(password: bytes, salt: bytes, cost: int) -> str:
    """Return a hash in the variant that etcd writes, given a random salt."""
    encoded = b64encode(salt).rstrip(b"=").translate(_ALPHABET)
    return bcrypt.hashpw(password, b"$2a$%02d$%b" % (cost, encoded)).decode("ascii")


def matches(password: bytes, password_hash: str) -> bool:
    """Return whether a password has a hash. A malformed hash matches nothing."""
    if not is_usable(password_hash):
        return False
    # Go ignores the other bits, but this library insists that they are zero.
    canonical = bytearray(password_hash.encode())
    canonical[_SALT_END] = _DIGITS[_DIGITS.index(canonical[_SALT_END]) & _SALT_BITS]
    try:
        return bcrypt.checkpw(password[:MAX_PASSWORD_BYTES], bytes(canonical))
    except ValueError:
        return False


def is_usable(password_hash: str) -> bool:
    """Return whether a hash is well-formed, and cheap enough to verify."""
    match = _HASH.fullmatch(password_hash)
    return match is not None and int(match[1]) <= MAX_COST
