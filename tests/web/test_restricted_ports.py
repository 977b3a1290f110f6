"""A port for probes serves nothing else, and takes no body for another route."""

import pytest
from twisted.internet.task import Clock

from hraftd.node.web.restricted import FOR_PROBES, RestrictedSite
from tests.web import OneNode, connect, received
from tests.web.secure import request


@pytest.mark.parametrize(
    ("sent", "code"),
    [
        (("GET /healthz",), 200),
        (("GET /key",), 404),
        (("POST /restore", None, "", "Content-Length: 1000000"), 404),
    ],
)
def test_other_routes_are_refused_before_their_body_arrives(sent, code):
    channel, transport = connect(RestrictedSite(OneNode(Clock()).site, FOR_PROBES))
    channel.dataReceived(request(*sent))
    assert [it.code for it in received(transport.value())] == [code]
