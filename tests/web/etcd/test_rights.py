"""What users may do on a secure cluster."""

from __future__ import annotations

import json
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from tests.web.etcd import b64, kv
from tests.web.secure import SECRET, SecureNodes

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

    def test_missing_or_wrong_credentials_get_401(self) -> None:
        for user in (None, "all:wrong"):
            code, answer = self.ask(user, "kv/range", key=A)
            assert (code, answer["code"]) == (401, 16)
            assert answer["message"] == "etcdserver: invalid auth token"

    def test_authenticate_returns_a_token_for_the_authorization_header(self) -> None:
        """Clients send the token as the entire header value."""
        name, password = "all", f"all{SECRET}"
        code, answer = self.ask(None, "auth/authenticate", name=name, password=password)
        assert code == 200
        assert answer["token"].startswith("Basic ")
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
