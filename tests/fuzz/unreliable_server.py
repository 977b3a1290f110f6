"""A server that gives each request a random outcome."""

from typing import TYPE_CHECKING

from hraftd.interfaces import Applied
from hraftd.node.kv.store import KeyValueStore
from hraftd.raft.configuration import Configuration
from hraftd.raft.messages import Snapshot
from tests.web import ScriptedServer
from tests.web.refusals import REFUSED, UNANSWERED

if TYPE_CHECKING:
    from random import Random

    from twisted.internet.defer import Deferred

    from hraftd.interfaces import ReadConfirmation
    from hraftd.raft.configuration import Server

_ERRORS = [error for error, *_ in REFUSED]
#: The errors with which a read or write of keys may fail.
_OF_KEYS = _ERRORS[:7]


class UnreliableServer(ScriptedServer):
    """Randomly succeeds, refuses, or never responds."""

    rng: Random

    def _choose(self, done: object, errors: list[Exception] = _ERRORS) -> None:
        self.outcome = self.rng.choice([done, None, *errors])
        self.leaders_outcome = self.rng.choice([done, None, *errors, *UNANSWERED])

    def propose(self, command: bytes, *checks: int | None) -> Deferred:
        self._choose(Applied(1, KeyValueStore().apply(1, command)), _OF_KEYS)
        return super().propose(command)

    def add_server(self, newcomer: Server) -> Deferred:
        self._choose(7)
        return super().add_server(newcomer)

    def remove_server(self, server_id: str, *, force: bool = False) -> Deferred:
        self._choose(8)
        return super().remove_server(server_id, force=force)

    def transfer_leadership(self, server_id: str | None) -> Deferred:
        self._choose(4)
        return super().transfer_leadership(server_id)

    def read_barrier(self, assurance: ReadConfirmation) -> Deferred:
        self._choose(True, _OF_KEYS)
        return super().read_barrier(assurance)

    def take_snapshot(self) -> Deferred:
        self._choose(Snapshot(1, 1, Configuration(), 9, b""), [])
        return super().take_snapshot()

    def forget(self) -> None:
        """Clear the records kept for tests, which would otherwise grow."""
        for told in (self.asked, self.proposed, self.newcomers, self.expected):
            told.clear()
        # The exceptions are reused, and each accumulates a traceback.
        for error in (*_ERRORS, *UNANSWERED):
            error.with_traceback(None)
            error.__context__ = error.__cause__ = None
