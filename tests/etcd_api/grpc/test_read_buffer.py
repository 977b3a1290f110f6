"""A connection is read once per turn, so the reads of a busy one have to grow."""

import pytest
from hpack import Encoder

from hraftd.node.web.connections.channel import BUFFER_BYTES, Channel
from tests.etcd_api.grpc import framed, frames, message
from tests.web.raw_clients import RawClient, Served

#: HTTP/2 requires that frames of an unknown kind are ignored.
UNKNOWN_KIND = 99


def put(stream_id, size):
    headers = {
        ":method": "POST",
        ":path": "/etcdserverpb.KV/Put",
        "content-type": "application/grpc",
    }
    head = frames.frame(
        frames.HEADERS, frames.WHOLE, stream_id, Encoder().encode(headers)
    )
    data = framed(message((1, b"k"), (2, b"v" * size)))
    return head + frames.frame(frames.DATA, frames.END, stream_id, data)


@pytest.mark.parametrize("tls", [False, True])
def test_buffer_grows_only_while_the_connection_is_busy(monkeypatch, tls):
    sizes, data_received, most = [], Channel.dataReceived, 8 * BUFFER_BYTES
    monkeypatch.setattr(
        "hraftd.node.web.connections.channel._MAX_GRPC_BUFFER_BYTES", most
    )

    def probe(channel, data):
        data_received(channel, data)
        sizes.append(channel.transport.bufferSize)

    monkeypatch.setattr(Channel, "dataReceived", probe)
    served = Served(fast_path=True, tls=tls)
    served.network.tcp.window = 1 << 20
    client = RawClient(served)

    def send(data):
        client.send(data)
        served.network.advance(0.1)

    # Until a call has been allowed, the client gets no more memory.
    send(frames.START)
    send(frames.frame(UNKNOWN_KIND, 0, 0, bytes(BUFFER_BYTES)))
    assert max(sizes) <= BUFFER_BYTES
    send(put(1, 10))
    send(b"".join(put(stream_id, 3000) for stream_id in range(3, 200, 2)))
    assert max(sizes) == most
    send(put(201, 10))
    assert sizes[-1] == BUFFER_BYTES
