"""What a node concludes from the addresses and statuses of other nodes."""

from types import SimpleNamespace

import pytest
from twisted.internet.address import IPv4Address
from twisted.internet.defer import Deferred
from twisted.internet.task import Clock

from hraftd.node.joining.contact import addresses_in
from hraftd.node.status import NodeStatus
from hraftd.node.survey import Survey, may_be_same

HOSTS = {"one": ["10.0.0.1"], "two": ["10.0.0.2"], "both": ["10.0.0.2", "10.0.0.1"]}


def result_of(coroutine):
    results = []
    Deferred.fromCoroutine(coroutine).addBoth(results.append)
    return results[0]


def resolve_host_name(receiver, name, port):
    for host in HOSTS.get(name, []):
        receiver.addressResolved(IPv4Address("TCP", host, port))
    receiver.resolutionComplete()


@pytest.mark.parametrize(
    ("other", "expected"),
    [
        ("one:1", True),
        ("both:1", True),
        ("one:2", False),
        ("two:1", False),
        ("unknown:1", False),
    ],
)
def test_same_node_has_the_same_port_and_a_common_ip_address(other, expected):
    resolver = SimpleNamespace(resolveHostName=resolve_host_name)
    reactor = SimpleNamespace(nameResolver=resolver)
    assert result_of(may_be_same(reactor, "one:1", other)) is expected


def test_status_lists_an_address_or_an_empty_string_for_each_member():
    members = [{"id": "a", "raft": "a:2", "http": "a:1"}, {"id": "b", "raft": "b:2"}]
    status = NodeStatus.parse({"members": members})
    assert addresses_in(status, "raft") == ["a:2", "b:2"]
    assert addresses_in(status, "http") == ["a:1", ""]


def test_only_the_logs_of_named_members_of_the_cluster_count():
    responses = {
        "a:1": {"me": {"id": "a"}, "cluster": "ours"},
        "b:1": {"me": {"id": "b"}, "cluster": "theirs"},
        "c:1": {"me": {}, "cluster": "ours"},
    }

    class CannedSurvey(Survey):
        async def status_of(self, target):
            return NodeStatus.parse(responses[target])

    logs = result_of(CannedSurvey(Clock(), None).logs_in("ours", [*responses, ""]))
    assert logs == {"a": NodeStatus.parse(responses["a:1"]).log}
