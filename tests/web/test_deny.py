"""``deny`` holds on every route, and refuses whatever acts on a prefix as a whole."""

import json
from itertools import product
from random import Random
from urllib.parse import urlencode

import pytest

from hraftd.node.web.access.partial_listings import ReadablePart
from tests.etcd_api import b64, kv
from tests.web import received
from tests.web.secure import SecureNodes, request

DEV = "write deny:prod/secrets/ read:prod/secrets/public/"
ETCD_DEV = "write deny:etcd/key/s/"


def transaction(part, **fields):
    return json.dumps(
        {"if": [{"key": "a", "exists": True}], "then": [{"get": "a"}], part: [fields]}
    )


@pytest.mark.parametrize(
    ("line", "body", "allowed"),
    [
        ("GET /key/prod/secrets", "", True),
        ("GET /key/prod/secrets/db", "", False),
        ("GET /key/prod/secrets/public/ca", "", True),
        ("PUT /key/prod/secrets0", "v", True),
        ("PUT /key/prod/secrets/db", "v", False),
        ("PUT /key/prod/secrets/public/ca", "v", False),
        ("PATCH /key/prod/secrets/db?ttl=1", "", False),
        ("DELETE /key/prod/secrets/db", "", False),
        ("POST /key", '{"prod/": "v"}', True),
        ("POST /key", '{"prod/": "v", "prod/secrets/db": "v"}', False),
        ("POST /txn", transaction("then", get="prod/s"), True),
        ("POST /txn", transaction("else", get="prod/secrets/db"), False),
        ("POST /txn", transaction("if", key="prod/secrets/db", value="guess"), False),
        ("GET /key?prefix=prod/secrets0", "", True),
        ("GET /key?prefix=prod/secrets/public/", "", True),
        ("GET /key?prefix=prod/secrets", "", False),
        ("GET /key?prefix=prod/&after=prod/t", "", False),
        ("GET /key?prefix=prod/&at=1", "", False),
        ("GET /key", "", False),
        ("GET /watch?prefix=prod/", "", False),
        ("GET /history?key=prod/secrets/db", "", False),
        ("GET /history?key=prod/a&prefix=prod/", "", False),
        ("GET /backup", "", False),
        ("DELETE /key?prefix=prod/t", "", True),
        ("DELETE /key?prefix=prod/", "", False),
        ("DELETE /key?prefix=prod/secrets/public/", "", False),
        ("POST /v3/maintenance/hashkv", "{}", False),
        (
            "POST /v3/kv/range",
            json.dumps({"key": b64("\0"), "range_end": b64("\0")}),
            True,
        ),
    ],
)
def test_denied_prefix(line, body, allowed):
    code = SecureNodes(dev=DEV).ask(line, "dev", body).code
    assert code in ((200, 404) if allowed else (403,))


def test_refusal_names_the_denied_prefix():
    answer = SecureNodes(dev=DEV).ask("GET /key?prefix=prod/", "dev")
    assert answer.json["error"] == (
        "dev is not allowed to read all keys with the prefix 'prod/', because "
        "'prod/secrets/' is denied"
    )


@pytest.mark.parametrize(("method", "is_named"), [("GET", True), ("DELETE", False)])
def test_refusal_blames_a_denied_prefix_only_if_nothing_else_is_missing(
    method, is_named
):
    nodes = SecureNodes(dev="read deny:prod/secrets/")
    answer = nodes.ask(f"{method} /key?prefix=prod/", "dev")
    assert (answer.code, "is denied" in answer.json["error"]) == (403, is_named)


PARTIAL = "Hraftd-Partial: true"


@pytest.mark.parametrize("line", ["GET /watch?prefix=prod/", "GET /backup"])
def test_only_a_listing_can_be_partial(line):
    assert SecureNodes(dev=DEV).ask(line, "dev", "", PARTIAL).code == 403


def list_part(nodes, query):
    """Return the response to a listing, which takes a step for each gap."""
    connection, _ = nodes.connect()
    connection.send(request(f"GET /key?{query}", "dev", "", PARTIAL))
    connection.node.clock.pump([0.001] * 50)
    [answer] = received(connection.transport.value())
    connection.lose()
    return answer


def test_partial_listing_shows_the_keys_that_can_be_read_one_by_one():
    rng = Random(1)
    alphabet = "\0b\U0010ffff"
    keys = sorted("".join(it) for n in (1, 2, 3) for it in product(alphabet, repeat=n))
    nodes = SecureNodes()
    nodes.ask("POST /key", "admin", json.dumps(dict.fromkeys(keys, "v")))
    short = [key for key in keys if len(key) < 3]
    for _ in range(40):
        rights = [
            f"{rng.choice(('read', 'deny'))}:{rng.choice(short)}" for _ in range(4)
        ]
        nodes.directory.change(dev=" ".join(rights + rng.choice(([], ["read"]))))
        user = nodes.directory.current.users.find(b"Bearer dev_password")
        prefix = rng.choice(("", "", *alphabet))
        under = [key for key in keys if key.startswith(prefix)]
        expected = [key for key in under if user.may_read(key)]
        query = {"prefix": prefix, "limit": 5}
        found = []
        while True:
            answer = list_part(nodes, urlencode(query))
            assert answer.code == (200 if expected else 403)
            page = answer.json
            found += [item["key"] for item in page.get("keys", ())]
            if not page.get("more"):
                break
            query |= {"after": found[-1], "at": page["index"]}
        assert found == expected, rights
        assert not expected or ("left_out" in page) == (expected != under)


