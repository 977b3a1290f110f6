"""
The directory that holds a secure cluster's keys, certificates and users.

==================  ====================================================================
``ca.pem``          public: clients verify nodes with it
``ca.key``          secret: each node issues its own certificate with it
``admin.password``  secret: it gives full access; one or two lines
``users``           who else may do what, see :mod:`hraftd.security.users`
``names``           more names for the nodes' certificates, one per line (optional)
``node.pem``        instead of ``ca.key``: certificate and key from another authority
``http.pem``        a separate certificate for the HTTP port (optional)
==================  ====================================================================

Every node has a copy of the directory.
"""

from __future__ import annotations

import os
import ssl
import stat
from contextlib import ExitStack, suppress
from hashlib import sha256
from typing import TYPE_CHECKING

from attrs import evolve, field, frozen

from hraftd.security.errors import SecurityError
from hraftd.security.private_files import check_path, locked, read_as_utf8, replacing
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
    from collections.abc import Iterable, Sequence
    from pathlib import Path

    from hraftd.security.users import User

#: Files that only the owner and the group may read.
_SECRET = ("ca.key", "node.pem", "http.pem", "admin.password")

_FILES = ("ca.pem", "users", "names", *_SECRET)


@frozen
class Contents:
    """
    The contents of the files in the security directory.

    An unusable file raises :exc:`SecurityError` only when it is accessed.
    """

    files: dict[str, bytes] = field(repr=False)
    #: Why each unusable file cannot be used.
    errors: dict[str, str] = field(factory=dict)

    def only(self, names: Iterable[str]) -> Contents:
        """Return a copy that contains only the named files."""
        return Contents(
            {name: self.files[name] for name in names if name in self.files},
            {name: self.errors[name] for name in names if name in self.errors},
        )

    def get(self, name: str) -> bytes | None:
        """Return the bytes of a file, or ``None`` if it does not exist."""
        if name in self.errors:
            raise SecurityError(self.errors[name])
        return self.files.get(name)

    def __getitem__(self, name: str) -> bytes:
        """Return the bytes of a file; raise :exc:`SecurityError` if it is missing."""
        content = self.get(name)
        if content is None:
            raise SecurityError(
                f"{name} is missing; run 'hraftd secure' to create a directory with "
                "all required files, or, if the cluster already exists, copy the file "
                "from another node"
            )
        return content

    def lines(self, name: str, errors: str = "strict") -> list[str]:
        """Return a file's stripped lines, skipping comments and blank lines."""
        # Files that were concatenated may have several byte order marks.
        text = self.text(name, errors).replace("\n\ufeff", "\n")
        lines = [line.strip() for line in text.splitlines()]
        return [line for line in lines if line and not line.startswith("#")]

    def text(self, name: str, errors: str = "strict") -> str:
        """
        Return the text of a file, or an empty string if it does not exist.

        :param errors: as for :meth:`bytes.decode`.
        :raises SecurityError: if the file is unusable or is not UTF-8.
        """
        try:
            return (self.get(name) or b"").decode("utf-8", errors)
        except UnicodeDecodeError:
            raise SecurityError(f"{name} is not UTF-8") from None


def read_directory(directory: Path) -> Contents:
    """
    Read all the files in the security directory.

    A file that is unreadable, or whose permissions are too open, causes an error only
    when it is accessed.

    :raises SecurityError: if the directory is world-writable or has no usable files.
    """
    check_path(directory)
    files = {}
    errors = {}
    for name in _FILES:
        try:
            _check_mode(directory / name)
            files[name] = read_as_utf8(directory / name)
        except FileNotFoundError:
            pass
        except OSError as error:
            errors[name] = f"cannot read {error.filename}: {error.strerror}"
        except SecurityError as error:
            errors[name] = str(error)
    if files:
        # Anyone who can write to the directory can replace its files.
        _check_mode(directory)
    elif errors:
        raise SecurityError(next(iter(errors.values())))
    else:
        raise SecurityError(
            f"{directory} does not contain any security files; create them with: "
            f"hraftd secure {directory} -- or, if the cluster already exists, copy "
            "them from another node"
        )
    return Contents(files, errors)


def _check_mode(path: Path) -> None:
    mode = path.stat().st_mode
    if os.name != "posix":
        return
    if path.name in _SECRET and mode & stat.S_IRWXO:
        raise SecurityError(
            f"{path} is accessible to other users; run: chmod o= {path}"
        )
    if mode & stat.S_IWOTH:
        raise SecurityError(f"{path} is writable by other users; run: chmod o-w {path}")


def make_directory(directory: Path) -> tuple[str, ...]:
    """
    Create the security directory for a new cluster; return the names of its files.

    :raises SecurityError: if the directory is not empty or cannot be written.
    """
    # Imported here because the library is slow to import and clients do not need it.
    from hraftd.security.certificates import new_authority

    ca_pem, ca_key = new_authority()
    files = {
        "ca.pem": ca_pem,
        "ca.key": ca_key,
        "admin.password": f"{new_password()}\n".encode("ascii"),
        "users": b"# NAME SHA256 RIGHT..., as hraftd user makes it\n",
    }
    try:
        directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        if any(directory.iterdir()):
            raise SecurityError(
                f"{directory} is not empty; use a new directory, or add a user with: "
                f"hraftd user {directory} NAME RIGHT..."
            )
        for name, content in files.items():
            path = directory / name
            path.touch(0o644 if name == "ca.pem" else 0o600, exist_ok=False)
            path.write_bytes(content)
    except OSError as error:
        raise SecurityError(f"cannot make {directory}: {error.strerror}") from error
    return tuple(files)


