"""
Runs one command, from its options to its exit status.

There are two parts. :func:`prepare` does what may block: a question at the terminal, a
file, the standard input. :func:`perform` then does the rest on the reactor, with a
client.
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Any, cast

from hraftd.cli import backup, keys, members
from hraftd.cli.config_files import actions as config_files
from hraftd.cli.exit_codes import (
    FAILED,
    NOT_MET,
    NOT_RUN,
    UNAVAILABLE,
    UNKNOWN,
    USAGE,
    CommandError,
)
from hraftd.cli.parsing import runs_program
from hraftd.client import (
    Client,
    HraftdError,
    OutcomeUnknown,
    PreconditionFailed,
    Refused,
    Unavailable,
    VersionedValue,
)

if TYPE_CHECKING:
    from argparse import Namespace
    from collections.abc import Callable, Coroutine, Mapping

    from twisted.internet.defer import Deferred
    from twisted.internet.interfaces import IReactorTime
    from twisted.web.iweb import IAgent

    from hraftd.cli.output import Screen

    Action = Callable[[Client, Namespace, Screen], Coroutine[Deferred[Any], Any, int]]

#: Seconds after which a user at a terminal is told that no node has answered yet.
SILENCE = 3.0

#: Commands that may take any time, and show their progress themselves.
_LONG = frozenset({"watch", "lock", "run", "backup", "restore"})

#: The function that runs each command on the reactor, unless it runs a program.
ACTIONS: Mapping[str, Action] = {
    "get": keys.get,
    "set": keys.set_key,
    "delete": keys.delete,
    "ttl": keys.ttl,
    "list": keys.list_keys,
    "watch": keys.watch,
    "import": config_files.import_keys,
    "export": config_files.export_keys,
    "status": members.status,
    "nodes": members.nodes,
    "remove": members.remove,
    "transfer": members.transfer,
    "backup": backup.backup,
    "restore": backup.restore,
}


def prepare(name: str, options: Namespace, screen: Screen) -> None:
    """Do what may block, before the reactor runs."""
    match name:
        case "set":
            options.value = keys.read_value(options.value)
        case "import":
            config_files.prepare_import(options)
        case "backup":
            backup.check_backup(options, screen)
        case "restore":
            backup.check_restore(options, screen)
        case _:
            pass


def new_client(
    options: Namespace, reactor: IReactorTime, agent: IAgent | None = None
) -> Client:
    try:
        return Client(
            options.endpoint,
            reactor=cast("Any", reactor),
            timeout=options.timeout,
            agent=agent,
            wait_for_nodes=False,
            ca=options.ca,
            user=options.user,
            secure=options.secure,
        )
    except ValueError as error:
        raise CommandError(USAGE, str(error)) from error


async def perform(
    name: str,
    options: Namespace,
    screen: Screen,
    reactor: IReactorTime,
    agent: IAgent | None = None,
) -> int:
    """Run the command with its own client, or raise :exc:`CommandError`."""
    client = new_client(options, reactor, agent)
    try:
        return await ask(client, name, options, screen, reactor)
    finally:
        await client.close()


async def ask(
    client: Client,
    name: str,
    options: Namespace,
    screen: Screen,
    reactor: IReactorTime,
) -> int:
    """Run the command with this client; see :func:`perform`."""
    waiting = None
    # For commands that keep time or start programs.
    options.reactor = reactor
    is_long = name in _LONG or getattr(options, "wait", None)
    if not is_long and screen.err.isatty():
        whom = ", ".join(options.endpoint)
        text = f"no answer yet from {whom}; trying for {options.timeout:g} s"
        waiting = reactor.callLater(SILENCE, screen.error, text)
    try:
        return await _action(name, options)(client, options, screen)
    except HraftdError as error:
        status, line = _ending(error, options)
        # The usual statuses could be mistaken for those of the program.
        raise CommandError(
            NOT_RUN if name in ("lock", "run") else status, line
        ) from error
    except ValueError as error:
        # The client checks its arguments before it sends anything.
        raise CommandError(USAGE, f"{error} (see hraftd {name} --help)") from error
    finally:
        if waiting is not None and waiting.active():
            waiting.cancel()


def _action(name: str, options: Namespace) -> Action:
    if runs_program(options):
        from hraftd.cli.programs import actions

        return actions.ACTIONS[name]
    return ACTIONS[name]


def _ending(error: HraftdError, options: Namespace) -> tuple[int, str]:
    """Return the exit status for an error, and a line that says what to do next."""
    # Without the advice of nodes to whoever has not asked several of them.
    text = re.sub("[;,] try again", "", str(error))
    match error:
        case PreconditionFailed(found=VersionedValue(index=index)) if getattr(
            options, "if_absent", False
        ):
            return NOT_MET, (
                f"nothing was done: {options.key!r} exists already, with index {index}"
            )
        case PreconditionFailed(found=VersionedValue(index=index)):
            return NOT_MET, (
                f"nothing was done: {options.key!r} has the index {index}; read it "
                f"again, and retry with --if-index {index}"
            )
        case PreconditionFailed():
            return NOT_MET, f"nothing was done: there is no key {options.key!r}"
        case OutcomeUnknown():
            return UNKNOWN, f"{text}; check the current state before you repeat it"
        case Unavailable() if "does not speak TLS" in str(error):
            return FAILED, (
                "the cluster is not secure; leave out --secure and https://, and unset "
                "HRAFTD_SECURE, HRAFTD_CA and HRAFTD_USER"
            )
        case Unavailable() if text.endswith("--help"):
            # The node has asked the others, and says what to do.
            return UNAVAILABLE, text
        case Unavailable():
            return UNAVAILABLE, f"{text}; try again, or other nodes with --endpoint"
        case Refused(status=400) if "speaks TLS" in str(error):
            return FAILED, f"the cluster is secure; {_HOW}"
        case Refused(status=401):
            return FAILED, _unknown_user(options)
        case Refused(status=403):
            return FAILED, f"{error}; the administrator may, with --secure DIR"
        case _:
            return FAILED, str(error)


#: What to type to be let in.
_HOW = (
    "use --secure DIR where its directory is, and elsewhere HRAFTD_CA=ca.pem and "
    "HRAFTD_USER=NAME:PASSWORD"
)


def _unknown_user(options: Namespace) -> str:
    if options.secure is not None:
        return (
            f"the cluster does not know the password in {options.secure}; copy the "
            "directory from one of its nodes"
        )
    if options.user is None:
        return f"the cluster asks for a user; {_HOW}"
    name = options.user.partition(":")[0]
    return (
        f"the cluster knows no {name} with this password; hraftd user makes a new "
        "password, where the directory of the cluster is"
    )
