"""Reads ``GET /watch`` as a browser would, and compares it with a round's model."""

from __future__ import annotations

import json
from typing import TYPE_CHECKING
from urllib.parse import quote

from hraftd.simulator.whole.users.conformance.key_model import Event
from hraftd.simulator.whole.users.conformance.rounds import http_request

if TYPE_CHECKING:
    from collections.abc import Callable

    from hraftd.simulator.whole.users.conformance.key_model import KeyModel
    from hraftd.simulator.whole.users.conformance.rounds import Round
    from hraftd.simulator.whole.users.connection import Response


def server_sent_events(stream: bytes | bytearray) -> list[dict[str, str]]:
    """Return the fields of each complete event."""
    *blocks, _ = bytes(stream).split(b"\n\n")
    return [
        dict(line.partition(": ")[::2] for line in block.decode().split("\n"))
        for block in blocks
    ]


class HttpWatch:
    """A watch that begins at a random earlier index, and stays open to the end."""

    def __init__(self, round_: Round, model: KeyModel) -> None:
        self._round = round_
        self._model = model
        self._prefix = round_.one_of(round_.prefix, model.any_prefix())
        self._stream = bytearray()
        self._after = 0
        self._host = ""
        #: Makes a client that has stopped reading continue.
        self._resume: Callable[[], object] = lambda: None
        #: Holds the response, once it has ended.
        self._ended: list[Response | None] = []

    async def open(self) -> None:
        round_ = self._round
        index = round_.rng.choice(self._model.events).at
        self._after = after = index - round_.one_of(0, 1)
        target = f"/watch?prefix={quote(self._prefix)}"
        headers = {}
        if round_.chance(0.5):
            # When a browser reconnects, its URL still has the original index.
            headers["Last-Event-ID"] = str(after)
            target += round_.one_of("", f"&after={after - 1}")
        else:
            target += f"&after={after}"
        if round_.chance(0.3):
            headers["Hraftd-Heartbeat"] = "true"
        connection = await round_.connect()
        self._host = connection.host
        connection.on_chunk = self._stream.extend
        response = connection.send(http_request("GET", target, headers))
        response.addCallback(self._ended.append)
        if round_.chance(0.3):
            connection.transport.pauseProducing()
            self._resume = connection.transport.resumeProducing

    def _reached(self) -> int:
        ids = (each["id"] for each in server_sent_events(self._stream) if "id" in each)
        return max(map(int, ids), default=self._after)

    async def check(self) -> None:
        round_ = self._round
        model = self._model
        after = self._after
        indexes = (e.at for e in model.events if e.key.startswith(self._prefix))
        last = max(indexes, default=0)
        self._resume()
        await round_.until(
            "catch up", self._host, lambda: self._ended or self._reached() >= last
        )
        for response in filter(None, self._ended):
            round_.require(
                response.status in (200, 410, 503), f"a watch got {response}"
            )
            if response.content.get("code") == "compacted":
                first = response.content["first"]
                round_.require(
                    first > after + 1, f"{after} is compacted, but not {first}"
                )
        events: list[Event] = []
        complete = 0
        reached = after
        for fields in server_sent_events(self._stream):
            if fields.get("event") in ("set", "delete", "expire"):
                data = json.loads(fields["data"])
                event = Event(data["index"], data["key"], data["value"])
                kind = "delete" if event.value is None else "set"
                round_.expect(event, fields["event"], kind)
                round_.require(event.at > reached, f"{event} follows id {reached}")
                events.append(event)
            if "id" in fields:
                round_.require(
                    int(fields["id"]) >= reached, f"{fields} after {reached}"
                )
                complete = len(events)
                reached = int(fields["id"])
        model.check_events(events[:complete], self._prefix, after, reached)
