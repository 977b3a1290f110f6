"""
Connections to one node through each API, with the same methods.

They share no code with hraftd's client, and never retry, so that each acknowledgement
belongs to one request.
"""

import asyncio
import json
import time
from typing import TYPE_CHECKING, Any

import grpc
from aetcd import rpc

if TYPE_CHECKING:
    from .record import Write

#: Seconds until a key with a TTL or a lease expires.
TTL = 5

#: Without these, gRPC uses a proxy from the environment, and waits up to two minutes
#: before it connects to a restarted node.
CHANNEL_OPTIONS = ("grpc.enable_http_proxy", 0), ("grpc.max_reconnect_backoff_ms", 1000)


class Refused(Exception):
    """An HTTP response with a status other than 200."""


#: What a request can raise while the cluster is disturbed.
FAILURES = Refused, OSError, EOFError, grpc.RpcError


def describe(error: Exception) -> str:
    """Return a short name for a kind of failure."""
    if isinstance(error, grpc.RpcError):
        return error.code().name
    return str(error) if isinstance(error, Refused) else type(error).__name__


class Native:
    """hraftd's own API, over HTTP/1.1."""

    name = "native"

    def __init__(self, port: int) -> None:
        self._port = port
        self._streams: tuple[asyncio.StreamReader, asyncio.StreamWriter] | None = None

    async def read(self, prefix: str) -> dict[str, str]:
        page = await self._ask(
            f"GET /key?prefix={prefix}&limit=1000&level=linearizable"
        )
        assert not page["more"], f"{prefix} has more keys than its writer ever keeps"
        return {item["key"]: item["value"] for item in page["keys"]}

    async def prepare_ttl(self) -> float:
        """Return the earliest time at which a key that gets a TTL from now may end."""
        return time.monotonic() + TTL

    async def write(self, write: Write, *, with_ttl: bool) -> None:
        method = "DELETE" if write.value is None else "PUT"
        ttl = f"&ttl={TTL}" if with_ttl else ""
        await self._ask(f"{method} /key/{write.key}?forward{ttl}", write.value or "")

    async def _ask(self, request: str, body: str = "") -> Any:
        if self._streams is None:
            self._streams = await asyncio.open_connection("127.0.0.1", self._port)
        reader, writer = self._streams
        headers = f"Host: localhost\r\nContent-Length: {len(body)}"
        writer.write(f"{request} HTTP/1.1\r\n{headers}\r\n\r\n{body}".encode())
        head = (await reader.readuntil(b"\r\n\r\n")).decode().lower()
        length = head.partition("content-length:")[2].split()[0]
        content = json.loads(await reader.readexactly(int(length)))
        if (status := head.split()[1]) != "200":
            raise Refused(f"{status} {content.get('code')}")
        return content

    async def aclose(self) -> None:
        if self._streams is not None:
            self._streams[1].close()


class Grpc:
    """etcd's API, over gRPC. All channels to a node share one connection."""

    name = "gRPC"

    def __init__(self, port: int) -> None:
        self._channel = grpc.aio.insecure_channel(f"127.0.0.1:{port}", CHANNEL_OPTIONS)
        self._keys = rpc.KVStub(self._channel)
        self._leases = rpc.LeaseStub(self._channel)
        self._lease = 0

    async def read(self, prefix: str) -> dict[str, str]:
        start = prefix.encode()
        request = rpc.RangeRequest(key=start, range_end=start + b"\xff")
        found = await self._keys.Range(request)
        return {item.key.decode(): item.value.decode() for item in found.kvs}

    async def prepare_ttl(self) -> float:
        """Grant a lease and renew it once; return the earliest time of its end."""
        granted = await self._leases.LeaseGrant(rpc.LeaseGrantRequest(TTL=TTL))
        self._lease, renewed = granted.ID, time.monotonic()
        request = rpc.LeaseKeepAliveRequest(ID=self._lease)
        [renewal] = [each async for each in self._leases.LeaseKeepAlive([request])]
        return renewed + renewal.TTL

    async def write(self, write: Write, *, with_ttl: bool) -> None:
        key = write.key.encode()
        if write.value is None:
            await self._keys.DeleteRange(rpc.DeleteRangeRequest(key=key))
        else:
            value, lease = write.value.encode(), self._lease if with_ttl else 0
            await self._keys.Put(rpc.PutRequest(key=key, value=value, lease=lease))

    async def aclose(self) -> None:
        await self._channel.close()
