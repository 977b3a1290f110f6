"""
Signal handling while hraftd runs another program.

When you press Ctrl-C, the command receives only one SIGINT, even though the terminal
signals both hraftd and the command. If that ends the command with status 130, ``lock``
and ``run`` clean up and then die by SIGINT, so that a calling shell script stops too.

Once hraftd has forwarded a signal, it normally does not start the command again.
SIGHUP, SIGUSR1 and SIGUSR2 are exceptions, because they are commonly used to make a
server reload: ``hraftd run`` forwards these signals and carries on as before, or
ignores them if the command is not running. ``hraftd render --watch`` takes them as a
request to read its template again.
"""

from __future__ import annotations

import os
import signal
import sys
from threading import Event, Thread
from typing import TYPE_CHECKING, Any

from attrs import frozen
from twisted.internet.defer import Deferred

from hraftd.cli.exit_codes import CommandError

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine


#: Signals that request termination.
_ENDING = ("SIGINT", "SIGTERM", "SIGQUIT", "SIGBREAK")

#: Signals that many servers take as a request to reload.
_RELOADING = ("SIGHUP", "SIGUSR1", "SIGUSR2")

#: The ``si_code`` of a signal that comes from the terminal, on Linux.
_SI_KERNEL = 0x80


@frozen
class Signal:
    number: int
    #: Whether it came from the terminal, and so reached hraftd's whole process group.
    from_terminal: bool = False

    @property
    def name(self) -> str:
        return signal.Signals(self.number).name

    @property
    def status(self) -> int:
        """The exit status that a shell reports for a process killed by this signal."""
        return 128 + self.number


class Signals:
    """
    Receives this process's signals, and delivers them in the reactor thread.

    :ivar listeners: called with each signal.
    :ivar ending: the first termination signal received, if any. Once it is set, no more
        programs are started.
    :ivar was_interrupted: whether SIGINT was among the signals received.
    :ivar allows_reload: whether SIGHUP, SIGUSR1 and SIGUSR2 are only forwarded, rather
        than treated as requests to terminate.
    :ivar on_reload: if set, it is called for those signals instead of the listeners.
    """

    def __init__(self, reactor: Any) -> None:
        self._reactor = reactor
        self.listeners: list[Callable[[Signal], object]] = []
        self.ending: Signal | None = None
        self.was_interrupted = False
        self.allows_reload = False
        self.on_reload: Callable[[], object] | None = None
        #: Set by the thread that waits for signals, if there is one; see :meth:`flush`.
        self._flushed: Event | None = None

    def install(self, *, needs_hangup: bool = False) -> None:
        """
        Install the signal handlers for the rest of this process's life.

        Call this before starting any threads.

        :param needs_hangup: whether to receive SIGHUP even under ``nohup``.
        """
        known = [getattr(signal, name, None) for name in (*_ENDING, *_RELOADING)]
        # Signals that are ignored, as under nohup, stay ignored for the program too.
        numbers = [
            one for one in known if one and signal.getsignal(one) != signal.SIG_IGN
        ]
        if needs_hangup and sys.platform != "win32":
            self.allows_reload = True
            numbers.append(signal.SIGHUP)
        if sys.platform == "linux":
            # A handler cannot tell who has sent a signal, but sigwaitinfo can.
            numbers.append(signal.SIGURG)
            signal.pthread_sigmask(signal.SIG_BLOCK, numbers)
            self._flushed = flushed = Event()
            Thread(target=self._wait, args=(numbers, flushed), daemon=True).start()
        else:
            for one in numbers:
                signal.signal(one, lambda number, _: self.receive(Signal(number)))

    def flush(self) -> None:
        """
        Wait until the signals that have already arrived are recorded.

        On a busy machine, Ctrl-C can end the program before the thread that waits for
        signals has run.
        """
        if self._flushed is not None:
            self._flushed.clear()
            # Linux delivers the lowest number first, and SIGURG is otherwise ignored.
            os.kill(os.getpid(), signal.SIGURG)
            self._flushed.wait()

    def _wait(self, numbers: list[int], flushed: Event) -> None:
        while True:
            info = signal.sigwaitinfo(numbers)
            if info.si_signo == signal.SIGURG:
                flushed.set()
                continue
            # A hangup also comes from the kernel, but only to the session leader.
            is_key = info.si_signo in (signal.SIGINT, signal.SIGQUIT)
            self.receive(Signal(info.si_signo, is_key and info.si_code == _SI_KERNEL))

    def receive(self, received: Signal) -> None:
        """Record a signal. Safe to call from any thread."""
        if received.number == signal.SIGINT:
            self.was_interrupted = True
        is_reload = received.name in _RELOADING
        if is_reload and self.on_reload is not None:
            self._reactor.callFromThread(self.on_reload)
            return
        if self.ending is None and not (is_reload and self.allows_reload):
            self.ending = received
        self._reactor.callFromThread(self._notify, received)

    def _notify(self, received: Signal) -> None:
        for listener in list(self.listeners):
            listener(received)

    async def interruptible[T](self, work: Coroutine[Any, Any, T]) -> T:
        """
        Run a coroutine, and cancel it if a termination signal arrives.

        :raises CommandError: if the coroutine was cancelled. The error carries the exit
            status for that signal.
        """
        running = Deferred.fromCoroutine(work)

        def cancel(_: object = None) -> None:
            if self.ending is not None:
                running.cancel()

        self.listeners.append(cancel)
        cancel()
        try:
            return await running
        except Exception:
            # The client may report a cancelled request with any of several errors.
            if self.ending is None:
                raise
            raise CommandError(self.ending.status, "") from None
        finally:
            self.listeners.remove(cancel)
