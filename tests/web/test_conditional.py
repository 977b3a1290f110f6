"""``PUT``, preconditions, transactions and idempotency keys on a leader."""

from typing import TYPE_CHECKING

import pytest

from hraftd.node.kv.records import Versioned
from tests.web.exchanges import OneNodeTestCase

if TYPE_CHECKING:
    from tests.web import Answer


class PutTests(OneNodeTestCase):
    def put(self, path: str, body: bytes, **headers: str) -> Answer:
        """PUT a value. Underscores in header names become dashes."""
        named = {name.replace("_", "-"): value for name, value in headers.items()}
        return self.ask("PUT", path, body, named)

    def test_put_stores_the_body_verbatim_and_returns_an_etag(self) -> None:
        for value in ('{"foo": "bar"}', "", "x", "é\n\x00", "[1"):
            answer = self.put("/key/a/b", value.encode())
            index = answer.json["index"]
            assert (answer.code, answer.json) == (200, {"index": index})
            assert answer.headers["ETag"] == f'"{index}"'
            assert self.node.store.get("a/b") == Versioned(value, index)
            assert self.ask("GET", "/key/a/b").json == {"a/b": value}

    def test_etag_is_the_index_of_the_last_write_to_the_key(self) -> None:
        index = self.set(a="1", b="1").json["index"]
        self.set(b="2")
        for method in ("GET", "HEAD"):
            assert self.ask(method, "/key/a").headers["ETag"] == f'"{index}"'
            assert self.ask(method, "/key/b").headers["ETag"] == f'"{index + 1}"'
            assert "ETag" not in self.ask(method, "/key/c").headers

    def test_put_with_a_stale_if_match_fails_with_412(self) -> None:
        tag = self.put("/key/a", b"1").headers["ETag"]
        answer = self.put("/key/a", b"2", If_Match=tag)
        assert answer.code == 200
        newer = answer.headers["ETag"]
        answer = self.put("/key/a", b"3", If_Match=tag)
        assert answer.code == 412
        assert answer.headers["ETag"] == newer
        assert answer.json == {
            "error": "precondition failed",
            "code": "precondition_failed",
            "value": "2",
            "index": int(newer.strip('"')),
        }
        assert self.put("/key/a", b"4", If_Match=f'"1", {newer}').code == 200
        assert self.put("/key/a", b"5", If_Match="*").code == 200
        assert self.ask("GET", "/key/a").json == {"a": "5"}

    def test_if_match_fails_for_a_missing_key(self) -> None:
        """The response says that the key is missing."""
        for tag in ("*", '"7"', '"other"'):
            answer = self.put("/key/a", b"1", If_Match=tag)
            assert answer.code == 412
            assert answer.json["value"] is None
            assert answer.json["index"] is None
            assert "ETag" not in answer.headers
        assert len(self.node.store) == 0

    def test_put_with_if_none_match_wildcard_creates_but_never_overwrites(self) -> None:
        first = self.put("/key/a", b"1", If_None_Match="*")
        assert first.code == 200
        answer = self.put("/key/a", b"2", If_None_Match="*")
        assert (answer.code, answer.json["value"]) == (412, "1")
        tag = first.headers["ETag"]
        assert self.put("/key/a", b"2", If_None_Match=tag).code == 412
        assert self.put("/key/a", b"2", If_None_Match='"1"').code == 200
        assert self.put("/key/b", b"1", If_None_Match=tag).code == 200

    def test_get_with_if_none_match_returns_304_while_unchanged(self) -> None:
        tag = self.put("/key/a", b"1").headers["ETag"]
        for value in (tag, "*", f"W/{tag}", f'"1", {tag}'):
            for method in ("GET", "HEAD"):
                pending = self.browser.start(
                    method, "/key/a", None, {"If-None-Match": value}
                )
                answer = self.successResultOf(pending)
                assert (answer.code, answer.body) == (304, b"")
                assert answer.headers["ETag"] == tag
                assert "Content-Length" not in answer.headers or method == "HEAD"
        self.put("/key/a", b"1")
        assert self.ask("GET", "/key/a", None, {"If-None-Match": tag}).code == 200
        assert self.ask("GET", "/key/b", None, {"If-None-Match": "*"}).code == 404
        assert self.ask("GET", "/key/b", None, {"If-None-Match": "x"}).code == 400

    def test_connection_is_reusable_after_a_304(self) -> None:
        tag = self.put("/key/a", b"1").headers["ETag"]
        for _ in range(3):
            pending = self.browser.start("GET", "/key/a", None, {"If-None-Match": tag})
            assert self.successResultOf(pending).code == 304
            assert self.ask("GET", "/key/a").json == {"a": "1"}

    def test_get_with_a_stale_if_match_fails_with_412(self) -> None:
        tag = self.put("/key/a", b"1").headers["ETag"]
        assert self.ask("GET", "/key/a", None, {"If-Match": tag}).code == 200
        self.put("/key/a", b"2")
        answer = self.ask("GET", "/key/a", None, {"If-Match": tag})
        assert (answer.code, answer.json["value"]) == (412, "2")
        assert self.ask("GET", "/key/b", None, {"If-Match": "*"}).code == 412

    def test_preconditions_are_supported_only_on_single_key_routes(self) -> None:
        self.set(a="1")
        before = self.node.server.status().last_log_index
        for method, path in (
            *(("POST", "/key"), ("POST", "/txn"), ("POST", "/restore")),
            *(("POST", "/join"), ("POST", "/leader"), ("POST", "/snapshot")),
            ("DELETE", "/nodes/x"),
        ):
            for name in ("If-Match", "If-None-Match"):
                answer = self.ask(method, path, b"", {name: "*"})
                assert answer.code == 400, path
                assert answer.json["error"].startswith(
                    f"{name} is only supported for a single key"
                )
        assert self.node.server.status().last_log_index == before


