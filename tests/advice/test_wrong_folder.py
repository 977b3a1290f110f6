"""A first node in the wrong folder keeps refusing after its cluster falls silent."""

import pytest

from tests.advice.old_copies import let_pass

pytestmark = pytest.mark.slow

CLAIMED = "Was it started in the wrong folder?"


def test_node_still_refuses_once_it_has_been_removed(hosts):
    a, b, _ = hosts.cluster()
    assert "`hraftd remove a`" in a.empty().start().logs(CLAIMED)
    hosts.change(b, "DELETE", "/nodes/a")
    let_pass(hosts, 120)
    assert CLAIMED in a.ask("POST", "/key", {"k": "v"})["error"]


def test_node_refuses_during_an_outage_of_its_cluster_until_it_is_restarted(hosts):
    a, b, c = hosts.cluster()
    assert "restart this node" in a.empty().start().logs(CLAIMED)
    b.kill()
    c.kill()
    let_pass(hosts, 30)
    assert CLAIMED in a.ask("POST", "/key", {"k": "v"})["error"]
    a.kill()
    hosts.write(a.start(), k="v")
