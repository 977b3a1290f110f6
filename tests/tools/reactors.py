"""A reactor for code that hands work to a thread pool."""

from typing import TYPE_CHECKING, Any

from twisted.internet.task import Clock

from hraftd.security.errors import SecurityError

if TYPE_CHECKING:
    from collections.abc import Callable


class SynchronousReactor(Clock):
    """A clock whose thread pool runs its work synchronously."""

    def getThreadPool(self) -> SynchronousReactor:
        return self

    def callInThreadWithCallback(
        self,
        tell: Callable[[bool, object], object],
        work: Callable[..., object],
        *arguments: object,
    ) -> None:
        try:
            result: Any = work(*arguments)
        except SecurityError:
            from twisted.python.failure import Failure

            tell(False, Failure())
        else:
            tell(True, result)

    def callFromThread(self, work: Callable[..., object], *arguments: object) -> None:
        work(*arguments)
