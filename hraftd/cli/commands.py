"""
One record for each command, in the order in which the help lists them.

Every run of ``hraftd`` imports this module. A record therefore names its functions
instead of importing them, and :func:`load` imports a function when it is needed.
"""

from __future__ import annotations

from typing import Any, NamedTuple


class CommandSpec(NamedTuple):
    """Describes a command. The names of functions are relative to ``hraftd.cli``."""

    #: The command's line in the help.
    summary: str
    #: ``(parser) -> None``: adds the command's arguments and options.
    options: str
    #: Whether the command changes something. If such a command is interrupted or cannot
    #: print its result, it must not report that nothing was changed.
    is_write: bool
    #: ``(options, screen) -> None``: does blocking work, such as prompting the user or
    #: reading a file, before the reactor starts.
    prepare: str | None = None
    #: ``async (client, options, screen) -> int``: runs the command on the reactor.
    #: ``hraftd shell`` offers the commands that have an action.
    action: str | None = None
    #: Replaces ``action`` if the command line ends with ``--`` and a program to run.
    program_action: str | None = None
    #: ``(options, screen) -> int``: runs a command that is given no client or reactor.
    main: str | None = None
    #: Whether the command may run indefinitely, and reports its own progress.
    is_long: bool = False
    #: Whether the command refuses endpoints that belong to different clusters.
    needs_one_cluster: bool = False


COMMANDS = {
    "get": CommandSpec(
        "show the value of a key",
        options="arguments.parsing.get_options",
        action="client.keys.get",
        is_write=False,
    ),
    "set": CommandSpec(
        "set a key to a value, optionally with a condition",
        options="arguments.parsing.set_options",
        prepare="client.keys.prepare_set",
        action="client.keys.set_key",
        is_write=True,
    ),
    "delete": CommandSpec(
        "delete a key, or all keys with a prefix",
        options="arguments.parsing.delete_options",
        action="client.keys.delete",
        is_write=True,
    ),
    "ttl": CommandSpec(
        "show or change the time to live (TTL) of a key",
        options="arguments.parsing.ttl_options",
        action="client.keys.ttl",
        is_write=True,
    ),
    "list": CommandSpec(
        "list keys and their values",
        options="arguments.parsing.list_options",
        action="client.keys.list_keys",
        is_write=False,
    ),
    "watch": CommandSpec(
        "stream changes, or run a command when keys change",
        options="arguments.parsing.watch_options",
        action="client.changes.watch",
        program_action="programs.watch.run_on_changes",
        is_write=False,
        is_long=True,
    ),
    "history": CommandSpec(
        "show the changes of some keys, or make their history last",
        options="arguments.parsing.history_options",
        action="client.history.history",
        is_write=False,
    ),
    "undo": CommandSpec(
        "revert one write under a prefix whose history is kept",
        options="arguments.parsing.undo_options",
        action="client.history.undo",
        needs_one_cluster=True,
        is_write=True,
    ),
    "lock": CommandSpec(
        "run a command while holding a lock",
        options="arguments.parsing.lock_options",
        program_action="programs.lock.run_locked",
        is_write=False,
        is_long=True,
    ),
    "run": CommandSpec(
        "run a command with keys as environment variables",
        options="arguments.parsing.run_options",
        program_action="programs.run.run_with_keys",
        is_write=False,
        is_long=True,
    ),
    "render": CommandSpec(
        "write a file from a template and keys, and reload a program",
        options="arguments.parsing.render_options",
        program_action="programs.render.render",
        is_write=False,
        is_long=True,
    ),
    "present": CommandSpec(
        "keep a key while a command runs and is healthy",
        options="arguments.parsing.present_options",
        program_action="programs.present.run_present",
        is_write=False,
        is_long=True,
    ),
    "import": CommandSpec(
        "set keys from JSON, TOML, YAML, .env or .properties files",
        options="arguments.parsing.import_options",
        prepare="config_files.importing.prepare_import",
        action="config_files.importing.import_keys",
        needs_one_cluster=True,
        is_write=True,
    ),
    "export": CommandSpec(
        "export the keys under a prefix as JSON",
        options="arguments.parsing.export_options",
        action="config_files.exporting.export_keys",
        is_write=False,
    ),
    "status": CommandSpec(
        "show the state of every member",
        options="arguments.parsing.status_options",
        action="client.members.status",
        is_write=False,
    ),
    "nodes": CommandSpec(
        "list the members, as seen by one node",
        options="arguments.parsing.nodes_options",
        action="client.members.nodes",
        is_write=False,
    ),
    "remove": CommandSpec(
        "remove a member; stop its process first",
        options="arguments.parsing.remove_options",
        action="client.members.remove",
        needs_one_cluster=True,
        is_write=True,
    ),
    "transfer": CommandSpec(
        "transfer leadership to another member",
        options="arguments.parsing.transfer_options",
        action="client.members.transfer",
        needs_one_cluster=True,
        is_write=True,
    ),
    "backup": CommandSpec(
        "back up all keys to a file",
        options="arguments.parsing.backup_options",
        prepare="client.backup.check_backup",
        action="client.backup.backup",
        needs_one_cluster=True,
        is_write=False,
        is_long=True,
    ),
    "restore": CommandSpec(
        "replace all keys with the contents of a backup",
        options="arguments.parsing.restore_options",
        prepare="client.backup.check_restore",
        action="client.backup.restore",
        needs_one_cluster=True,
        is_write=True,
        is_long=True,
    ),
    "inspect": CommandSpec(
        "verify a backup file, and show what it holds",
        options="arguments.parsing.inspect_options",
        main="offline.backups.inspect",
        is_write=False,
    ),
    "shell": CommandSpec(
        "run commands interactively or from standard input",
        options="arguments.parsing.shell_options",
        main="client.shell.run_shell",
        is_write=False,
    ),
    # hraftd.lab is a higher layer, so hraftd.__main__ supplies this command's `main`.
    "dev": CommandSpec(
        "run a local cluster for development and experiments",
        options="arguments.parsing.dev_options",
        is_write=False,
    ),
    "secure": CommandSpec(
        "create the security directory for a cluster",
        options="arguments.parsing.secure_options",
        main="offline.security.run_secure",
        is_write=True,
    ),
    "user": CommandSpec(
        "add or change a user of a secure cluster",
        options="arguments.parsing.user_options",
        main="users.commands.run_user",
        is_write=True,
    ),
    "role": CommandSpec(
        "define a set of rights that users can share",
        options="arguments.parsing.role_options",
        main="users.commands.run_role",
        is_write=True,
    ),
    "recover": CommandSpec(
        "reset a stopped node's membership after losing a majority",
        options="arguments.parsing.recover_options",
        main="offline.recover.recover",
        is_write=False,
    ),
    "root-token": CommandSpec(
        "get a token of etcd's root user from a stopped node",
        options="arguments.parsing.root_token_options",
        main="offline.root_token.print_root_token",
        is_write=False,
    ),
    "completion": CommandSpec(
        "generate a shell completion script",
        options="arguments.parsing.completion_options",
        main="help.reference.write_reference",
        is_write=False,
    ),
    "manual": CommandSpec(
        "generate the manual page",
        options="arguments.parsing.manual_options",
        main="help.reference.write_reference",
        is_write=False,
    ),
}


def load(name: str) -> Any:
    """Import and return a function that a :class:`CommandSpec` names."""
    module, _, function = f"hraftd.cli.{name}".rpartition(".")
    # Unlike importlib.import_module, this shows up in `python -X importtime`.
    return getattr(__import__(module, fromlist=[function]), function)