@pytest.mark.parametrize(("count", "end"), [(20, "'19'"), (21, "'19' and 1 more")])
def test_partial_listing_names_at_most_twenty_prefixes(count, end):
    nodes = SecureNodes(dev="read " + " ".join(f"deny:{n:02}" for n in range(count)))
    assert list_part(nodes, "prefix=").json["left_out"].endswith(end)


def test_partial_listing_names_each_readable_prefix_that_is_not_within_another():
    nodes = SecureNodes(dev="read:a/ read:a/x/ read:b/")
    assert list_part(nodes, "prefix=").json["left_out"].endswith("outside 'a/', 'b/'")


def test_partial_listing_jumps_over_what_it_leaves_out(monkeypatch):
    nodes = SecureNodes(dev="read:b/ deny:b/s/")
    hidden = [f"{start}{n}" for start in ("a/", "b/s/", "c/") for n in range(100)]
    nodes.ask("POST /key", "admin", json.dumps(dict.fromkeys([*hidden, "b/t"], "v")))
    examined = set()
    skip = ReadablePart.skip
    monkeypatch.setattr(
        ReadablePart, "skip", lambda self, key: examined.add(key) or skip(self, key)
    )
    [item] = nodes.ask("GET /key", "dev", "", PARTIAL).json["keys"]
    assert item["key"] == "b/t"
    assert examined == {"a/0", "b/s/0", "b/t", "c/0"}


def call(nodes, user, method, **fields):
    return nodes.ask(f"POST /v3/{method}", user, json.dumps(fields))


def span(key, end):
    return {"key": b64(key), "range_end": b64(end)}


@pytest.mark.parametrize(
    ("method", "fields", "code"),
    [
        ("kv/put", kv("s"), 200),
        ("kv/put", kv("s/x"), 403),
        ("kv/range", span("a", "s/"), 200),
        ("kv/range", span("a", "s/\0"), 403),
        ("kv/range", span("s0", "\0"), 200),
        ("kv/range", span("s/z", "\0"), 403),
        ("kv/deleterange", span("s", "t"), 403),
        ("kv/txn", {"compare": [span("s", "t")]}, 403),
        ("watch", {"create_request": span("s", "t")}, 403),
        ("lock/lock", {"name": b64("s")}, 403),
        ("election/leader", {"name": b64("s")}, 403),
    ],
)
def test_denied_prefix_of_etcd_keys(method, fields, code):
    assert call(SecureNodes(dev=ETCD_DEV), "dev", method, **fields).code == code


def test_lease_gives_no_access_to_denied_keys():
    nodes = SecureNodes(dev=ETCD_DEV)
    for lease, keys in (1, ("a", "s/x", "t")), (2, ("b", "s0")):
        call(nodes, "admin", "lease/grant", TTL=600, ID=lease)
        for key in keys:
            assert call(nodes, "admin", "kv/put", **kv(key, lease=lease)).code == 200
    assert call(nodes, "dev", "lease/leases").json["leases"] == [{"ID": "2"}]
    for line in (
        "GET /key?prefix=etcd/leased/",
        "DELETE /key/etcd/leased/1/s/x",
        "DELETE /key/etcd/lease/1",
        "DELETE /key?prefix=etcd/lease/",
        "DELETE /key?prefix=etcd/l",
    ):
        assert nodes.ask(line, "dev").code == 403, line
    for lease, code in (1, 403), (2, 200):
        assert call(nodes, "dev", "lease/timetolive", ID=lease, keys=True).code == code
        assert call(nodes, "dev", "lease/keepalive", ID=lease).code == code
    assert call(nodes, "dev", "lease/revoke", ID=1).code == 403


def test_compaction_needs_all_keys_to_take_effect():
    nodes = SecureNodes(dev=ETCD_DEV, app="write:etcd/")
    assert call(nodes, "dev", "kv/compaction", revision=1).code == 200
    assert nodes.ask("GET /key/etcd/compacted", "admin").code == 404
    assert call(nodes, "app", "kv/compaction", revision=1).code == 200
    assert nodes.ask("GET /key/etcd/compacted", "admin").code == 200


def test_operator_may_do_what_the_administrator_may():
    nodes = SecureNodes(ops="admin", app="write call")
    assert nodes.ask("DELETE /key/etcd/members", "ops").code == 200
    assert nodes.ask("DELETE /key/etcd/members", "app").code == 403
    assert nodes.ask("DELETE /nodes/unknown", "ops").code == 404
    assert nodes.ask("DELETE /nodes/unknown", "app").code == 403
