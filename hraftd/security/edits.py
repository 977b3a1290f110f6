"""Edits the text of the users, whether it is in a file or in the cluster."""

from __future__ import annotations

import ssl
from contextlib import ExitStack, contextmanager
from hashlib import sha256
from typing import TYPE_CHECKING

from attrs import evolve

from hraftd.security.errors import SecurityError
from hraftd.security.roles import with_role, without_role
from hraftd.security.users import (
    ADMIN,
    ANYONE,
    CertificateEntry,
    UserEntry,
    Users,
    check_name,
    name_in,
    new_password,
    user_line,
    with_rights,
)

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence
    from pathlib import Path


class UserLines:
    """
    A text that is being edited. Its methods raise :exc:`SecurityError` for bad input.

    Comments, and the lines of other users, stay as they are.
    """

    def __init__(self, text: str, command: str = "hraftd user --cluster") -> None:
        """:param command: how advice spells the command that edits this text."""
        self._users = Users.parse(text, ())
        self._lines = text.splitlines()
        self._command = command

    @property
    def text(self) -> str:
        """The edited text, once it has been checked as a whole."""
        text = "".join(f"{line}\n" for line in self._lines)
        self._users = Users.parse(text, (), self._users)
        return text

    def _parsed(self) -> Users:
        return Users.parse(self.text, (), self._users)

    def passwords(self) -> list[UserEntry]:
        """Return an entry for each password, and for ``anyone``."""
        return [UserEntry.of(line) for line in self._lines if name_in(line)]

    def certificates(self) -> list[UserEntry]:
        """
        Return an entry for each valid client certificate.

        It has the rights of the user's newest password, but its ``sha256`` is the
        beginning of the certificate's digest.
        """
        newest = {entry.name: entry for entry in self.passwords()}
        return [
            evolve(newest[user.name], sha256=sha256(der).hexdigest()[:8])
            for der, user in self._parsed().by_certificate.items()
        ]

    def add_user(self, name: str, rights: Sequence[str]) -> str | None:
        """
        Add a user, or another password for one. Each password has its own rights.

        :param rights: such as ``read:config/``.
        :return: the new password; ``None`` for ``anyone``, which has no password.
        """
        password = None if name == ANYONE else new_password()
        line = user_line(name, password, rights)
        if password is None:
            self._lines = [each for each in self._lines if name_in(each) != name]
        self._lines.append(line)
        return password

    def rotate(self, name: str) -> str:
        """Add a password with the rights of a user's newest, and return it."""
        if name == ANYONE:
            raise SecurityError(f"{ANYONE} has no password")
        _, _, *rights = self._lines[self._numbers_of(name)[-1]].split()
        password = new_password()
        self._lines.append(" ".join((user_line(name, password, ()), *rights)))
        return password

    def check_certifiable(self, name: str) -> None:
        """Check that a user exists, and can have a client certificate."""
        if name in (ADMIN, ANYONE):
            raise SecurityError(
                f"{name} cannot have a certificate; add another user with: "
                f"{self._command} NAME RIGHT..."
            )
        self._numbers_of(name)

    def add_certificate(self, name: str, der: bytes) -> None:
        """Add a client certificate for an existing user."""
        self.check_certifiable(name)
        newest = self._lines[self._numbers_of(name)[-1]]
        self._lines.append(CertificateEntry.for_user(newest, der).line)

    def change_rights(self, name: str, rights: Sequence[str]) -> None:
        """Replace the rights of all of a user's passwords."""
        for number in self._numbers_of(name):
            self._lines[number] = with_rights(self._lines[number], rights)

    def remove_user(self, name: str, *, but_newest: bool = False) -> int:
        """
        Remove a user with all their passwords and certificates, or only the older ones.

        :param but_newest: if true, keep the user, and their most recently added
            password and certificate.
        :return: how many passwords and certificates were removed.
        """
        lines = self._lines
        numbers = self._numbers_of(name)
        certificates = {
            number: entry
            for number, line in enumerate(lines)
            if (entry := CertificateEntry.of(line)) and entry.name == name
        }
        if but_newest:
            password_line = lines[numbers.pop()]
            valid = self._parsed().by_certificate
            kept = [each for each in certificates if certificates[each].der in valid]
            if kept:
                der = certificates.pop(kept[-1]).der
                lines[kept[-1]] = CertificateEntry.for_user(password_line, der).line
        removed = {*numbers, *certificates}
        self._lines = [line for at, line in enumerate(lines) if at not in removed]
        return len(removed)

    def set_role(self, name: str, rights: Sequence[str]) -> None:
        """Create a role, or replace its rights."""
        self._lines = with_role(self.text, name, rights).splitlines()

    def remove_role(self, name: str) -> None:
        """Remove a role that no user has."""
        self._lines = without_role(self.text, name).splitlines()

    def _numbers_of(self, name: str) -> list[int]:
        """Return the indexes of the lines with an existing user's passwords."""
        check_name(name)
        numbers = [at for at, line in enumerate(self._lines) if name_in(line) == name]
        if not numbers:
            raise SecurityError(
                f"unknown user {name}; list the users with: {self._command} --list"
            )
        return numbers


@contextmanager
def new_certificate_files(name: str, certificate: Path, key: Path) -> Iterator[bytes]:
    """
    Create the files of a client certificate, and yield it in DER.

    The files are deleted if the block raises.

    :raises SecurityError: if a file exists, or cannot be created.
    """
    # Imported here because the library is slow to import and clients do not need it.
    from hraftd.security.certificates import new_client_certificate

    der, key_pem = new_client_certificate(name)
    pem = ssl.DER_cert_to_PEM_cert(der).encode("ascii")
    with ExitStack() as undo:
        for path, mode, content in ((certificate, 0o644, pem), (key, 0o600, key_pem)):
            try:
                path.touch(mode, exist_ok=False)
                undo.callback(path.unlink)
                path.write_bytes(content)
            except OSError as error:
                raise SecurityError(f"cannot make {path}: {error.strerror}") from error
        yield der
        undo.pop_all()
