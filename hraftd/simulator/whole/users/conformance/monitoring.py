"""Rounds that ask one node about itself, as monitors, balancers and browsers do."""

from __future__ import annotations

import json
import re
from typing import TYPE_CHECKING, Any

from hraftd.simulator.whole.users.conformance.http_watch import server_sent_events
from hraftd.simulator.whole.users.conformance.rounds import Inconclusive, http_request

if TYPE_CHECKING:
    from hraftd.simulator.whole.users.conformance.rounds import Round
    from hraftd.simulator.whole.users.connection import Connection, Response

#: The origin that all nodes allow.
ORIGIN = "http://app.example.com:3000"


async def monitor(round_: Round) -> None:
    node = _Node(round_, await round_.connect())
    steps = (
        *(node.members, node.readiness, node.freshness, node.page, node.events),
        *(node.other_origin, node.snapshot, node.unknown_member, node.metrics),
    )
    for step in round_.rng.sample(steps, 4):
        await step()
    await round_.user.client.delete_prefix(round_.prefix)


class _Node:
    def __init__(self, round_: Round, connection: Connection) -> None:
        self._round = round_
        self._connection = connection
        self._client = round_.user.client
        self._key = f"{round_.prefix}key"

    async def _ask(
        self,
        line: str,
        headers: dict[str, str] | None = None,
        body: bytes | None = None,
    ) -> Response:
        method, target = line.split()
        data = http_request(method, target, headers, body)
        if (response := await self._connection.send(data)) is None:
            raise Inconclusive
        return response

    async def _json(self, line: str, body: bytes | None = None) -> Any:
        response = await self._ask(line, body=body)
        self._round.require_if_calm(response.status == 200, f"{line} gave {response}")
        return response.content

    def _expect(self, what: str, found: object, expected: object) -> None:
        details = f"{what} gave {found!r} instead of {expected!r}"
        self._round.require_if_calm(found == expected, details)

    async def members(self) -> None:
        """Check that all routes name the operator's members, and one leader."""
        members = self._round.user.cluster.members
        addresses = {each.id: each.as_member.http for each in members}
        own = [each.id for each in members if each.host == self._connection.host]
        status = await self._json("GET /status")
        nodes = await self._json("GET /nodes")
        self._expect("/status", [status["me"]["id"]], own)
        for listed in (
            status["members"],
            nodes["nodes"],
            (await self._client.nodes())["nodes"],
        ):
            self._expect(
                "members", {one["id"]: one["http"] for one in listed}, addresses
            )
        etcd = (await self._json("POST /v3/cluster/member/list", b"{}"))["members"]
        urls = {name: [f"http://{address}"] for name, address in addresses.items()}
        self._expect(
            "member/list", {one["name"]: one.get("clientURLs") for one in etcd}, urls
        )
        leader = await self._client.leader()
        named = await self._json("GET /leader")
        self._expect(
            "/leader", (named["leader"]["id"], named["term"]), (leader.id, leader.term)
        )
        own_view = await self._client.status(leader.http or None)
        self._expect(
            "the leader",
            (own_view["me"]["id"], own_view["role"]),
            (leader.id, "leader"),
        )
        ids = {one["name"]: one["ID"] for one in etcd}
        etcd_status = await self._json("POST /v3/maintenance/status", b"")
        self._expect("etcd's leader", etcd_status.get("leader"), ids.get(leader.id))

    async def _require_write(self, query: str, index: int, why: str) -> None:
        response = await self._ask(f"GET /key/{self._key}?{query}")
        if response.status != 503:
            self._round.expect(why, response.headers.get("etag"), f'"{index}"')

    async def readiness(self) -> None:
        """Check that a node which says that it is ready has every earlier write."""
        index = await self._client.set(self._key, "ready")
        path = self._round.one_of("/readyz", "/health")
        response = await self._ask(f"GET {path}")
        if response.status == 200:
            await self._require_write("level=local", index, f"a read after {path}")
        self._expect(path, response.status, 200)
        self._expect("/healthz", await self._json("GET /healthz"), {"alive": True})
        alive = await self._json("GET /health?serializable=true")
        self._expect("/health", alive, {"health": "true", "reason": ""})

    async def freshness(self) -> None:
        """Check that a read misses no write much older than its ``freshness``."""
        index = await self._client.set(self._key, "fresh")
        await self._round.user.sleep(1.5)
        # A node cannot know how long a faulty link has held up the leader's messages.
        if self._round.user.cluster.availability.has_been_calm(2):
            query = "level=local&freshness=400ms"
            await self._require_write(query, index, "a fresh read")

    async def snapshot(self) -> None:
        """
        Ask for a snapshot, and check its index against the node's status.

        The snapshot may be one that the node had already begun.
        """
        earlier = (await self._json("GET /status"))["snapshot_index"]
        taken = await self._ask("POST /snapshot", body=b"")
        if taken.status == 200:
            status = await self._json("GET /status")
            is_right = status["snapshot_index"] >= taken.content["index"] >= earlier
            self._round.require(is_right, f"{taken} after {earlier}, and then {status}")

    async def unknown_member(self) -> None:
        line, body = self._round.one_of(
            ("DELETE /nodes/nobody?forward", None),
            ("POST /leader?forward", b'{"id": "nobody"}'),
        )
        response = await self._ask(line, body=body)
        self._expect(line, response.content.get("code"), "member_not_found")

    async def metrics(self) -> None:
        """Check that the metrics count responses, and show the node's role."""
        pattern = re.compile(
            rb'^hraftd_http_requests_total{.*"/healthz".*} (.+)$', re.M
        )
        before = pattern.findall((await self._ask("GET /metrics")).body)
        await self._ask("GET /healthz")
        role = (await self._json("GET /status"))["role"]
        text = (await self._ask("GET /metrics")).body
        has_risen = sum(map(float, pattern.findall(text))) > sum(map(float, before))
        self._round.require(has_risen, "/metrics has not counted a request")
        roles = re.findall(r'^hraftd_role{role="(.+)"} 1', text.decode(), re.M)
        self._expect("hraftd_role", roles, [role])

    async def page(self) -> None:
        round_ = self._round
        html = {"Accept": "text/html"}
        round_.expect("/ without Accept", (await self._ask("GET /")).status, 404)
        page = await self._ask("GET /", html)
        policy = page.headers.get("content-security-policy", "")
        round_.expect("/", (page.status, "default-src 'none'" in policy), (200, True))
        again = await self._ask("GET /", html | {"If-None-Match": page.headers["etag"]})
        round_.expect("/ with its ETag", again.status, 304)
        name = round_.rng.choice(re.findall(r'"/?(page/[^"]+)"', page.body.decode()))
        round_.expect(name, (await self._ask(f"HEAD /{name}")).status, 200)
        round_.expect(
            "a missing file", (await self._ask("GET /page/no.js")).status, 404
        )

    async def events(self) -> None:
        """Check that the status page's stream keeps reporting the members."""
        round_ = self._round
        stream = bytearray()
        connection = await round_.connect()
        connection.on_chunk = stream.extend
        connection.send(http_request("GET", "/events"))

        def reports() -> list[Any]:
            sent = (
                json.loads(e["data"]) for e in server_sent_events(stream) if "data" in e
            )
            return [each for each in sent if each.get("kind") == "status"]

        await round_.eventually("report the status", lambda: len(reports()) > 2)
        connection.close()
        found = {one["id"]: one["state"] for one in reports()[-1]["members"]}
        self._expect(
            "/events", found, {m.id: "up" for m in round_.user.cluster.members}
        )

    async def other_origin(self) -> None:
        """Check that only a page from the allowed origin may read and write."""
        round_ = self._round
        path = f"/key/{self._round.prefix}page?forward"
        origin = round_.one_of(ORIGIN, ORIGIN, f"{ORIGIN}0", "http://app.example.com")
        headers = {"Origin": origin}
        allowed = ORIGIN if origin == ORIGIN else None
        asking = headers | {"Access-Control-Request-Method": "PUT"}
        preflight = await self._ask(f"OPTIONS {path}", asking)
        read = await self._ask("GET /status", headers)
        written = await self._ask(f"PUT {path}", headers, b"")
        for response in (preflight, read, written):
            round_.expect(
                origin, response.headers.get("access-control-allow-origin"), allowed
            )
        found = preflight.status == 204, written.status != 403
        round_.expect(origin, found, (bool(allowed), bool(allowed)))
        own = {"Host": "app.example.com", "Origin": "http://app.example.com"}
        is_refused = (await self._ask(f"DELETE {path}", own)).status == 403
        round_.require(not is_refused, "a page of the node itself may not write")