def add_user(directory: Path, name: str, rights: Sequence[str]) -> str | None:
    """
    Add a user to the ``users`` file, or add a password for an existing user.

    Each password has its own rights.

    :param rights: such as ``read:config/``.
    :return: the new password; ``None`` for ``anyone``, which has no password.
    :raises SecurityError: if the name, a right or the file is invalid.
    """
    password = None if name == ANYONE else new_password()
    line = user_line(name, password, rights)
    with locked(directory):
        lines = _lines(directory)
        if password is None:
            lines = [each for each in lines if name_in(each) != name]
        _replace(directory, [*lines, line])
    return password


def add_certificate(directory: Path, name: str, certificate: Path, key: Path) -> None:
    """
    Create a client certificate for an existing user, and add it to the ``users`` file.

    :param certificate: the file to create for the certificate.
    :param key: the file to create for its private key.
    :raises SecurityError: if the user is unknown, or a file cannot be created.
    """
    # Imported here because the library is slow to import and clients do not need it.
    from hraftd.security.certificates import new_client_certificate

    if name in (ADMIN, ANYONE):
        raise SecurityError(
            f"{name} cannot have a certificate; add another user with: "
            f"hraftd user {directory} NAME RIGHT..."
        )
    with locked(directory), ExitStack() as undo:
        lines, numbers = _lines_of(directory, name)
        der, key_pem = new_client_certificate(name)
        pem = ssl.DER_cert_to_PEM_cert(der).encode("ascii")
        entry = CertificateEntry.for_user(lines[numbers[-1]], der)
        for path, mode, content in ((certificate, 0o644, pem), (key, 0o600, key_pem)):
            try:
                path.touch(mode, exist_ok=False)
                undo.callback(path.unlink)
                path.write_bytes(content)
            except OSError as error:
                raise SecurityError(f"cannot make {path}: {error.strerror}") from error
        _replace(directory, [*lines, entry.line])
        undo.pop_all()


def change_rights(directory: Path, name: str, rights: Sequence[str]) -> None:
    """Replace a user's access rights; raises the same errors as :func:`add_user`."""
    with locked(directory):
        lines, numbers = _lines_of(directory, name)
        for number in numbers:
            lines[number] = with_rights(lines[number], rights)
        _replace(directory, lines)


def remove_user(directory: Path, name: str, *, but_newest: bool = False) -> int:
    """
    Remove a user with all their passwords and certificates, or only the older ones.

    This raises the same errors as :func:`add_user`.

    :param but_newest: if true, keep the user, and their most recently added password
        and certificate.
    :return: how many passwords and certificates were removed.
    """
    with locked(directory):
        lines, numbers = _lines_of(directory, name)
        certificates = {
            number: entry
            for number, line in enumerate(lines)
            if (entry := CertificateEntry.of(line)) and entry.name == name
        }
        if but_newest:
            password_line = lines[numbers.pop()]
            valid = _certificates(lines)
            kept = [each for each in certificates if certificates[each].der in valid]
            if kept:
                der = certificates.pop(kept[-1]).der
                lines[kept[-1]] = CertificateEntry.for_user(password_line, der).line
        numbers.extend(certificates)
        _replace(
            directory,
            [line for number, line in enumerate(lines) if number not in numbers],
        )
    return len(numbers)


def listed_users(directory: Path) -> list[UserEntry]:
    """Return the entries of the ``users`` file."""
    return [UserEntry.of(line) for line in _lines(directory) if name_in(line)]


def listed_certificates(directory: Path) -> list[UserEntry]:
    """
    Return an entry for each valid client certificate in the ``users`` file.

    It has the rights of the user's newest password, but its ``sha256`` is the beginning
    of the certificate's digest.
    """
    newest = {entry.name: entry for entry in listed_users(directory)}
    return [
        evolve(newest[user.name], sha256=sha256(der).hexdigest()[:8])
        for der, user in _certificates(_lines(directory)).items()
    ]


def _certificates(lines: Sequence[str]) -> dict[bytes, User]:
    return Users.parse("".join(f"{line}\n" for line in lines), ()).by_certificate


def _lines(directory: Path) -> list[str]:
    text = read_directory(directory).text("users")
    Users.parse(text, ())
    return text.splitlines()


def _lines_of(directory: Path, name: str) -> tuple[list[str], list[int]]:
    """Return all lines of the ``users`` file, and the indexes of those for ``name``."""
    check_name(name)
    lines = _lines(directory)
    numbers = [number for number, line in enumerate(lines) if name_in(line) == name]
    if not numbers:
        raise SecurityError(
            f"unknown user {name}; list the users with: hraftd user {directory} --list"
        )
    return lines, numbers


def _replace(directory: Path, lines: Sequence[str]) -> None:
    """Replace the ``users`` file atomically."""
    path = directory / "users"
    text = "".join(f"{line}\n" for line in lines)
    Users.parse(text, ())
    try:
        with replacing(path) as file:
            file.write(text.encode("utf-8"))
            with suppress(FileNotFoundError):
                # Keep the owner and mode: the node may run as a different user.
                before = path.stat()
                os.chmod(file.name, stat.S_IMODE(before.st_mode))
                if hasattr(os, "chown"):
                    os.chown(file.name, before.st_uid, before.st_gid)
    except OSError as error:
        raise SecurityError(f"cannot write {path}: {error.strerror}") from error
