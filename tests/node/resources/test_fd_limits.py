"""How a node divides its file descriptors."""

import sys

import pytest
from twisted.internet.selectreactor import SelectReactor
from twisted.internet.testing import MemoryReactorClock

from hraftd.node import CannotStart
from hraftd.node.resources import fd_limits
from hraftd.node.resources.fd_limits import RESERVED, connection_limits

pytestmark = pytest.mark.skipif(sys.platform == "win32", reason="Windows has no rlimit")

#: A reactor with no limit on the number of connections.
REACTOR = MemoryReactorClock()


@pytest.fixture
def limits(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """Return this process's soft and hard limit, which a test may change."""
    both = [1024, 4096]

    def change(_: int, new: tuple[int, int]) -> None:
        if not 0 < new[0] <= 1 << 20:
            raise ValueError("current limit exceeds maximum limit")
        both[:] = new

    monkeypatch.setattr(fd_limits.resource, "getrlimit", lambda _: tuple(both))
    monkeypatch.setattr(fd_limits.resource, "setrlimit", change)
    return both


def test_node_refuses_to_start_with_too_few_file_descriptors(limits: list[int]) -> None:
    """The error says what to do."""
    limits[:] = [47, 47]
    with pytest.raises(CannotStart, match="but the limit is 47"):
        connection_limits(REACTOR)


INFINITY = None if sys.platform == "win32" else fd_limits.resource.RLIM_INFINITY


@pytest.mark.parametrize(
    ("soft", "hard", "clients", "peers"),
    [
        (1024, 4096, 3556, 508),
        (64, 64, 24, 8),
        # macOS reports a hard limit that it does not actually grant.
        (256, INFINITY, 8932, 1276),
        (INFINITY, INFINITY, None, None),
    ],
)
def test_descriptor_limit_is_raised_and_split_between_clients_and_peers(
    limits: list[int], soft: int, hard: int, clients: int | None, peers: int | None
) -> None:
    """The node also reserves some descriptors for itself."""
    limits[:] = [soft, hard]
    assert connection_limits(REACTOR) == (clients, peers)
    if clients is not None and peers is not None:
        assert clients + peers + RESERVED == limits[0]


def test_select_reactor_lowers_the_connection_limits(limits: list[int]) -> None:
    """
    The reactor on macOS cannot watch descriptors above 1,023, and the reactor on
    Windows cannot watch more than 512 sockets.
    """
    limits[:] = [INFINITY, INFINITY]
    reactor = SelectReactor.__new__(SelectReactor)
    found = connection_limits(reactor)
    assert found == (868, 124)
