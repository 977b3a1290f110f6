"""
The ``hraftd root-token`` command, for when the password of etcd's root user is lost.

A node's data holds all that is needed to compute a token. The command changes nothing,
so the cluster is never open, and its other members keep running.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from hraftd.cli.exit_codes import DONE, FAILED, CommandError
from hraftd.interfaces import StorageError
from hraftd.node.recovery import CannotRecover, stopped_node
from hraftd.node.web.access.etcd_users import UserDirectory

if TYPE_CHECKING:
    from argparse import Namespace

    from hraftd.cli.output import Screen


def print_root_token(options: Namespace, screen: Screen) -> int:
    """Print a token that lasts until root gets a password, or tokens are revoked."""
    try:
        with stopped_node(options.data_dir) as node:
            accounts = node.store.accounts
    except (CannotRecover, StorageError) as error:
        raise CommandError(FAILED, str(error)) from error
    if accounts is None or not accounts.is_enabled:
        raise CommandError(FAILED, f"etcd's authentication is not enabled on {node.id}")
    if (token := UserDirectory(accounts).root_token) is None:
        raise CommandError(
            FAILED,
            f"the cluster has no tokens yet; start {node.id}, try to log in with any "
            "password, stop it, and run this command again",
        )
    screen.line(token.decode("ascii"))
    return DONE
