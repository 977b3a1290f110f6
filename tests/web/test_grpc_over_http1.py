"""A gRPC call that a proxy has turned into HTTP/1.1 gets an error that says so."""

from twisted.internet.task import Clock

from tests.web import OneNode
from tests.web.secure import Connection


def test_call_is_refused_before_its_body_ends() -> None:
    connection = Connection(OneNode(Clock()))
    connection.channel.dataReceived(
        b"POST /etcdserverpb.Watch/Watch HTTP/1.1\r\nHost: localhost\r\n"
        b"Content-Type: application/grpc\r\nTransfer-Encoding: chunked\r\n\r\n"
    )
    response = connection.transport.value()
    assert b"\r\nGrpc-Status: 12\r\n" in response
    assert b"make the proxy offer only h2" in response
