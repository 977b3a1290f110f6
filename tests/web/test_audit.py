"""The audit log: which requests are logged, and what their lines contain."""

import json
import re

import pytest

from hraftd.common.tuning import DEFAULT_TUNING
from hraftd.node.logs.log_writer import MAX_LENGTH
from hraftd.node.web.access.audit import KEYS_LENGTH
from hraftd.node.web.connections.proxies import parse_proxy
from hraftd.security.adoption import digest_of
from hraftd.security.users import user_line
from tests.web import SLOW_HEADER
from tests.web.monitoring import Audited
from tests.web.secure import SECRET, Connection, request


@pytest.fixture(scope="module")
def plain() -> Audited:
    return Audited()


@pytest.fixture(scope="module")
def secure() -> Audited:
    return Audited(is_secure=True)


def test_write_is_logged_with_all_fields(plain: Audited) -> None:
    found = plain.ask("PUT /key/a%2Fb?ttl=5", None, "value")
    assert found.pop("index") > 0
    assert found == {
        "user": None,
        "address": "192.168.1.1",
        "request": "PUT /key",
        "keys": ["a/b"],
        "outcome": "done",
        "status": 200,
        "code": None,
    }


@pytest.mark.medium
@pytest.mark.parametrize("header", ["Accept: */*", SLOW_HEADER])
@pytest.mark.parametrize(
    ("line", "user", "code"),
    [
        ("PATCH /key/app/missing?ttl=5", "app", "key_not_found"),
        ("PUT /key/app/a?ttl=soon", "app", "invalid_request"),
        ("PUT /key/other", "app", "not_allowed"),
        ("GET /key/other", None, "not_authenticated"),
        ("POST /v3/kv/put", None, None),
    ],
)
def test_error_code_is_logged(
    secure: Audited, line: str, user: str | None, code: str | None, header: str
) -> None:
    found = secure.ask(line, user, "", header)
    assert found["status"] >= 400
    assert found["code"] == code


def test_change_of_the_users_names_its_author_and_each_user_and_role() -> None:
    audited = Audited(is_secure=True)
    operator = user_line("ops", "ops" + SECRET, ["admin"])
    old = user_line("old", "old" + SECRET, [])
    first = f"{operator}\n{old}\n"
    second = f"{operator}\nrole:dev read\n{user_line('new', SECRET, ['role:dev'])}\n"

    def replace(author: str, version: str, text: str) -> list[tuple]:
        body = json.dumps({"version": version, "text": text})
        lines = audited.send(request("PUT /users", author, body))
        assert not re.search(f"{SECRET}|[0-9a-f]{{64}}", json.dumps(lines))
        return [(it["user"], it["outcome"], it.get("account")) for it in lines]

    assert len(replace("admin", f"0-{digest_of('')}", first)) == 2
    version = f"1-{digest_of(first)}"
    assert replace("old", version, second) == [("old", "refused", None)]
    assert replace("ops", version, second) == [
        ("ops", "done", {"user": "new", "role": None}),
        ("ops", "done", {"user": "old", "role": None}),
        ("ops", "done", {"user": None, "role": "dev"}),
    ]
    comment = replace("ops", f"2-{digest_of(second)}", f"{second}# A comment\n")
    assert comment == [("ops", "done", None)]


@pytest.mark.parametrize(
    ("query", "expected"), [("key=a", (["a"], None)), ("prefix=a", (None, "a"))]
)
def test_erasure_names_its_key_or_its_prefix(query: str, expected: tuple) -> None:
    found = Audited().ask(f"DELETE /history?{query}")
    assert (found["keys"], found.get("prefix")) == expected


def test_write_through_a_trusted_proxy_logs_the_client_address() -> None:
    audited = Audited()
    audited.node.site.trusted_proxies = [parse_proxy("192.168.1.1")]
    found = audited.ask("PUT /key/a", None, "1", "X-Forwarded-For: 192.0.2.1")
    assert found["address"] == "192.0.2.1"


_IF = '{"if": [{"key": "a", "exists": %s}], "then": [{"set": "b", "value": "1"}]%s}'


@pytest.mark.parametrize(
    ("line", "body", "headers", "expected"),
    [
        ("POST /key", '{"x": "1", "y": "2"}', (), (["x", "y"], "done", 200)),
        ("DELETE /key/none", "", (), ([], "done", 200)),
        ("DELETE /key/x", "", ('If-Match: "1"',), ([], "condition failed", 412)),
        ("POST /txn", _IF % ("false", ""), (), (["b"], "done", 200)),
        (
            "POST /txn",
            _IF % ("true", ', "else": [{"get": "c"}, {"delete": "b"}]'),
            (),
            (["b"], "condition failed", 200),
        ),
        ("POST /key", "nonsense", (), (None, "refused", 400)),
        ("PUT /key/" + "x" * 2000, "1", (), (["x" * 2000], "refused", 400)),
        ("PUT /nothing", "", (), (None, "refused", 404)),
    ],
)
def test_audit_line_records_the_keys_the_outcome_and_the_status_code(
    plain: Audited, line: str, body: str, headers: tuple[str, ...], expected: object
) -> None:
    found = plain.ask(line, None, body, *headers)
    assert (found["keys"], found["outcome"], found["status"]) == expected
    assert (found["index"] is None) == (found["status"] != 200)


def test_admin_requests_are_logged_with_the_node_they_affect(plain: Audited) -> None:
    """The node is logged even if the request names it only in the body."""
    newcomer = '{"id": "new", "addr": "localhost:1"}'
    for line, body, node in (
        ("DELETE /nodes/nobody", "", "nobody"),
        ("POST /join", newcomer, "new"),
        ("POST /leader", '{"id": "other"}', "other"),
        ("POST /snapshot", "", None),
        ("POST /restore", "nothing", None),
    ):
        found = plain.ask(line, None, body)
        assert found["request"] == line
        assert found.get("node") == node
        assert found["keys"] is None


