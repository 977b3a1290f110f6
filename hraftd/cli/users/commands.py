"""The operations of ``hraftd user`` and ``hraftd role``, and their output."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING

from attrs import asdict

from hraftd.cli.exit_codes import DONE, USAGE, CommandError
from hraftd.cli.users.places import open_place, user_command
from hraftd.client import OutcomeUnknown
from hraftd.security.edits import new_certificate_files
from hraftd.security.roles import listed_roles

if TYPE_CHECKING:
    from argparse import Namespace

    from hraftd.cli.output import Screen
    from hraftd.cli.users.places import Place
    from hraftd.security.edits import UserLines
    from hraftd.security.users import UserEntry


def run_user(options: Namespace, screen: Screen) -> int:
    """
    Run ``hraftd user``: list, add, change or remove users.

    When a password is generated, it is printed once and cannot be shown again.
    """
    name = options.name
    _check_arguments("user", options)
    with open_place(options, screen) as place:
        match options.operation:
            case "list":
                _list(place.read(), options, screen)
            case "set-rights":
                place.change(lambda users: users.change_rights(name, options.right))
            case "rotate":
                _rotate(place, options, screen)
            case "cert":
                _add_certificate(place, options, screen)
            case "remove":
                place.change(lambda users: users.remove_user(name))
            case "remove-old":
                _remove_old(place, options, screen)
            case _:
                _add(place, options, screen)
    return DONE


def run_role(options: Namespace, screen: Screen) -> int:
    """Run ``hraftd role``: list, set or remove roles."""
    name = options.name
    _check_arguments("role", options)
    if options.operation is None and not options.right:
        raise CommandError(USAGE, "missing RIGHT; to show a role, add --list")
    with open_place(options, screen) as place:
        match options.operation:
            case "list":
                _list_roles(place.read(), options, screen)
            case "remove":
                place.change(lambda users: users.remove_role(name))
            case _:
                place.change(lambda users: users.set_role(name, options.right))
    return DONE


def _check_arguments(command: str, options: Namespace) -> None:
    see = f"see hraftd {command} --help"
    if options.operation != "list" and not options.name:
        raise CommandError(USAGE, f"missing {command} NAME ({see})")
    if options.operation not in (None, "set-rights") and options.right:
        raise CommandError(
            USAGE, f"--{options.operation} does not accept a list of rights ({see})"
        )


def _add(place: Place, options: Namespace, screen: Screen) -> None:
    name = options.name

    def add(users: UserLines) -> tuple[list[UserEntry], str | None]:
        before = [each for each in users.passwords() if each.name == name]
        return before, users.add_user(name, options.right)

    before, password = place.change(add)
    _show_password(password, options, screen)
    if before and password is not None and not options.json:
        rights = dict.fromkeys(right for each in before for right in each.rights)
        command = user_command(options)
        screen.error(
            f"{name} already had a password, which still works and has its own "
            f"rights ({screen.readable(' '.join(rights)) or 'none'}). To remove "
            f"it, run: {command} --remove-old {name}"
        )
        screen.error(
            f"To change this user's access rights, run: {command} --set-rights "
            f"{name} RIGHT..."
        )


def _rotate(place: Place, options: Namespace, screen: Screen) -> None:
    name = options.name
    _show_password(place.change(lambda users: users.rotate(name)), options, screen)
    if screen.err.isatty():
        command = user_command(options)
        screen.error(f"Once all programs use it, run: {command} --remove-old {name}")


def _show_password(password: str | None, options: Namespace, screen: Screen) -> None:
    if options.json:
        screen.json({"name": options.name, "password": password})
    elif password is None:
        screen.line("done; anonymous requests now have these rights")
    else:
        screen.line(f"{options.name}:{password}")
        if screen.err.isatty():
            screen.error("The password will not be shown again")


def _add_certificate(place: Place, options: Namespace, screen: Screen) -> None:
    name = options.name
    certificate = f"{name}.crt"
    key = f"{name}.key"
    # The name becomes part of two paths, so check it first.
    place.read().check_certifiable(name)
    unknown = None
    with new_certificate_files(name, Path(certificate), Path(key)) as der:
        try:
            place.change(lambda users: users.add_certificate(name, der))
        except OutcomeUnknown as error:
            # The certificate may be valid, so its files stay.
            unknown = error
    if unknown is not None:
        raise unknown
    if options.json:
        screen.json({"name": name, "certificate": certificate, "key": key})
    else:
        screen.line(f"{certificate}  the client certificate")
        screen.line(f"{key}  secret: its private key")


def _remove_old(place: Place, options: Namespace, screen: Screen) -> None:
    """Remove a user's older passwords and certificates, and say which they were."""
    name = options.name

    def remove(users: UserLines) -> list[tuple[str, str]]:
        before = _credentials(users)
        users.remove_user(name, but_newest=True)
        after = {*_credentials(users)}
        return [each for each in before if each not in after]

    revoked = place.change(remove)
    if not revoked:
        screen.error(f"{name} has only one password; add another first")
    for kind, sha256 in revoked:
        if options.json:
            screen.json({"name": name, "revoked": kind, "sha256": sha256})
        else:
            screen.line(f"revoked {name}'s {kind} {sha256}")


def _credentials(users: UserLines) -> list[tuple[str, str]]:
    """Return the kind and the digest of every password and certificate."""
    return [
        *(("password", entry.sha256) for entry in users.passwords()),
        *(("certificate", entry.sha256) for entry in users.certificates()),
    ]


def _list(lines: UserLines, options: Namespace, screen: Screen) -> None:
    users, certificates = (
        [entry for entry in entries if options.name in (None, entry.name)]
        for entries in (lines.passwords(), lines.certificates())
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


def _list_roles(lines: UserLines, options: Namespace, screen: Screen) -> None:
    roles = {
        name: rights
        for name, rights in listed_roles(lines.text).items()
        if options.name in (None, name)
    }
    if options.json:
        screen.json(*({"name": name, "rights": it} for name, it in roles.items()))
        return
    width = max(map(len, roles), default=0)
    for name, rights in roles.items():
        screen.line(f"{name:<{width}}  {screen.readable(' '.join(rights))}".rstrip())
