"""A client's error says why a node that is running has not served it."""

import pytest
from twisted.internet.defer import Deferred

from hraftd.client import Client, Unavailable
from tests.advice.old_copies import let_pass

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("timeout", [7, 8, 9, 10, 11])
def test_read_that_times_out_keeps_the_reason_of_a_node_without_a_leader(
    hosts, timeout
):
    a, b = hosts.cluster("ab")
    b.kill()
    let_pass(hosts, 10)
    reactor, outcomes = hosts.new_reactor(hosts.new_ip()), []

    async def read():
        await Client(a.http, reactor=reactor, timeout=timeout).get("kept")

    with reactor.program.running():
        Deferred.fromCoroutine(read()).addBoth(outcomes.append)
    [failure] = hosts.until(lambda: outcomes, "the read ends")
    assert failure.check(Unavailable)
    assert "no response" not in str(failure.value)
    assert "leader" in str(failure.value)
