"""
``hraftd run``: runs a program with environment variables taken from the store.

With ``--restart``, new values pass through these steps, and a failure at any of them
leaves the program with its old values::

    --validate -> acquire the lock -> restart -> --ready -> save, and release the lock
"""

from __future__ import annotations

import os
from contextlib import suppress
from typing import TYPE_CHECKING

from attrs import field, frozen

from hraftd.cli.exit_codes import NOT_RUN, USAGE, CommandError
from hraftd.cli.programs.checks import Check, CheckFailed
from hraftd.cli.programs.lock import holder_name
from hraftd.cli.programs.program import Ended, Program
from hraftd.cli.programs.settings import Settings, UnusableKeys
from hraftd.cli.programs.variables import check_total_size, to_variables
from hraftd.client import HraftdError, LockLost, Unavailable

if TYPE_CHECKING:
    from argparse import Namespace

    from twisted.python.failure import Failure

    from hraftd.cli.output import Screen
    from hraftd.cli.programs.prefix_mirrors import State
    from hraftd.client import Client
    from hraftd.client.locks import Lock

#: Seconds for which the lock of ``--one-at-a-time`` outlasts a holder that dies.
_LOCK_TTL = 15.0


async def run_with_keys(client: Client, options: Namespace, screen: Screen) -> int:
    """
    Run the program, and return its exit status.

    :raises CommandError: if the keys cannot be converted to environment variables or
        fail the validation, or the program cannot be started.
    """
    if options.one_at_a_time is not None and not options.ready:
        line = "--one-at-a-time requires --ready, which tells when a restart is over"
        raise CommandError(USAGE, line)
    if options.ready and not options.restart:
        raise CommandError(USAGE, "--ready requires --restart")
    return await _Runner(client, options, screen).run()


@frozen
class _Values:
    """A program's environment, and the keys that it comes from."""

    environment: dict[str, str] = field(repr=False)
    state: State = field(eq=False)


