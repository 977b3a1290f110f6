"""
Runs a single command, given its parsed options, and determines its exit status.

A command runs in two phases. :func:`prepare` does everything that may block, such as
prompting the user or reading a file or the standard input. :func:`perform` then does
the rest on the reactor, using a client.
"""

from __future__ import annotations

import os
import re
from argparse import Namespace
from contextlib import closing
from typing import TYPE_CHECKING, Any, cast

from hraftd.cli.arguments.parsing import runs_program
from hraftd.cli.commands import COMMANDS, load
from hraftd.cli.exit_codes import (
    CONDITION_FAILED,
    FAILED,
    NOT_RUN,
    UNAVAILABLE,
    UNKNOWN,
    USAGE,
    CommandError,
)
from hraftd.client import (
    Client,
    HraftdError,
    OutcomeUnknown,
    PreconditionFailed,
    Refused,
    Unavailable,
    VersionedValue,
)
from hraftd.client.keys import OUTAGE_ADVICE
from hraftd.client.responses import InvalidResponse
from hraftd.client.transport.auth import certificate_options
from hraftd.client.transport.transport_errors import lacks_tls
from hraftd.common.addresses import split_https
from hraftd.common.causes import Cause
from hraftd.common.environment import follows_replacement
from hraftd.common.prefixes import complete_prefix

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine

    from twisted.internet.defer import Deferred
    from twisted.internet.interfaces import IReactorTime
    from twisted.web.iweb import IAgent

    from hraftd.cli.output import Screen

    Action = Callable[[Client, Namespace, Screen], Coroutine[Deferred[Any], Any, int]]

#: Seconds before a user at a terminal is told that the command is still waiting.
SILENCE = 3.0

_WHY_LEADERLESS = "client.survey.why_leaderless"


def prepare(name: str, options: Namespace, screen: Screen) -> None:
    """Do a command's blocking work before the reactor starts."""
    if function := COMMANDS[name].prepare:
        load(function)(options, screen)
    if _reads_backup(options):
        options.backup_keys = load("offline.backups.BackupKeys").load(options)


def _reads_backup(options: Namespace) -> bool:
    return getattr(options, "backup", None) is not None


async def _ask_backup(name: str, options: Namespace, screen: Screen) -> int:
    with closing(options.backup_keys) as keys:
        return await _action(name, options)(keys, options, screen)


def client_arguments(options: Namespace) -> dict[str, Any]:
    """Return the arguments for any kind of client, or raise :exc:`ValueError`."""
    access = {"ca": options.ca, "user": options.user, "secure": options.secure}
    if options.secure is None:
        access |= certificate_options(os.environ)
    return {
        "endpoints": options.endpoint,
        "timeout": options.timeout,
        "wait_for_nodes": False,
        "follow_replacement": follows_replacement(os.environ),
        **access,
    }


