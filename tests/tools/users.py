"""Edits the ``users`` file of a security directory, without asking a cluster."""

from hraftd.security.directory import editing_users, read_directory
from hraftd.security.edits import UserLines, new_certificate_files


def add_user(directory, name, rights):
    with editing_users(directory) as users:
        return users.add_user(name, rights)


def add_certificate(directory, name, certificate, key):
    with (
        new_certificate_files(name, certificate, key) as der,
        editing_users(directory) as users,
    ):
        users.add_certificate(name, der)


def change_rights(directory, name, rights):
    with editing_users(directory) as users:
        users.change_rights(name, rights)


def remove_user(directory, name, *, but_newest=False):
    with editing_users(directory) as users:
        return users.remove_user(name, but_newest=but_newest)


def listed_users(directory):
    return UserLines(read_directory(directory).text("users")).passwords()


def listed_certificates(directory):
    return UserLines(read_directory(directory).text("users")).certificates()