class _Runner:
    #: The latest run of the program, and its values. Both are set by the first start.
    _program: Program
    _values: _Values

    def __init__(self, client: Client, options: Namespace, screen: Screen) -> None:
        self._options = options
        self._screen = screen
        self._validator = Check(options.validate, options) if options.validate else None
        self._readiness = Check(options.ready, options) if options.ready else None
        self._lock = None
        if (name := options.one_at_a_time) is not None:
            self._lock = client.lock(name, _LOCK_TTL, holder=holder_name())
        self._settings = Settings(
            client, options, options.env, follows_changes=options.restart
        )
        #: Whether the program has passed ``--ready``. A restart has the lock till then.
        self._is_ready = False
        #: The values to go back to if it does not pass.
        self._fallback: _Values | None = None
        #: Values with which it did not pass. They are not tried twice in a row.
        self._rejected: _Values | None = None
        #: Whether the program has yet to be ready for the first time.
        self._is_booting = True
        #: Whether the rejected values get another try once the program is ready.
        self._owes_retry = False

    async def run(self) -> int:
        options = self._options
        try:
            values = await options.signals.interruptible(self._first_values())
            if not options.restart:
                self._settings.save(values.state)
                await self._settings.close()
            options.signals.allows_reload = True
            self._start(values)
            if options.restart:
                with suppress(Ended):
                    await self._follow_changes()
            await self._program.wait()
            return self._program.exit_status()
        finally:
            await self._release_lock()
            await self._settings.close()

    async def _first_values(self) -> _Values:
        """Load and validate the keys. With --restart, the cache has the old values."""
        state = await self._settings.start(self._report_lost_watch)
        try:
            values = self._values_of(state)
        except UnusableKeys as error:
            raise CommandError(NOT_RUN, str(error)) from error
        old = None
        if self._options.restart and self._settings.cached is not None:
            with suppress(UnusableKeys):
                old = self._values_of(self._settings.cached)
        try:
            await self._validate(values)
        except CheckFailed as error:
            # The program may have been upgraded since it accepted the old values.
            if old is None or old == values or not await self._is_valid(old):
                raise CommandError(NOT_RUN, str(error)) from error
            self._say(f"{error}; starting with the old values from the cache")
            self._settings.retry_later()
            return old
        self._fallback = None if old == values else old
        return values

    def _values_of(self, state: State) -> _Values:
        environment = dict(os.environ)
        for prefix, keys in self._settings.read(state):
            settings = {it: keys[it] for it in keys if not self._is_own_lock(it)}
            environment |= to_variables(settings, prefix, self._options.allow)
        check_total_size(self._options.command, environment)
        return _Values(environment, state)

    def _is_own_lock(self, key: str) -> bool:
        """Recognize the lock and its queue, which nodes of 2.0.0 do not mark."""
        if self._lock is None:
            return False
        name = self._lock.name
        return key in (name, f"{name}/waiting~") or key.startswith(f"{name}/waiting/")

    async def _validate(self, values: _Values) -> None:
        if self._validator is not None:
            try:
                await self._validator.run(values.environment)
            except CheckFailed as error:
                raise CheckFailed(f"the validation failed: {error}") from error

    async def _is_valid(self, values: _Values) -> bool:
        try:
            await self._validate(values)
        except CheckFailed:
            return False
        return True

    def _start(self, values: _Values) -> None:
        self._values = values
        self._is_ready = False
        self._program = Program(self._options, values.environment, self._say)

    async def _stop(self) -> None:
        self._program.supervisor.stop()
        await self._program.wait()
        if self._options.signals.ending is not None:
            raise Ended

    async def _follow_changes(self) -> None:
        """Restart the program as needed, until :exc:`Ended` is raised."""
        while True:
            if not self._is_ready:
                await self._confirm_or_roll_back()
            # New values may be just what a program needs that does not become ready.
            if self._is_ready:
                await self._release_lock()
                await self._program.during(self._settings.changes.wait())
            if (values := await self._next_values()) is not None:
                await self._restart(values)

    async def _confirm_or_roll_back(self) -> None:
        """Wait until the program is ready, or else go back to the old values."""
        if self._readiness is None:
            # Without a check, an exit says nothing against the values.
            return self._confirm()
        fallback, self._fallback = self._fallback, None
        seconds = self._options.ready_timeout
        try:
            await self._program.during(self._program.started())
            waiting = self._readiness.wait(self._values.environment, seconds)
            await self._program.during(waiting)
        except CheckFailed as error:
            problem = f"the command is not ready after {seconds:g} s: {error}"
            # At boot, the cause may well be a service that is still starting.
            self._owes_retry = self._is_booting
        except Ended:
            if fallback is None or self._options.signals.ending is not None:
                raise
            problem = "the command exited before it was ready"
        else:
            return self._confirm()
        if fallback is None:
            has_lock = self._lock is not None and self._lock.locked()
            holding = ", and holding the lock until it is" if has_lock else ""
            return self._say(f"{problem}; still waiting{holding}")
        self._say(f"{problem}; restarting it with the old values")
        self._rejected = self._values
        await self._stop()
        self._start(fallback)
        await self._confirm_or_roll_back()

    def _confirm(self) -> None:
        self._is_ready = True
        self._is_booting = False
        self._settings.save(self._values.state)
        if self._owes_retry:
            self._owes_retry = False
            self._rejected = None
            self._settings.changes.record()

    async def _next_values(self) -> _Values | None:
        """Return values to restart with now, or say why new ones cannot be used."""
        try:
            values = await self._program.during(self._prepare_restart())
        except (UnusableKeys, CheckFailed, HraftdError) as error:
            self._say(f"{error}; the command will keep running with the old values")
            if isinstance(error, (CheckFailed, Unavailable)):
                self._settings.retry_later()
            return None
        self._settings.cancel_retry()
        return values

    async def _prepare_restart(self) -> _Values | None:
        """If the variables have changed, validate them and acquire the lock."""
        validated = None
        # The keys are read again after a wait for the lock, which may have been long.
        while True:
            values = self._values_of(await self._settings.state())
            if values == self._rejected:
                return None
            self._rejected = None
            if values == self._values:
                self._values = values
                if self._is_ready:
                    self._settings.save(values.state)
                return None
            if values != validated:
                await self._validate(values)
                validated = values
            if self._lock is None or self._lock.is_held:
                return values
            await self._acquire_lock(self._lock)

    async def _restart(self, values: _Values) -> None:
        old = self._values
        changed = {it for it, _ in values.environment.items() ^ old.environment.items()}
        self._say(f"restarting the command because {_summary(changed)} changed")
        await self._stop()
        if self._validator is None and self._readiness is None:
            # Keys may have changed again while the program was stopping. If they are
            # unusable, the next round says so.
            with suppress(UnusableKeys, HraftdError):
                values = self._values_of(await self._settings.state())
        self._fallback = old
        self._start(values)

    async def _acquire_lock(self, lock: Lock) -> None:
        await self._release_lock()
        try:
            if not await lock.acquire(blocking=False):
                self._say(f"waiting for the lock {lock.name!r} before a restart")
                await lock.acquire()
        except HraftdError as error:
            line = f"cannot acquire the lock {lock.name!r}: {error}"
            raise Unavailable(line) from error

    async def _release_lock(self) -> None:
        if self._lock is not None and self._lock.locked():
            # The client has logged the loss, and a restart cannot be taken back.
            with suppress(LockLost):
                await self._lock.release()

    def _report_lost_watch(self, failure: Failure) -> None:
        self._say(
            f"stopped watching the keys: {failure.getErrorMessage()}; the command "
            "will keep running, but will no longer be restarted when they change"
        )

    def _say(self, text: str) -> None:
        self._screen.error(f"hraftd run: {text}")


def _summary(names: set[str], most: int = 5) -> str:
    listed = ", ".join(sorted(names)[:most])
    return listed if len(names) <= most else f"{listed} and {len(names) - most} more"
