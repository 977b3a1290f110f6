"""
Users, their passwords, and what each may do.

What each right allows stands in ``docs/security.rst``.

Passwords are made, not chosen: they have 192 random bits. So nobody can guess one, and
a single SHA-256 is enough to store it. Only the administrator may choose one: see
:attr:`User.is_guessable`. Looking up the digest takes the same time whoever asks, since
dictionaries compare only what has the same hash.
"""

from __future__ import annotations

import re
from base64 import b64decode, b64encode
from binascii import Error as Base64Error
from hashlib import sha256
from secrets import token_urlsafe
from typing import TYPE_CHECKING
from urllib.parse import quote, unquote

from attrs import field, frozen

from hraftd.security.errors import SecurityError

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

#: The user whose passwords are in ``admin.password``.
ADMIN = "admin"

#: In the file of users, requests without a user. It has no password.
ANYONE = "anyone"

#: Characters of a password that nobody can guess.
SHORTEST_PASSWORD = 16

_NAME = re.compile(r"[A-Za-z0-9_][A-Za-z0-9_.@-]{0,63}")
_DIGEST = re.compile(r"[0-9a-f]{64}")

#: The longest header that is looked at: a name, a colon and a password, in Base64.
_MAX_HEADER = 512


@frozen
class User:
    name: str
    #: Beginnings of the keys that it may read, including all that it may change.
    read: tuple[str, ...] = ()
    #: Beginnings of the keys that it may change.
    write: tuple[str, ...] = ()
    is_admin: bool = False
    #: Whether the password is so short that the number of guesses has to be limited.
    is_guessable: bool = False

    @property
    def is_known(self) -> bool:
        return self.name != ANYONE

    def may_read(self, key: str) -> bool:
        """Return whether this user may read a key; or all keys with that prefix."""
        return key.startswith(self.read)

    def may_write(self, key: str) -> bool:
        """Return whether this user may change a key; or all keys with that prefix."""
        return key.startswith(self.write)


def parse_rights(words: Iterable[str]) -> dict[str, tuple[str, ...]]:
    """
    Return the prefixes for ``read`` and for ``write``.

    :param words: such as ``read:config/``, with prefixes encoded as in a path.
    :raises SecurityError: if one of them is no right.
    """
    prefixes: dict[str, list[str]] = {"read": [], "write": []}
    for word in words:
        right, colon, prefix = word.partition(":")
        if right not in prefixes or (colon and not prefix):
            raise SecurityError(
                f"{word!r} is not a right; write read, read:PREFIX, write or "
                "write:PREFIX"
            )
        try:
            prefixes[right].append(unquote(prefix, errors="strict"))
        except UnicodeDecodeError:
            raise SecurityError(f"the prefix in {word!r} is not UTF-8") from None
    return {right: tuple(found) for right, found in prefixes.items()}


def check_name(name: str) -> None:
    """Raise :exc:`SecurityError` if the file ``users`` has nobody of that name."""
    if name == ADMIN:
        raise SecurityError("the passwords of admin are in the file admin.password")
    if not _NAME.fullmatch(name):
        raise SecurityError(
            f"{name!r} is not a valid user name: use up to 64 letters, digits and ._@-"
        )


def new_password() -> str:
    return f"hraftd_{token_urlsafe(24)}"


def user_line(name: str, password: str | None, rights: Sequence[str]) -> str:
    """
    Return the line of the file ``users`` for a user; ``anyone`` has no password.

    :param rights: with prefixes as they are, such as ``read:config/``.
    :raises SecurityError: if the name or a right is wrong.
    """
    check_name(name)
    digest = "-" if password is None else _digest(password)
    return with_rights(f"{name} {digest}", rights)


def with_rights(line: str, rights: Sequence[str]) -> str:
    """Return a line of the file ``users`` with other rights, as :func:`user_line`."""
    encoded = [quote(right, safe="/:", errors="surrogateescape") for right in rights]
    parse_rights(encoded)
    return " ".join((*line.split()[:2], *encoded))


def name_in(line: str) -> str:
    """Return the user in a line of the file ``users``; nothing without one."""
    first, *_ = line.split() or [""]
    return "" if first.startswith("#") else first


