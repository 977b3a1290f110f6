"""Reads a whole listing, as ``hraftd export`` does."""

from hraftd.client import Client


async def read_prefix(client: Client, prefix: str) -> dict[str, str]:
    return {item.key: item.value async for item in client.items(prefix)}
