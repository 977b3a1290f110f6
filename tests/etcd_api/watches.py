"""Prepares stores for watches, and reads the results of watches."""

import json
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from hraftd.node.kv.store import KeyValueStore


def load(store: KeyValueStore, chunks: list[bytes]) -> None:
    restoration = store.restore()
    for chunk in chunks:
        restoration.add(chunk)
    restoration.finish()


def results(stream: Any) -> list[Any]:
    return [json.loads(line)["result"] for line in stream.text.splitlines()]
