"""Servers that tests corrupt by hand, and the observer that watches them."""

from typing import TYPE_CHECKING

import pytest

from hraftd.raft.invariants import InvariantViolated
from hraftd.raft.ready import Ready
from hraftd.testing.testbed.checks.observer import Observer
from tests.raft.one_server import server

if TYPE_CHECKING:
    from hraftd.raft.consensus import ConsensusModule

NOTHING = Ready(
    hard_state=None,
    entries=(),
    pieces=(),
    snapshot=None,
    calls=(),
    early_calls=(),
    fetches=(),
    committed=(),
    confirmed_reads=(),
    servers=None,
)


def trio(*logs: tuple[int, ...], term: int = 4) -> list[ConsensusModule]:
    """Return servers ``a``, ``b`` and ``c`` with these logs."""
    return [
        server(server_id, log, term=term)
        for server_id, log in zip("abc", logs, strict=True)
    ]


def watched(*logs: tuple[int, ...], term: int = 4) -> tuple[Observer, ...]:
    """Return an observer that has seen three such servers, followed by the servers."""
    observer = Observer()
    servers = trio(*logs, term=term)
    for one in servers:
        observer.observe(one)
    return observer, *servers


def violated(sentence: str):
    """Expect an invariant violation whose message matches ``sentence``."""
    return pytest.raises(InvariantViolated, match=sentence)