def new_client(
    options: Namespace, reactor: IReactorTime, agent: IAgent | None = None
) -> Client:
    """Create a client; raise :exc:`CommandError` if the options are invalid."""
    try:
        return Client(
            reactor=cast("Any", reactor), agent=agent, **client_arguments(options)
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
    """Run a command with a new client; raise :exc:`CommandError` if it fails."""
    if _reads_backup(options):
        return await _ask_backup(name, options, screen)
    client = new_client(options, reactor, agent)
    try:
        return await ask(client, name, options, screen, reactor, agent)
    finally:
        await client.close()


async def ask(
    client: Client,
    name: str,
    options: Namespace,
    screen: Screen,
    reactor: IReactorTime,
    agent: IAgent | None = None,
) -> int:
    """Run a command like :func:`perform`, but with an existing client."""
    if _reads_backup(options):
        return await _ask_backup(name, options, screen)
    waiting = None
    # For commands that use timers or start programs.
    options.reactor = reactor
    is_long = COMMANDS[name].is_long or getattr(options, "wait", None)
    if not is_long and screen.err.isatty():
        endpoints = ", ".join(options.endpoint)
        text = f"still waiting for {endpoints}; trying for up to {options.timeout:g} s"
        waiting = reactor.callLater(SILENCE, screen.error, text)
    try:
        action = _action(name, options)
        if not COMMANDS[name].needs_one_cluster or len(options.endpoint) == 1:
            return await action(client, options, screen)
        chosen = await load("client.survey.endpoints_of_one_cluster")(
            client, options, screen
        )
        narrowed = Namespace(**{**vars(options), "endpoint": chosen})
        async with new_client(narrowed, reactor, agent) as cluster:
            return await action(cluster, options, screen)
    except HraftdError as error:
        cause = await _explained(error, client, options)
        status, line = describe_error(cause, options)
        if name == "backup" and options.level != "none" and _is_level_too_strict(cause):
            line += ". To back up one node's data as it is, add --level none"
        # The usual statuses could be mistaken for the program's own.
        raise CommandError(
            NOT_RUN if name in ("lock", "run", "render") else status, line
        ) from error
    except ValueError as error:
        # The client checks its arguments before it sends anything.
        raise CommandError(USAGE, f"{error} (see hraftd {name} --help)") from error
    finally:
        if waiting is not None and waiting.active():
            waiting.cancel()


async def _explained(
    error: HraftdError, client: Client, options: Namespace
) -> HraftdError:
    """
    Replace a timeout with the nodes' own reason, if they respond but have no leader.

    A node holds a request while it waits for a leader, so the client may give up before
    the node says why.
    """
    is_unknown = isinstance(error, OutcomeUnknown) and error.code is None
    advice = OUTAGE_ADVICE if str(error).endswith(OUTAGE_ADVICE) else ""
    is_unexplained = isinstance(error, Unavailable) and error.code is None
    is_timeout = is_unexplained and str(error).startswith("timed out")
    if not (is_unknown or advice or is_timeout):
        return error
    if (reason := await load(_WHY_LEADERLESS)(client, options)) is None:
        return error
    if is_unknown:
        return OutcomeUnknown(f"the request may or may not have taken effect: {reason}")
    return Unavailable(
        f"timed out: {reason}{advice}", code=error.code, cause=Cause.NO_MAJORITY
    )


def _is_level_too_strict(error: HraftdError) -> bool:
    """Return whether a read that was refused could succeed at the level ``none``."""
    if isinstance(error, Unavailable) and error.cause is Cause.USERS_NEED_LEADER:
        return False
    return error.code in ("no_leader", "stale")


def _action(name: str, options: Namespace) -> Action:
    command = COMMANDS[name]
    function = command.program_action if runs_program(options) else command.action
    assert function is not None
    return cast("Action", load(function))


def describe_error(error: HraftdError, options: Namespace) -> tuple[int, str]:
    """Return the exit status for an error, and a message with advice."""
    # Drop the node's "try again"; the cases below add their own advice.
    text = re.sub("[;,] try again", "", str(error))
    if "level" in options:
        # A node names the level as it is written in a URL.
        text = text.replace("use level=none", "use --level none")
    if text.endswith(OUTAGE_ADVICE):
        return UNAVAILABLE, text.removesuffix(OUTAGE_ADVICE) + _OUTAGE_ADVICE
    match error:
        case PreconditionFailed(found=VersionedValue(index=index)) if getattr(
            options, "if_absent", False
        ):
            return CONDITION_FAILED, (
                f"nothing was changed: {options.key!r} already exists, with index "
                f"{index}"
            )
        case PreconditionFailed(found=VersionedValue(index=index)):
            return CONDITION_FAILED, (
                f"nothing was changed: {options.key!r} is at index {index}; read it "
                f"again, and retry with --if-index {index}"
            )
        case PreconditionFailed():
            return (
                CONDITION_FAILED,
                f"nothing was changed: key {options.key!r} not found",
            )
        case OutcomeUnknown():
            return UNKNOWN, f"{text}; it may still take effect later"
        case Unavailable() if lacks_tls(error):
            return FAILED, _WITHOUT_TLS + (_USER_WITHOUT_TLS if options.user else "")
        case Unavailable(cause=Cause.NO_MAJORITY):
            # The node has diagnosed the problem, and its message includes advice.
            return UNAVAILABLE, text
        case Unavailable():
            return (
                UNAVAILABLE,
                f"{text}; try again, or choose other nodes with --endpoint",
            )
        case Refused(status=400, code="tls_required"):
            return FAILED, f"the cluster requires TLS; {_HOW_TO_USE_TLS}"
        case Refused(__cause__=InvalidResponse()):
            # Advice about hraftd's users does not apply to a proxy.
            return FAILED, str(error)
        case Refused(code="path_not_found"):
            return FAILED, f"{error}; if the node runs an earlier release, upgrade it"
        case Refused(status=401):
            return FAILED, _unknown_user(options)
        case Refused(status=403) if options.secure is None:
            return FAILED, f"{error}; {_advice_on_rights(options)}"
        case _:
            return FAILED, str(error)


def _advice_on_rights(options: Namespace) -> str:
    """Suggest a slash if one is missing, since rights to ``app/`` exclude ``app``."""
    advice = "ask the cluster's administrator"
    prefix = getattr(options, "prefix", None)
    # For "delete", --prefix is a flag.
    typed = options.key if prefix is True else prefix
    needs_admin = any(getattr(options, it, False) for it in ("keep", "drop", "erase"))
    if needs_admin or not isinstance(typed, str):
        return advice
    meant = complete_prefix(typed, is_literal=getattr(options, "literal", False))
    return advice if meant == typed else f"write {meant!r}, or {advice}"


_OUTAGE_ADVICE = (
    ". Without a majority, --level local keeps working on a node that has not "
    "restarted, but may return old values"
)

_HOW_TO_USE_TLS = (
    "set HRAFTD_CA=ca.pem and HRAFTD_USER=NAME:PASSWORD (or HRAFTD_CLIENT_CERT and "
    "HRAFTD_CLIENT_KEY), which you get from the cluster's administrator. If you have "
    "its security directory, use --secure DIR instead"
)

_WITHOUT_TLS = (
    "the cluster does not use TLS; omit --secure and https://, and unset HRAFTD_SECURE "
    "and HRAFTD_CA"
)

_USER_WITHOUT_TLS = (
    ". Unset HRAFTD_USER too, or set HRAFTD_TLS=off to send the password unencrypted"
)


def _unknown_user(options: Namespace) -> str:
    if options.secure is not None:
        return (
            f"the cluster rejected the password in {options.secure}; copy the "
            "directory from one of its nodes"
        )
    if options.user is None:
        has_tls = options.ca or any(split_https(it)[0] for it in options.endpoint)
        plain = "" if has_tls else " and HRAFTD_TLS=off"
        return (
            f"the cluster requires authentication; set HRAFTD_USER=NAME:PASSWORD{plain}"
            ". Its administrator can give you a name and a password"
        )
    # The name is not shown, because it could be the password, or a part of it.
    return (
        "unknown user or wrong password in HRAFTD_USER, which must be NAME:PASSWORD; "
        "the cluster's administrator can give you a new password"
    )
