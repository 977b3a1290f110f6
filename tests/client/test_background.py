"""The thread behind the blocking and asyncio clients, and what a fork keeps of them."""

from threading import current_thread

import pytest

from hraftd import Client
from hraftd.client.threaded.background import Background, background
from tests.client import A


def test_lazy_reactor_has_descriptors_and_a_thread_only_from_its_first_use_to_its_end():
    lazy = Background(is_lazy=True)
    assert not lazy.reactor.getReaders()
    thread = lazy.wait(current_thread)
    assert thread is not current_thread()
    lazy.end()
    assert not thread.is_alive()


@pytest.mark.parametrize("is_closed", [False, True])
def test_client_keeps_its_cluster_its_age_and_its_end_in_a_forked_child(
    monkeypatch, is_closed
):
    with Client(A) as client:
        parent = client._twisted()._session
        parent.endpoints.pin.assume("ours")
        parent.is_closed = is_closed
        has_forked = iter([True])
        monkeypatch.setattr(
            background(), "abandon_if_stale", lambda: next(has_forked, False)
        )
        child = client._twisted()._session
        assert child is not parent
        assert child.endpoints.pin.cluster == "ours"
        assert (child.serial, child.is_closed) == (parent.serial, is_closed)