class TokenTests(OneNodeTestCase):
    def once(self, method: str, path: str, body: bytes | None, token: str) -> Answer:
        return self.ask(method, path, body, {"Idempotency-Key": token})

    def test_retried_write_gets_the_original_response_and_has_no_effect(self) -> None:
        """Every kind of write is checked (jetcd 0.8.2)."""
        self.set(a="0")
        for token, request in enumerate(
            [
                ("POST", "/key", b'{"a": "1"}'),
                ("PUT", "/key/a", b"2"),
                ("POST", "/txn", b'{"then": [{"get": "a"}, {"delete": "a"}]}'),
                ("PUT", "/key/a", b"3"),
                ("DELETE", "/key/a", None),
                ("DELETE", "/key/a", None),
            ]
        ):
            first = self.once(*request, str(token))
            assert first.code == 200
            others = self.set(a="other").json["index"]
            again = self.once(*request, str(token))
            assert (again.code, again.body) == (first.code, first.body)
            assert again.headers.get("ETag") == first.headers.get("ETag")
            assert self.node.store.get("a") == Versioned("other", others)
            self.ask("DELETE", "/key/a") if token == 4 else None

    def test_retried_conditional_put_gets_the_original_412_response(self) -> None:
        self.set(a="1")
        headers = {"If-None-Match": "*", "Idempotency-Key": "t"}
        first = self.ask("PUT", "/key/a", b"2", headers)
        assert first.code == 412
        self.ask("DELETE", "/key/a")
        again = self.ask("PUT", "/key/a", b"2", headers)
        assert (again.code, again.body) == (412, first.body)
        assert again.headers["ETag"] == first.headers["ETag"]
        assert self.node.store.get("a") is None


class ListingTests(OneNodeTestCase):
    def listed(self, query: str = "") -> tuple[list[str], bool]:
        answer = self.ask("GET", "/key" + query)
        assert answer.code == 200
        assert answer.json["index"] == self.node.server.status().last_applied
        return [one["key"] for one in answer.json["keys"]], answer.json["more"]

    def test_listing_is_filtered_by_the_prefix_and_after_parameters(self) -> None:
        self.set(**{"a": "", "a/1": "", "a/2": "", "a/\U0010ffff": "", "b": ""})
        assert self.listed("?prefix=a/") == (["a/1", "a/2", "a/\U0010ffff"], False)
        assert self.listed("?prefix=a%2F&after=a%2F1")[0] == ["a/2", "a/\U0010ffff"]
        assert self.listed("?prefix=a/&after=a/11")[0] == ["a/2", "a/\U0010ffff"]
        assert self.listed("?prefix=a/&after=A")[0][0] == "a/1"
        assert self.listed("?prefix=a/&after=b") == ([], False)
        assert self.listed("?prefix=c") == ([], False)
        assert self.listed("?prefix=&after=")[0][0] == "a"
        assert self.listed("?after=a/2")[0] == ["a/\U0010ffff", "b"]

    @pytest.mark.medium
    def test_listing_returns_fewer_keys_per_page_if_the_values_are_large(self) -> None:
        for key in "abc":
            self.set(**{key: "x" * 600_000})
        assert self.listed() == (["a", "b"], True)
        assert self.listed("?after=b") == (["c"], False)


class SinceTests(OneNodeTestCase):
    WRITES = (
        ("PUT", "/key/a", b"1"),
        ("POST", "/key", b'{"a": "1"}'),
        ("PATCH", "/key/a?ttl=5", None),
        ("POST", "/txn", b'{"then": [{"set": "a", "value": "1"}]}'),
        ("DELETE", "/key/a", None),
        ("DELETE", "/key?prefix=a", None),
    )

    def test_every_write_checks_its_index(self) -> None:
        for number, write in enumerate(self.WRITES):
            index = self.set(a="0").json["index"]
            headers = {"Idempotency-Key": str(number), "Hraftd-Since": str(index + 99)}
            refused = self.ask(*write, headers)
            assert (refused.code, refused.json["code"]) == (409, "attempt_too_old")
            assert refused.json["remembered_seconds"] is None
            assert self.node.store.get("a") == Versioned("0", index)
            headers["Hraftd-Since"] = str(refused.json["index"])
            first, retry = self.ask(*write, headers), self.ask(*write, headers)
            assert (first.code, retry.code, retry.json) == (200, 200, first.json)

    def test_key_cannot_be_reused_for_another_write(self) -> None:
        headers = {"Idempotency-Key": "k", "Hraftd-Since": "0"}
        codes = [self.ask("PUT", "/key/a", body, headers).code for body in (b"1", b"2")]
        assert codes == [200, 422]

    def test_malformed_index_and_index_without_a_key_are_rejected(self) -> None:
        wrong = ("", "-1", "+1", "1.0", "1, 2", '"1"', "x", "9" * 19)
        for headers in (
            {"Hraftd-Since": "0"},
            *({"Idempotency-Key": "k", "Hraftd-Since": each} for each in wrong),
        ):
            answer = self.ask("PUT", "/key/a", b"1", headers)
            assert answer.code == 400, headers
            assert "Hraftd-Since" in answer.json["error"]
        assert self.node.store.get("a") is None
