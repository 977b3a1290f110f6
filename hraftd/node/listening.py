"""A service that keeps a listening port open while it runs."""

from __future__ import annotations

import errno
from typing import TYPE_CHECKING

from twisted.application.service import Service
from twisted.internet.defer import Deferred, inlineCallbacks, maybeDeferred
from twisted.internet.endpoints import serverFromString
from twisted.internet.error import CannotListenError

from hraftd.interfaces import StorageInUse

if TYPE_CHECKING:
    from collections.abc import Callable, Generator
    from typing import Any

    from twisted.internet.interfaces import IListeningPort, IProtocolFactory
    from twisted.python.failure import Failure


class CannotStart(Exception):
    """The node cannot start with these settings or this data. The message says why."""


def is_already_in_use(error: CannotStart) -> bool:
    """Return whether another process has the node's port or data directory."""
    cause = error.__cause__
    if isinstance(cause, CannotListenError):
        return getattr(cause.socketError, "errno", None) == errno.EADDRINUSE
    return isinstance(cause, StorageInUse)


class Listener(Service):
    """A service that listens on an endpoint, with hooks before and after it stops."""

    def __init__(
        self,
        reactor: Any,
        description: str,
        factory: IProtocolFactory,
        *,
        option: str,
        before_stop: Callable[[], object] = lambda: None,
        after_stop: Callable[[], object] = lambda: None,
    ) -> None:
        """
        Create the service. The port is not opened until the service starts.

        :param description: an endpoint string, see
            :func:`~twisted.internet.endpoints.serverFromString`.
        :param option: the name under which the user has set the endpoint.
        :param before_stop: called before the port is closed. If it returns a Deferred,
            the port stays open until the Deferred fires.
        :param after_stop: like ``before_stop``, but called after the port is closed.
        """
        self._reactor = reactor
        self._description = description
        self._factory = factory
        self._option = option
        self._before_stop = before_stop
        self._after_stop = after_stop
        self._port: IListeningPort | None = None

    def startService(self) -> None:
        """Open the port; raise :exc:`CannotStart` if it is in use or invalid."""
        Service.startService(self)
        try:
            endpoint = serverFromString(self._reactor, self._description)
        except Exception as error:
            # Each kind of endpoint has its own parser, with its own errors.
            raise CannotStart(
                f"cannot listen on {self._description}: {error}"
            ) from error
        failures: list[Failure] = []

        def listening(port: IListeningPort) -> None:
            self._port = port

        endpoint.listen(self._factory).addCallbacks(listening, failures.append)
        for failure in failures:
            raise CannotStart(
                f"cannot listen: {failure.getErrorMessage()} "
                f"To use another address, set {self._option}"
            ) from failure.value

    @inlineCallbacks
    def stopService(self) -> Generator[Deferred[object], object, None]:
        Service.stopService(self)
        yield maybeDeferred(self._before_stop)
        if self._port is not None:
            yield maybeDeferred(self._port.stopListening)
        yield maybeDeferred(self._after_stop)
