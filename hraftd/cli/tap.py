"""
The ``hraftd`` plugin of ``twistd``: the service of a node, and what its process needs.

The options of a node are in :mod:`hraftd.cli.node_options`. Programs that run a
:class:`~hraftd.node.node.Node` themselves set up their log, signals and threads as they
like; what is here is for a process of its own.
"""

from __future__ import annotations

import atexit
import gc
import os
import sys
from contextlib import suppress
from threading import Thread
from typing import TYPE_CHECKING, Any, cast

from twisted.internet.error import ReactorNotRunning
from twisted.logger import ILogObserver, Logger
from twisted.python.components import Componentized

from hraftd.cli.node_options import Exit, Options
from hraftd.clock import use_monotonic_time
from hraftd.common.reactor_patches import install_epoll_loop
from hraftd.common.timeouts import with_timeout
from hraftd.node.log_lines import LogLines, output_for
from hraftd.node.log_writer import LogWriter
from hraftd.node.node import CannotStart, Node
from hraftd.node.signals import ending_at_once, keep_running, stop_once

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.application.service import IService
    from twisted.internet.base import ReactorBase
    from twisted.internet.defer import Deferred

    from hraftd.node.settings import Settings
    from hraftd.web.site import HttpSite

__all__ = ["Options", "makeService"]

_log = Logger()

#: How often Python looks for reference cycles, see :func:`gc.set_threshold`. A hundred
#: waiting requests have more objects than Python's default for the first threshold.
#: With that, a node would spend an eighth of its time on looking for cycles, and find
#: none: requests leave no cycles behind. The higher it is, the longer a search lasts
#: while a body with very many keys is read: up to a millisecond for each thousand.
GC_THRESHOLDS = (5_000, 50, 100)

#: Seconds after which a stopping node is no longer waited for. With the last log lines
#: this makes two seconds at most.
STOP_TIMEOUT = 1.6


class _LookupThread(Thread):
    """
    A thread of the reactor's pool, for which the process does not wait when it ends.

    The pool looks up names, which cannot be cancelled, and takes long if a DNS server
    does not answer.
    """

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, daemon=True, **kwargs)

    def join(self, timeout: float | None = 0.0) -> None:
        super().join(timeout)


class _NodeService(Node):
    """A node that ends its process, with a line and status 1, if it cannot start."""

    def __init__(
        self,
        settings: Settings,
        reactor: Any,
        on_failure: Callable[[str], object],
        log: LogLines | None,
    ) -> None:
        """Prepare a node; without an observer of the log, ``twistd`` chooses one."""
        super().__init__(settings, reactor, on_failure)
        self._log_lines = log

    def setServiceParent(self, parent: Any) -> None:
        """Give the application the observer of the log that ``twistd`` uses."""
        cast("Any", super()).setServiceParent(parent)
        if self._log_lines is not None and isinstance(parent, Componentized):
            cast("Any", parent).setComponent(ILogObserver, self._log_lines)

    def startService(self) -> None:
        # The imports have made many objects. With the new thresholds Python would now
        # search them, which takes a tenth of the start and finds little.
        gc.freeze()
        gc.set_threshold(*GC_THRESHOLDS)
        reactor = self._reactor
        reactor.getThreadPool().threadFactory = _LookupThread
        writer = None if self._log_lines is None else self._log_lines.writer
        if writer is not None:
            self.log_writers.append(writer)
        keep_running(self.log_writers)
        with ending_at_once():
            try:
                super().startService()
            except CannotStart as error:
                raise Exit(f"hraftd: {error}") from None
        # Most objects that exist now stay until the end. Do not search them again.
        gc.freeze()
        # Later, since Twisted installs its own signal handlers when the reactor starts.
        reactor.callWhenRunning(stop_once)
        if writer is not None:
            reactor.callWhenRunning(writer.never_wait)
            reactor.addSystemEventTrigger("after", "shutdown", writer.finish)

    def _import_rest(self, site: HttpSite) -> None:
        super()._import_rest(site)
        # Do not search what was imported since the start either.
        gc.freeze()

    def stopService(self) -> Deferred[None]:
        """
        Stop the node, and give up if that takes too long, as with a disk that hangs.

        That loses nothing: what was answered is on disk, and the next start continues
        from there, as after a power failure.
        """

        def give_up() -> None:
            self._log.warn(
                "not everything has stopped after {seconds} s; the process ends now",
                seconds=STOP_TIMEOUT,
            )

        return with_timeout(self._reactor, STOP_TIMEOUT, super().stopService(), give_up)


def makeService(options: Options) -> IService:
    from twisted.internet import reactor

    def end(reason: str) -> None:
        _log.critical("hraftd: cannot go on: {reason}", reason=reason)
        # This ends the process, so it has to run after everything else that is done at
        # exit, such as removing the pid file.
        atexit.register(_exit_with_failure)
        # The reactor may be stopping already.
        with suppress(ReactorNotRunning):
            reactor.stop()

    use_monotonic_time(cast("ReactorBase", reactor))
    install_epoll_loop(reactor)
    assert options.settings is not None, "parseOptions has been called"
    return _NodeService(options.settings, reactor, end, _log_lines(options))


def _log_lines(options: Options) -> LogLines | None:
    """
    Return the observer that logs as the options say.

    :return: ``None`` without ``twistd``, or if its user has chosen an observer.
    :raises Exit: if it cannot log there.
    """
    twistd = options.parent
    if twistd is None or twistd.get("logger"):
        return None
    try:
        return LogLines(LogWriter(output_for(twistd)), options.log_level.name)
    except (OSError, ValueError) as error:
        raise Exit(f"hraftd: cannot log: {error}") from error


def _exit_with_failure() -> None:
    sys.stdout.flush()
    sys.stderr.flush()
    os._exit(1)