@frozen
class Listed:
    """A line of the file ``users``."""

    name: str
    #: With prefixes as people write them.
    rights: tuple[str, ...]
    #: The first digits of the password's SHA-256, which the log of a node names too.
    sha256: str

    @classmethod
    def of(cls, line: str) -> Listed:
        name, digest, *rights = line.split()
        return cls(name, tuple(map(unquote, rights)), digest[:8])


def _digest(password: str) -> str:
    return sha256(password.encode("utf-8", "surrogateescape")).hexdigest()


def basic_authorization(user: str) -> bytes:
    """Return the header ``Authorization`` for ``NAME:PASSWORD``."""
    if ":" not in user:
        # The text does not repeat it: it may be a password without its name.
        raise SecurityError("a user is written NAME:PASSWORD")
    return b"Basic " + b64encode(user.encode("utf-8", "surrogateescape"))


@frozen
class Users:
    #: By the SHA-256 of their passwords, in hex.
    _by_digest: dict[str, User] = field(repr=False)
    #: What requests without a user may do.
    anyone: User
    #: The first digits of the SHA-256 of the file ``users``.
    version: str

    @classmethod
    def parse(cls, text: str, admin_passwords: Iterable[str]) -> Users:
        """Read the file ``users``; the passwords of ``admin`` are not in it."""
        if text and not text.endswith("\n"):
            # A shorter prefix is a wider right.
            raise SecurityError(
                "the last line of users has no line break: was the whole file "
                "copied? If so, add one"
            )
        users = {}
        for password in admin_passwords:
            is_guessable = len(password) < SHORTEST_PASSWORD
            admin = User(ADMIN, ("",), ("",), True, is_guessable)
            users[_digest(password)] = admin
        anyone = User(ANYONE)
        for number, line in enumerate(text.splitlines(), 1):
            if not name_in(line):
                continue
            try:
                name, digest, *rights = line.split()
                check_name(name)
                prefixes = parse_rights(rights)
                write = prefixes["write"]
                user = User(name, prefixes["read"] + write, write)
                if name == ANYONE and digest == "-":
                    anyone = user
                    continue
                if name == ANYONE or not _DIGEST.fullmatch(digest):
                    raise SecurityError(
                        "write NAME SHA256 RIGHT..., as hraftd user makes it"
                    )
            except SecurityError as error:
                raise SecurityError(f"line {number} of users: {error}") from None
            except ValueError:
                raise SecurityError(
                    f"line {number} of users is incomplete: it needs a name, a SHA-256 "
                    "and rights"
                ) from None
            users[digest] = user
        return cls(users, anyone, _digest(text)[:8])

    def find(self, authorization: bytes | None) -> User | None:
        """
        Return the user of a request.

        :param authorization: the value of its header ``Authorization``.
        :return: :attr:`anyone` without that header; ``None`` if the header names no
            user, or has a wrong password.
        """
        if authorization is None:
            return self.anyone
        name, digest = _read(authorization)
        user = self._by_digest.get(digest)
        if user is None or (name and name != user.name):
            return None
        return user

    def describe(self, authorization: bytes) -> str:
        """
        Return what a log may tell of a header that names no user.

        Of the password it has the first 8 digits of the SHA-256, which an operator can
        look up in an earlier version of the file ``users``. The name is there only if a
        user has it, as somebody may have typed a password in its place.
        """
        name, digest = _read(authorization)
        if not digest:
            return "its Authorization is neither Basic nor Bearer"
        is_known = any(user.name == name for user in self._by_digest.values())
        whose = f" for {name}" if is_known else ""
        return f"it has an unknown password{whose} (SHA-256 {digest[:8]}...)"


def _read(authorization: bytes) -> tuple[str, str]:
    """Return the name and the digest of the password; either may be empty."""
    if len(authorization) > _MAX_HEADER:
        return "", ""
    scheme, _, value = authorization.strip().partition(b" ")
    value = value.strip()
    name = b""
    match scheme.lower():
        case b"bearer":
            password = value
        case b"basic":
            try:
                pair = b64decode(value, validate=True)
            except Base64Error:
                return "", ""
            name, _, password = pair.partition(b":")
        case _:
            return "", ""
    return name.decode("utf-8", "replace"), sha256(password).hexdigest()
