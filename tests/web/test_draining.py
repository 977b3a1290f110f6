"""A site that is about to stop tells its clients to leave, and fails no request."""

import pytest
from twisted.internet.defer import Deferred
from twisted.internet.task import Clock

from hraftd.node.web.connections.channel import GRACE_SECONDS, QUIET_SECONDS
from tests.etcd_api.grpc import Client, framed, message
from tests.etcd_api.grpc.frames import DATA, GOAWAY, HEADERS, PING, frame, frames_in
from tests.web import OneNode
from tests.web.secure import Connection

TIME_LIMIT = 3.0
CLOSE = b"\r\nConnection: close\r\n"
PUT = b"PUT /key/a HTTP/1.1\r\nHost: x\r\nContent-Length: 2\r\n\r\n12"
WRITES = {
    "fast path": PUT,
    "twisted.web": PUT.replace(b"Host", b"Content-Encoding: identity\r\nHost"),
    "etcd": b"POST /v3/kv/put HTTP/1.1\r\nHost: x\r\nContent-Length: 14\r\n\r\n"
    b'{"key":"YQ=="}',
}
PING_ACK = frame(PING, 1, 0, bytes(8))


@pytest.fixture
def node():
    return OneNode(Clock())


def drain(node):
    return Deferred.fromCoroutine(node.site.drain(TIME_LIMIT))


def wait(node, seconds):
    node.clock.pump([0.025] * (round(seconds / 0.025) + 1))


def used_connection(node):
    connection = Connection(node, is_plain=True)
    assert CLOSE not in connection.send(PUT)
    connection.transport.clear()
    return connection


@pytest.mark.medium
@pytest.mark.parametrize("sent", [0, 9, -1, 999], ids=["none", "line", "head", "all"])
@pytest.mark.parametrize("kind", WRITES)
def test_write_gets_its_result_however_much_of_it_has_arrived(node, kind, sent):
    connection = used_connection(node)
    connection.channel.dataReceived(WRITES[kind][:sent])
    drained = drain(node)
    assert not drained.called
    response = connection.send(WRITES[kind][sent:])
    assert response.startswith(b"HTTP/1.1 200")
    assert CLOSE in response
    wait(node, QUIET_SECONDS)
    assert drained.called


def test_pipelined_writes_are_all_answered(node):
    connection = used_connection(node)
    connection.channel.dataReceived(3 * PUT)
    drain(node)
    assert connection.send(b"").count(b"HTTP/1.1 200") == 3


def test_idle_connection_does_not_delay_the_stop(node):
    connection = used_connection(node)
    wait(node, QUIET_SECONDS)
    assert drain(node).called
    assert connection.transport.disconnecting


def test_new_connection_has_time_for_a_distant_clients_handshake(node):
    connection = Connection(node, is_plain=True)
    drain(node)
    wait(node, 0.9 * GRACE_SECONDS)
    assert connection.send(PUT).startswith(b"HTTP/1.1 200")


def test_request_that_never_ends_delays_the_stop_only_until_the_limit(node):
    used_connection(node).channel.dataReceived(PUT[:-1])
    drained = drain(node)
    wait(node, TIME_LIMIT)
    assert drained.called


def test_grpc_call_that_crosses_the_goaway_is_answered(node):
    client = Client(node)
    drain(node)
    goaway, ping = frames_in(client.connection.send(b""))
    assert goaway.kind == GOAWAY
    assert goaway.payload == (2**31 - 1).to_bytes(4) + bytes(4)
    assert ping.kind == PING

    call = client.begin("KV/Put")
    client.h2.send_data(call.id, framed(message((1, b"a"))), end_stream=True)
    frames = frames_in(client.connection.send(client.h2.data_to_send() + PING_ACK))
    assert [it.kind for it in frames[-4:]] == [HEADERS, DATA, HEADERS, GOAWAY]
    assert frames[-1].payload == call.id.to_bytes(4) + bytes(4)


def test_streams_end_after_the_goaway_and_a_renewal_is_answered_first(node):
    client = Client(node)
    watch, renewals = client.begin("Watch/Watch"), client.begin("Lease/LeaseKeepAlive")
    client.send(watch, framed(message((1, message((1, b"a"))))))
    drain(node)
    client.h2.send_data(renewals.id, framed(message((1, 7))))
    frames = frames_in(client.connection.send(client.h2.data_to_send() + PING_ACK))
    assert frames[0].kind == frames[-1].kind == GOAWAY
    assert [it.stream_id for it in frames if it.kind == DATA] == [renewals.id]


def test_grpc_client_that_ignores_the_goaway_is_not_awaited_for_long(node):
    Client(node).put(b"a")
    drained = drain(node)
    wait(node, GRACE_SECONDS)
    assert drained.called
