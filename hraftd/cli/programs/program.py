"""A long-running program, alongside which ``run`` and ``present`` do their work."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from twisted.internet.defer import Deferred

from hraftd.cli.programs.supervisor import Outcome, Supervisor
from hraftd.client.transport.shielding import shield
from hraftd.client.transport.waiters import sleep
from hraftd.common.timeouts import with_timeout

if TYPE_CHECKING:
    from argparse import Namespace
    from collections.abc import Callable, Coroutine, Mapping

#: Seconds between two looks at whether the program has started.
_POLL_SECONDS = 0.02


class Ended(Exception):
    """The program has exited, or hraftd has received a termination signal."""


class Program:
    """One run of the command after ``--``, which starts at once."""

    def __init__(
        self,
        options: Namespace,
        environment: Mapping[str, str],
        report: Callable[[str], object],
        *,
        is_shielded: bool = False,
    ) -> None:
        """:param is_shielded: see :class:`Supervisor`."""
        self._options = options
        self._signals = options.signals
        self._outcome: Outcome | None = None
        self._work: Deferred[Any] | None = None
        self.supervisor = Supervisor(
            options.reactor,
            options.signals,
            grace=options.grace,
            report=report,
            is_shielded=is_shielded,
        )
        ended = self.supervisor.start(options.command, environment)
        self._ended = ended.addCallback(self._record)

    def _record(self, outcome: Outcome) -> None:
        self._outcome = outcome
        if self._work is not None:
            self._work.cancel()

    async def started(self) -> None:
        """Wait until the program's process exists. Call this within :meth:`during`."""
        while not self.supervisor.has_started:
            await sleep(self._options.reactor, _POLL_SECONDS)

    async def wait(self, timeout: float | None = None) -> None:
        """Wait until all of the program's processes have exited, or for a timeout."""
        ended = shield(self._ended)
        await with_timeout(self._options.reactor, timeout, ended, lambda: None)

    def exit_status(self) -> int:
        """Return the status after :meth:`wait`, as :meth:`Outcome.exit_status` does."""
        assert self._outcome is not None
        return self._outcome.exit_status(self._options.command[0])

    async def during[T](self, work: Coroutine[Any, Any, T]) -> T:
        """
        Do some work, but only for as long as the program is meant to run.

        :raises Ended: if it no longer is. Any unfinished work has been cancelled.
        """
        if self._is_ending:
            work.close()
            raise Ended
        self._work = Deferred.fromCoroutine(self._signals.interruptible(work))
        try:
            result: T = await self._work
        except Exception:
            # The client may report a cancelled request with any of several errors.
            if not self._is_ending:
                raise
        finally:
            self._work = None
        if self._is_ending:
            raise Ended
        return result

    @property
    def _is_ending(self) -> bool:
        return self._outcome is not None or self._signals.ending is not None
