"""
``hraftd secure`` and ``hraftd user``, which manage the security directory.

Neither contacts a cluster. The files are described in :mod:`hraftd.security.directory`.
"""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING

from attrs import asdict

from hraftd.cli.command_names import quoted
from hraftd.cli.exit_codes import DONE, FAILED, USAGE, CommandError
from hraftd.security.directory import (
    add_certificate,
    add_user,
    change_rights,
    listed_certificates,
    listed_users,
    make_directory,
    remove_user,
)
from hraftd.security.errors import SecurityError

if TYPE_CHECKING:
    from argparse import Namespace

    from hraftd.cli.output import Screen

#: What each file is for.
_FILES = {
    "ca.pem": "lets clients verify the nodes",
    "ca.key": "secret, for nodes only: signs their certificates",
    "admin.password": "secret, for nodes only: grants full access",
    "users": "the other users and their rights",
}


def run_secure(options: Namespace, screen: Screen) -> int:
    directory = options.dir
    try:
        files = make_directory(directory)
    except SecurityError as error:
        raise CommandError(FAILED, str(error)) from error
    if options.json:
        screen.json({"directory": str(directory), "files": files})
        return DONE
    width = max(len(str(directory / name)) for name in files)
    for name in files:
        screen.line(f"{directory / name!s:<{width}}  {_FILES[name]}")
    if screen.is_terminal:
        option = quoted("--secure", str(directory))
        screen.line(
            f"Copy {directory} to every node, and start each node with {option}"
        )
    return DONE


def run_user(options: Namespace, screen: Screen) -> int:
    """
    Run ``hraftd user``: list, add, change or remove users.

    When a password is generated, it is printed once and cannot be shown again.
    """
    directory = options.dir
    name = options.name
    see = "see hraftd user --help"
    if options.operation != "list" and not name:
        raise CommandError(USAGE, f"missing user NAME ({see})")
    if options.operation not in (None, "set-rights") and options.right:
        raise CommandError(
            USAGE, f"--{options.operation} does not accept a list of rights ({see})"
        )
    try:
        match options.operation:
            case "list":
                _list(directory, options, screen)
                return DONE
            case "set-rights":
                change_rights(directory, name, options.right)
            case "cert":
                _add_certificate(directory, options, screen)
            case "remove":
                remove_user(directory, name)
            case "remove-old":
                _remove_old(directory, options, screen)
            case _:
                _add(directory, options, screen)
    except SecurityError as error:
        raise CommandError(FAILED, str(error)) from error
    if screen.err.isatty():
        screen.error(f"Copy {directory / 'users'} to every node")
    return DONE


def _add(directory: Path, options: Namespace, screen: Screen) -> None:
    name = options.name
    before = [each for each in listed_users(directory) if each.name == name]
    password = add_user(directory, name, options.right)
    if options.json:
        screen.json({"name": name, "password": password})
    elif password is None:
        screen.line("done; anonymous requests now have these rights")
    else:
        screen.line(f"{name}:{password}")
        if before:
            rights = dict.fromkeys(right for each in before for right in each.rights)
            command = f"hraftd user {options.dir}"
            screen.error(
                f"{name} already had a password, which still works and has its own "
                f"rights ({screen.readable(' '.join(rights)) or 'none'}). To remove "
                f"it, run: {command} --remove-old {name}"
            )
            screen.error(
                f"To change this user's access rights, run: {command} --set-rights "
                f"{name} RIGHT..."
            )
        if screen.err.isatty():
            screen.error("The password will not be shown again")


def _add_certificate(directory: Path, options: Namespace, screen: Screen) -> None:
    name = options.name
    certificate = f"{name}.crt"
    key = f"{name}.key"
    add_certificate(directory, name, Path(certificate), Path(key))
    if options.json:
        screen.json({"name": name, "certificate": certificate, "key": key})
    else:
        screen.line(f"{certificate}  the client certificate")
        screen.line(f"{key}  secret: its private key")


def _remove_old(directory: Path, options: Namespace, screen: Screen) -> None:
    """Remove a user's older passwords and certificates, and say which they were."""
    name = options.name
    before = _credentials(directory)
    remove_user(directory, name, but_newest=True)
    after = _credentials(directory)
    revoked = [each for each in before if each not in after]
    if not revoked:
        screen.error(f"{name} has only one password; add another first")
    for kind, sha256 in revoked:
        if options.json:
            screen.json({"name": name, "revoked": kind, "sha256": sha256})
        else:
            screen.line(f"revoked {name}'s {kind} {sha256}")


def _credentials(directory: Path) -> list[tuple[str, str]]:
    """Return the kind and the digest of every password and certificate."""
    return [
        *(("password", entry.sha256) for entry in listed_users(directory)),
        *(("certificate", entry.sha256) for entry in listed_certificates(directory)),
    ]


def _list(directory: Path, options: Namespace, screen: Screen) -> None:
    users, certificates = (
        [entry for entry in entries if options.name in (None, entry.name)]
        for entries in (listed_users(directory), listed_certificates(directory))
    )
    if options.json:
        screen.json(
            *(asdict(user) for user in users),
            *({**asdict(entry), "certificate": True} for entry in certificates),
        )
        return
    width = max((len(user.name) for user in users), default=0)
    for user in users:
        rights = screen.readable(" ".join(user.rights))
        screen.line(f"{user.name:<{width}}  {user.sha256:<8}  {rights}".rstrip())
    for entry in certificates:
        screen.line(f"{entry.name:<{width}}  {entry.sha256}  (certificate)")