def test_outcome_is_logged_as_unknown_if_the_client_disconnects(plain: Audited) -> None:
    connection = Connection(plain.node)
    plain.text.clear()
    connection.channel.dataReceived(request("PUT /key/x", None, "1"))
    connection.lose()
    found = json.loads(plain.text.pop())
    assert (found["outcome"], found["status"]) == ("unknown", None)
    assert found["keys"] == ["x"]


def test_reads_are_not_logged(plain: Audited) -> None:
    for line in ("GET /key/x", "GET /key", "HEAD /key/x", "GET /status", "GET /no"):
        assert plain.send(request(line)) == []


def test_denied_requests_are_logged_including_reads(secure: Audited) -> None:
    """The line for an unknown password has no user."""
    for line, user, name, outcome in (
        ("PUT /key/app/x", "app", "app", ("done", 200)),
        ("GET /key/other", "app", "app", ("refused", 403)),
        ("PUT /key/other", "app", "app", ("refused", 403)),
        ("GET /key/app/x", "app:wrong", None, ("refused", 401)),
        ("PUT /key/app/x", None, None, ("refused", 401)),
    ):
        found = secure.ask(line, user)
        assert (found["outcome"], found["status"]) == outcome
        assert found["user"] == name
        assert found["keys"] == [line.partition("/key/")[2]]
    assert secure.ask("POST /key", "app", '{"no": "1"}')["keys"] == ["no"]
    for part in {"set": "no", "value": "1"}, {"delete": "no"}:
        body = json.dumps({"then": [{"get": "app/x"}, part]})
        assert secure.ask("POST /txn", "app", body)["keys"] == ["no"]
    assert secure.ask("POST /txn", "app", '{"then": [{"get": "no"}]}')["keys"] == ["no"]
    assert secure.send(request("GET /key/app/x", "app")) == []


def test_passwords_idempotency_keys_and_values_are_never_logged(
    secure: Audited,
) -> None:
    secret = f"app{SECRET}"
    head = f"Host: x\r\nContent-Length: 9000000\r\nIdempotency-Key: {secret}\r\n\r\n"
    for line in (
        f"PUT /key/app/x?password={secret}",
        f"PUT http://app:{secret}@x/key/app/x",
        f"POST http://app:{secret}@x/restore",
        f"CONNECT app:{secret}@x:443",
    ):
        for user in (None, "app"):
            data = request(line, user, secret, f"Idempotency-Key: {secret}")
            assert len(secure.send(data)) == 1
            assert secret not in "".join(secure.text)
        # This request is refused before its body has arrived.
        secure.send(f"{line} HTTP/1.1\r\n{head}{secret}".encode())
        assert secret not in "".join(secure.text)


def test_control_characters_in_keys_are_escaped(plain: Audited) -> None:
    """A key cannot end a line or control a terminal; each line is valid JSON."""
    key = 'a\n{"user": "admin"}\r\x1b[2J\u2028\u202e"\\é'
    for line, body in (
        ("POST /key", json.dumps({key: "1"})),
        (f"PUT /key/{''.join(f'%{byte:02x}' for byte in key.encode())}", "1"),
    ):
        assert plain.ask(line, None, body)["keys"] == [key]
        [text] = plain.text
        assert text.isascii()
        assert text.isprintable()
    # A lone surrogate cannot be part of a key, and would make the line invalid.
    assert plain.ask("PUT /key/%ED%A0%80", None, "1")["keys"] == [r"\xed\xa0\x80"]
    assert plain.ask("POST /key", None, r'{"\ud800": "1"}')["keys"] is None


def test_write_that_loses_its_rights_while_it_is_parsed_is_logged_with_keys() -> None:
    audited = Audited(is_secure=True)
    pairs = {f"app/{it}": "v" * DEFAULT_TUNING.large_body_bytes for it in range(8)}
    body = json.dumps(pairs)
    connection = Connection(audited.node)
    connection.channel.dataReceived(request("POST /key", "app", body))
    audited.directory.change(app="")
    audited.node.clock.pump([0.025] * 5)
    [found] = map(json.loads, audited.text)
    assert (found["status"], found["keys"]) == (403, [*pairs])


def test_refusal_takes_one_line_with_a_count_of_the_other_keys(plain: Audited) -> None:
    pairs = {f"key{number}": "" for number in range(2000)}
    found = plain.ask("POST /key?ttl=soon", None, json.dumps(pairs))
    assert found["keys"] == list(pairs)[: len(found["keys"])]
    assert len(found["keys"]) + found["more_keys"] == 2000
    assert KEYS_LENGTH * 0.7 < len(json.dumps(found["keys"])) < KEYS_LENGTH * 1.3
    longest = "\x01" * 1024
    assert plain.ask("POST /key", None, json.dumps({longest: ""}))["keys"] == [longest]


def test_audit_lines_stay_below_the_log_writers_length_limit(plain: Audited) -> None:
    for key in ("%01" * 1024, "%FF" * 2000, "%F0%9F%98%80" * 500, "x" * 6190):
        plain.ask(f"{'X' * 5000} /key/{key}")
        assert len(plain.text[0]) < MAX_LENGTH
    plain.ask("POST /" + "%" * 5000)
    assert len(plain.text[0]) < MAX_LENGTH


def test_dropped_audit_lines_are_exposed_as_a_metric(plain: Audited) -> None:
    _, text = plain.node.site.metrics.exposition("")
    assert b"\nhraftd_audit_lines_missing_total 3.0\n" in text
