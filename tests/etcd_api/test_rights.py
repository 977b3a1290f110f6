"""What users may do on a secure cluster."""

import json
from itertools import product
from typing import Any

import pytest
from twisted.trial.unittest import SynchronousTestCase

from hraftd.node.kv.etcd.layout import name_of, shared_prefix
from hraftd.server.health import Health
from tests.etcd_api import b64, kv
from tests.web import received
from tests.web.secure import SECRET, SecureNodes, request

A, B = b64("a"), b64("b")


class RightsTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.nodes = SecureNodes(all="write:etcd/", some="write:etcd/key/a", none="")

    def ask(self, user: str | None, method: str, **fields: object) -> tuple[int, Any]:
        line = f"POST /v3/{method}"
        connection = self.nodes.connect()[0]
        answer = self.nodes.ask(line, user, json.dumps(fields))
        connection.lose()
        return answer.code, answer.json

    def test_key_rights_are_enforced_in_every_transaction_branch(self) -> None:
        write_b = {"failure": [{"request_put": kv("b")}]}
        read_b = {"compare": [{"key": B}]}
        for method, fields, needs_all in (
            ("kv/put", kv("a"), False),
            ("kv/put", kv("b"), True),
            ("kv/range", {"key": A}, False),
            ("kv/range", {"key": A, "range_end": B}, False),
            ("kv/range", {"key": A, "range_end": b64("c")}, True),
            ("kv/deleterange", {"key": A, "range_end": b64("\0")}, True),
            ("kv/txn", write_b, True),
            ("kv/txn", read_b, True),
            ("lease/leases", {}, True),
            ("watch", {"create_request": {"key": B}}, True),
        ):
            if method != "watch":
                assert self.ask("all", method, **fields)[0] == 200
            code, answer = self.ask("some", method, **fields)
            expected = (403, 7) if needs_all else (200, None)
            assert (code, answer.get("code")) == expected, (method, fields)

    def test_right_to_a_prefix_covers_every_range_within_it(self) -> None:
        self.nodes = SecureNodes(app="write:etcd/key//app/")
        for key, end, expected in (
            ("/app/x\0", "/app0", 200),
            ("/app/x", "/app0\0", 403),
            ("/app/x", "/app1", 403),
            ("/app/x", "\0", 403),
            ("/app", "/app0", 403),
        ):
            span = {"key": b64(key), "range_end": b64(end)}
            for method in ("kv/range", "kv/deleterange"):
                assert self.ask("app", method, **span)[0] == expected, (key, end)
            body = json.dumps({"create_request": span})
            sent = self.nodes.connect()[0].send(request("POST /v3/watch", "app", body))
            assert sent.startswith(b"HTTP/1.1 %d" % expected)

    def test_right_to_a_non_ascii_prefix(self) -> None:
        """The right may also be given as the name is stored."""
        self.nodes = SecureNodes(
            typed="write:etcd/key/é/ write:etcd/lease/",
            stored=f"write:{name_of('é/'.encode())} write:etcd/lease/",
            reader="read:etcd/key/é/",
        )
        assert self.ask("typed", "lease/grant", TTL=600, ID=1)[0] == 200
        for user in ("typed", "stored"):
            assert self.ask(user, "kv/put", **kv("é/a", lease=1))[0] == 200
            assert self.ask(user, "lease/keepalive", ID=1)[0] == 200
            assert self.ask(user, "kv/put", **kv("è/a"))[0] == 403
        assert self.ask("reader", "kv/range", key=b64("é/a"))[0] == 200
        assert self.ask("reader", "kv/put", **kv("é/a"))[0] == 403

    def test_non_ascii_prefix_has_only_one_meaning(self) -> None:
        """The UTF-8 of this Chinese character starts with the Latin-1 byte of é."""
        self.nodes = SecureNodes(app="write:etcd/key/é")
        assert self.ask("app", "kv/put", **kv("été"))[0] == 200
        assert self.ask("app", "kv/put", **kv("银"))[0] == 403

    def test_waiting_watch_is_refused_if_its_user_loses_the_right(self) -> None:
        patch = self.patch(Health, "is_stalled", True)
        connection = self.nodes.connect()[0]
        body = json.dumps({"create_request": {"key": A}})
        assert not connection.send(request("POST /v3/watch", "some", body))
        self.nodes.directory.change(some="write:etcd/key/b")
        patch.restore()
        connection.node.clock.advance(1)
        assert connection.transport.value().startswith(b"HTTP/1.1 403")

    @pytest.mark.medium
    def test_token_is_accepted_in_the_grpc_metadata_header(self) -> None:
        login = {"name": "some", "password": f"some{SECRET}"}
        token = self.ask(None, "auth/authenticate", **login)[1]["token"]
        for path, user, sent, key, expected in (
            ("v3", None, token, A, 200),
            ("v3beta", None, token, A, 200),
            ("v3", None, token, B, 403),
            ("v3", "all", token, B, 403),
            ("v3", "all", "wrong", A, 401),
            ("v3", "all", "", B, 200),
        ):
            line, body = f"POST /{path}/kv/range", json.dumps({"key": key})
            answer = self.nodes.ask(line, user, body, f"grpc-metadata-token: {sent}")
            assert answer.code == expected, (path, user, sent, key)
        native = self.nodes.ask(
            "GET /status", None, "", f"Grpc-Metadata-Token: {token}"
        )
        assert native.code == 401

    def test_only_health_is_public_among_the_maintenance_paths(self) -> None:
        assert self.nodes.ask("GET /health").code == 200
        for method in ("maintenance/alarm", "kv/compaction"):
            codes = [self.ask(user, method)[0] for user in (None, "none", "some")]
            assert codes == [401, 403, 200]

    def test_anonymous_client_cannot_send_a_long_login(self) -> None:
        for path in ("v3beta/auth/authenticate", "v3/auth/authenticate?a"):
            data = request(f"POST /{path}", None, "", "Content-Length: 1000000")
            [answer] = received(self.nodes.connect()[0].send(data))
            assert answer.code == 413

    def test_missing_or_wrong_credentials_get_401(self) -> None:
        for user in (None, "all:wrong"):
            code, answer = self.ask(user, "kv/range", key=A)
            assert (code, answer["code"]) == (401, 16)
            assert answer["message"] == "etcdserver: invalid auth token"

    @pytest.mark.medium
    def test_authenticate_returns_a_token_for_the_authorization_header(self) -> None:
        """Clients send the token as the entire header value."""
        name, password = "all", f"all{SECRET}"
        code, answer = self.ask(None, "auth/authenticate", name=name, password=password)
        assert code == 200
        assert answer["token"].startswith("hraftd1.")
        code, answer = self.ask(None, "auth/authenticate", name=name, password="wrong")
        assert (code, answer["code"]) == (400, 3)

    def test_lease_gives_no_access_to_other_users_keys(self) -> None:
        self.nodes = SecureNodes(
            one="write:etcd/key/a write:etcd/key/c write:etcd/lease/",
            two="write:etcd/key/a write:etcd/lease/",
        )
        for lease, keys in ((1, ["a1", "a2", "c"]), (2, ["a3"])):
            assert self.ask("one", "lease/grant", TTL=600, ID=lease)[0] == 200
            for key in keys:
                assert self.ask("one", "kv/put", **kv(key, lease=lease))[0] == 200
        assert self.ask("two", "lease/leases")[1]["leases"] == [{"ID": "2"}]
        assert self.ask("two", "lease/timetolive", ID=1)[0] == 200
        for user, lease, expected in (
            ("two", 1, 403),
            ("two", 2, 200),
            ("one", 1, 200),
        ):
            for method, fields in (
                ("lease/timetolive", {"ID": lease, "keys": True}),
                ("lease/keepalive", {"ID": lease}),
                ("kv/put", kv("a", lease=lease)),
                ("lease/revoke", {"ID": lease}),
            ):
                assert self.ask(user, method, **fields)[0] == expected, (user, method)

    def test_other_users_leases_cannot_be_changed_through_the_native_api(self) -> None:
        self.nodes = SecureNodes(
            all="write:etcd/", some="write:etcd/key/a write:etcd/lease/"
        )
        for user, expected in (("some", 403), ("all", 200)):
            for line, body in (
                ("DELETE /key/etcd/lease/1", ""),
                ("DELETE /key?prefix=etcd/lease/", ""),
                ("PUT /key/etcd/lease/1", "5"),
                ("POST /key", '{"etcd/lease/1": "5"}'),
            ):
                assert self.nodes.ask(line, user, body).code == expected

    def test_reading_leases_requires_only_read_permission(self) -> None:
        self.nodes = SecureNodes(reader="read:etcd/")
        assert self.ask("reader", "lease/leases")[0] == 200
        assert self.ask("reader", "lease/timetolive", ID=1)[0] == 200
        assert self.ask("reader", "lease/grant", TTL=5)[0] == 403


def test_shared_prefix_is_that_of_all_keys_in_the_range() -> None:
    def keys(alphabet: bytes, longest: int) -> list[bytes]:
        lengths = range(1, longest + 1)
        return [bytes(key) for n in lengths for key in product(alphabet, repeat=n)]

    possible = keys(b"\0\1\2\xfe\xff", 4)
    for first, end in product(keys(b"\0\1\2\xff", 2), repeat=2):
        inside = [
            key for key in possible if first <= key and (key < end or end == b"\0")
        ]
        if inside:
            low, high = min(inside), max(inside)
            length = max(n for n in range(len(low) + 1) if high.startswith(low[:n]))
            assert shared_prefix(first, end) == name_of(low[:length])
