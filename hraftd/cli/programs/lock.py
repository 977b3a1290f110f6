"""
``hraftd lock``: runs a program while holding a lock.

The client's :class:`~hraftd.client.locks.Lock` acquires and renews the lock, and tracks
the time until which the lock is guaranteed to be held. After each renewal, that time is
sent to the guard process as its new deadline for stopping the program. The program
therefore keeps running only as long as renewals succeed.
"""

from __future__ import annotations

import os
import platform
from logging import NullHandler, getLogger
from typing import TYPE_CHECKING

from twisted.internet.task import deferLater

from hraftd.cli.exit_codes import LOCK_LOST, NOT_ACQUIRED, USAGE, CommandError
from hraftd.cli.programs.channel import now
from hraftd.cli.programs.supervisor import Supervisor
from hraftd.client import LockLost, NotAcquired, Semaphore
from hraftd.common.environment import FENCING_TOKEN, LOCK, SLOT

if TYPE_CHECKING:
    from argparse import Namespace

    from hraftd.cli.output import Screen
    from hraftd.client import Client
    from hraftd.client.locks import Lock

#: The fraction of the TTL between SIGTERM and SIGKILL when renewals fail.
_WARNING_SHARE = 1 / 6

#: Seconds between two checks for the first renewal.
_POLL_SECONDS = 0.02


async def run_locked(client: Client, options: Namespace, screen: Screen) -> int:
    """
    Run the program while holding the lock, and return its exit status.

    :raises CommandError: if the lock is not acquired or is lost, or the program cannot
        be started.
    """
    # The command reports a lost lock itself.
    getLogger("hraftd.client").addHandler(NullHandler())
    is_nested = os.environ.get(LOCK) == options.name
    if is_nested and options.wait is None and options.limit in (None, 1):
        screen.error(
            f"hraftd lock: this command runs under the lock {options.name!r}, which is "
            "not reentrant, so it waits until the outer command has ended"
        )
    return await _acquire_and_run(client, options, screen)


def holder_name() -> str:
    """Describe this process to those who wait for its lock."""
    return f"process {os.getpid()} on {platform.node()}"


def _new_lock(client: Client, options: Namespace) -> Lock:
    holder = holder_name()
    if options.limit is not None:
        return client.semaphore(
            options.name,
            options.limit,
            options.ttl,
            holder=holder,
            wait=options.wait,
            previous_limit=options.previous_limit,
        )
    if options.previous_limit is not None:
        raise CommandError(USAGE, "--previous-limit requires --limit")
    return client.lock(options.name, options.ttl, holder=holder, wait=options.wait)


async def _acquire_and_run(client: Client, options: Namespace, screen: Screen) -> int:
    lock = _new_lock(client, options)
    lock._held.hold = options.hold
    try:
        await options.signals.interruptible(lock.__aenter__())
    except NotAcquired as error:
        raise CommandError(NOT_ACQUIRED, str(error)) from error
    try:
        status = await _run(lock, options, screen)
    finally:
        loss = await _release(lock)
    if loss is not None:
        raise CommandError(LOCK_LOST, f"{loss}; the command had already ended")
    return status


async def _release(lock: Lock) -> str | None:
    """Release the lock, and say why if the program may have run without it."""
    # The program is stopped before the lock times out, so a timeout does no harm.
    has_timed_out = lock._held.has_timed_out
    try:
        await lock.__aexit__(None, None, None)
    except LockLost as loss:
        return None if has_timed_out else str(loss)
    return None


async def _run(lock: Lock, options: Namespace, screen: Screen) -> int:
    """Run the program, and return only when all of its processes have exited."""
    warning = options.ttl * _WARNING_SHARE
    # After a slow acquisition, wait for a renewal, or the program would be stopped
    # right after it starts.
    while lock.is_held and lock._held.seconds_left() < 2 * warning:
        await deferLater(options.reactor, _POLL_SECONDS)
    supervisor = Supervisor(
        options.reactor,
        options.signals,
        grace=options.grace,
        report=lambda text: screen.error(f"hraftd lock: {text}"),
    )

    def extend_deadline() -> None:
        # The clock is read first, so a pause in between makes the deadline earlier.
        kill_at = now() + lock._held.seconds_left()
        supervisor.set_deadline(kill_at - warning, kill_at)

    def kill_if_lost(loss: LockLost | None) -> None:
        # Another program may hold the lock already, so there is no time for a warning.
        if loss is not None:
            supervisor.expire()

    extend_deadline()
    lock._held.on_renewal = extend_deadline
    lock.lost().addCallback(kill_if_lost)
    variables = {**os.environ, FENCING_TOKEN: str(lock.token), LOCK: lock.name}
    if isinstance(lock, Semaphore):
        variables[SLOT] = str(lock.slot)
    else:
        # The slot of an outer command does not go with this name and token.
        variables.pop(SLOT, None)
    outcome = await supervisor.start(options.command, variables)
    if not supervisor.has_started:
        # The job has not run, so another machine should get its chance.
        lock._held.drop_hold()
    if not outcome.expired:
        return outcome.exit_status(options.command[0])
    reason = f"the lock {lock.name!r} was not renewed in time"
    try:
        lock.check()
    except LockLost as loss:
        reason = str(loss)
    raise CommandError(LOCK_LOST, f"{reason}; the command was stopped")
