"""Watches of etcd's API with random options, compared with a round's model."""

from __future__ import annotations

from typing import TYPE_CHECKING

from attrs import frozen

from hraftd.simulator.whole.users.conformance.etcd_model import covers, sparse
from hraftd.simulator.whole.users.conformance.rounds import Inconclusive

if TYPE_CHECKING:
    from hraftd.simulator.whole.users.conformance.etcd_clients import (
        CallResponses,
        GrpcClient,
        JsonClient,
    )
    from hraftd.simulator.whole.users.conformance.etcd_model import EtcdModel, Message
    from hraftd.simulator.whole.users.conformance.rounds import Round

#: The id in a message that concerns all watches of a stream.
_ALL = -1


def _position(event: Message) -> tuple[int, bytes]:
    return event["kv"]["mod_revision"], event["kv"]["key"]


@frozen
class _Watch:
    stream: CallResponses
    request: Message

    def messages(self) -> list[Message]:
        """Return this watch's messages, and the stream's reports of progress."""
        own = self.request.get("watch_id", 0)
        messages = [
            m for m in self.stream.messages if m.get("watch_id", 0) in (own, _ALL)
        ]
        while messages and messages[0].get("watch_id") == _ALL:
            del messages[0]
        return messages

    @property
    def has_ended(self) -> bool:
        is_cancelled = any(each.get("canceled") for each in self.messages())
        return is_cancelled or self.stream.status is not None

    def events(self) -> list[Message]:
        return [event for each in self.messages() for event in each.get("events", ())]


class EtcdWatches:
    """The watches of one round. Over gRPC, they share a stream."""

    def __init__(
        self, round_: Round, client: JsonClient | GrpcClient, model: EtcdModel
    ) -> None:
        self._round = round_
        self._client = client
        self._model = model
        self._watches: list[_Watch] = []
        self._cancelled: list[_Watch] = []

    async def add(self, keys: Message) -> None:
        round_ = self._round
        watches = self._watches
        if b"\0" < keys.get("range_end", b"") <= keys["key"]:
            await self._be_refused(keys)
            return
        request = keys | sparse(
            start_revision=round_.rng.choice(list(self._model.past))
            + round_.one_of(0, 1),
            filters=round_.one_of([], [], [], ["NOPUT"], ["NODELETE"]),
            prev_kv=round_.chance(0.5),
            fragment=round_.chance(0.3),
            progress_notify=round_.chance(0.3),
        )
        if starts_now := round_.chance(0.3):
            del request["start_revision"]
        if watches and (send := (stream := watches[0].stream).send):
            if round_.chance(0.3):
                self._cancelled.append(round_.rng.choice(watches))
                watch_id = self._cancelled[-1].request.get("watch_id")
                send({"cancel_request": sparse(watch_id=watch_id)})
            request["watch_id"] = len(watches)
            send({"create_request": request})
            if round_.chance(0.7):
                send({"progress_request": {}})
        else:
            stream = await self._client.watch({"create_request": request})
        watches.append(watch := _Watch(stream, request))
        if starts_now:
            await round_.until(
                "watch", stream.host, lambda: watch.messages() or stream.status
            )
            if not watch.messages():
                raise Inconclusive
            request["start_revision"] = watch.messages()[0]["header"]["revision"] + 1

    async def _be_refused(self, keys: Message) -> None:
        stream = await self._client.watch({"create_request": keys})
        await self._round.until(
            "watch", stream.host, lambda: stream.messages or stream.status
        )
        for message in stream.messages:
            found = message.get("canceled"), message.get("watch_id")
            self._round.expect(f"watching the empty range {keys}", found, (True, _ALL))

    async def check(self) -> None:
        for watch in self._watches:
            await self._check(watch)

    def _expected(self, request: Message) -> list[Message]:
        events = [
            event if request.get("prev_kv") else sparse(**event | {"prev_kv": None})
            for event in self._model.events
            if covers(request, event["kv"]["key"])
            and event["kv"]["mod_revision"] >= request["start_revision"]
            and f"NO{event.get('type', 'PUT')}" not in request.get("filters", ())
        ]
        return sorted(events, key=_position)

    def _has_hit_small_limit(self, stream: CallResponses) -> bool:
        """Whether a watch was refused because this schedule leaves room for few."""
        is_small = "stream_bytes" in self._round.user.cluster.options.limits.names
        reasons = (each.get("cancel_reason", "") for each in stream.messages)
        return is_small and any("too many watchers" in reason for reason in reasons)

    async def _check(self, watch: _Watch) -> None:
        round_ = self._round
        request = watch.request
        expected = self._expected(request)
        is_cancelled = watch in self._cancelled

        def is_complete() -> bool:
            has_all = watch.messages() and len(watch.events()) >= len(expected)
            return watch.has_ended or bool(has_all and not is_cancelled)

        await round_.until("catch up", watch.stream.host, is_complete)
        if self._has_hit_small_limit(watch.stream):
            raise Inconclusive
        # A node may have forgotten the values from before the start revision.
        start = request["start_revision"]
        bare = {_position(it) for it in watch.events() if "prev_kv" not in it}
        for number, event in enumerate(expected):
            if _position(event) in bare and _position(event)[0] == start:
                expected[number] = sparse(**event | {"prev_kv": None})
        received: list[Message] = []
        for number, message in enumerate(watch.messages()):
            round_.expect(message, bool(message.get("created")), number == 0)
            received += sorted(message.get("events", ()), key=_position)
            if message.get("canceled"):
                # Cancelling hides nothing from a client that is told to read again.
                is_compacted = (
                    message.get("compact_revision", 0) > request["start_revision"]
                )
                round_.require(is_cancelled or is_compacted, f"{request} got {message}")
                is_last = not any("events" in m for m in watch.messages()[number:])
                round_.require(is_last, f"{request} got events after {message}")
                break
            if number and not message.get("fragment"):
                reached = message["header"]["revision"]
                if "events" in message:
                    reached = _position(received[-1])[0]
                due = [each for each in expected if _position(each)[0] <= reached]
                found = sorted(received, key=_position)
                round_.expect(f"watching {request} up to {reached}", found, due)
