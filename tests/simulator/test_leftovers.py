"""The nodes of a finished schedule are freed, and stay dead meanwhile."""

import gc
import os
import subprocess
import sys
from types import CoroutineType

import pytest
from twisted.logger import capturedLogs, formatEvent

from hraftd.peers.links import PeerLinks
from hraftd.peers.outbound import OutboundPeer
from hraftd.simulator.whole.schedule import WholeSchedule, _Broken

pytestmark = pytest.mark.medium


def _suspended(name: str) -> set[CoroutineType]:
    coroutines = (each for each in gc.get_objects() if type(each) is CoroutineType)
    return {each for each in coroutines if each.cr_frame and each.__qualname__ == name}


@pytest.mark.skipif(os.name == "nt", reason="--whole needs POSIX")
def test_node_that_ended_during_a_join_logs_nothing_later(monkeypatch) -> None:
    schedule = WholeSchedule(1, seconds=3, servers=3, only=())
    names = ("MembershipChanges.add", "open_peer")
    earlier = {name: _suspended(name) for name in names}
    probe, introduce = PeerLinks.probe, OutboundPeer.introduce

    def end() -> None:
        raise _Broken

    def end_during_handshake(*arguments):
        schedule.world.after(0, None, end)
        return introduce(*arguments)

    def probe_for_the_last_time(*arguments):
        monkeypatch.setattr(OutboundPeer, "introduce", end_during_handshake)
        return probe(*arguments)

    monkeypatch.setattr(PeerLinks, "probe", probe_for_the_last_time)
    schedule.run()
    with capturedLogs() as events:
        # One of the orders in which the collector may close them.
        for name in names:
            leftovers = _suspended(name) - earlier[name]
            assert leftovers
            for coroutine in leftovers:
                coroutine.close()
    assert [(formatEvent(each), each.get("log_failure")) for each in events] == []


@pytest.mark.skipif(os.name == "nt", reason="--whole needs POSIX")
def test_finished_schedule_is_freed() -> None:
    """In a process of its own, because pytest keeps the events that are logged."""
    program = """
import gc
from hraftd.simulator.runs import run, silence
from hraftd.simulator.whole.schedule import WholeSchedule

silence()
assert run(lambda seed: WholeSchedule(seed, seconds=1, only=()), 1).failure is None
gc.collect()
assert not any(type(each) is WholeSchedule for each in gc.get_objects())
"""
    subprocess.run([sys.executable, "-c", program], check=True)
