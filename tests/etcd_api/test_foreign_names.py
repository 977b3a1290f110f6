"""hraftd's own API cannot give etcd's API anything that it is unable to show."""

import json
from base64 import b64decode
from urllib.parse import quote

from hraftd.node.kv.codec import encode_command
from hraftd.node.kv.commands import Delete, Set
from tests.etcd_api import WithNode, b64, kv
from tests.etcd_api.watches import results
from tests.kv.stores import restore

WIDE = ["x/日", "x/本", "x/a\u0100", "x/\U0010ffff", "\U0010ffff"]
MAX = 2**63 - 1

REFUSED = [
    *((f"etcd/key/{key}", "v") for key in (*WIDE, "")),
    *((f"etcd/lease/{lease}", "5") for lease in ("", "x", "07", "0", MAX + 1)),
    *((f"etcd/leased/{rest}", "") for rest in ("7", "7/", "x/a", "7/日")),
    ("etcd/key/a", f"{MAX + 1} 1 0 text\nv"),
    ("etcd/key/a", f"0 {MAX + 1} 0 text\nv"),
    ("etcd/key/a", f"0 1 {-MAX - 2} text\nv"),
]
ACCEPTED = [
    ("etcd/key/\0\nÿ", "日本"),
    ("etcd/key/b", f"{MAX} {MAX} {-MAX - 1} text\nv"),
    (f"etcd/lease/{MAX}", "5"),
    ("etcd/leased/-7/ÿ", ""),
    ("etcd/keys/日本", "v"),
    ("x/etcd/key/日本", "v"),
]


def ways_to_write(name, value):
    path = f"/key/{quote(name, safe='')}"
    operations = [{"set": name, "value": value}]
    padding = {f"padding{number}": "x" * 1000 for number in range(40)}
    return [
        ("PUT", path, value),
        ("PUT", f"{path}?ttl=60", value),
        ("PUT", f"{path}?keep_ttl", value),
        ("POST", "/key", json.dumps({"other": "", name: value})),
        ("POST", "/key", json.dumps({**padding, name: value})),
        ("POST", "/txn", json.dumps({"then": operations})),
        ("POST", "/txn", json.dumps({"then": [], "else": operations})),
    ]


class ForeignNameTests(WithNode):
    def own(self, method, path, body=None):
        pending = self.browser.start(method, path, body and body.encode())
        while not pending.called:
            self.browser.network.settle(0.0, 0.025)
        return self.successResultOf(pending)

    def apply(self, command):
        """Write as a node of 1.4.0 would, without the check."""
        self.node.server.propose(encode_command(command))
        self.browser.network.settle(0.0, 0.025, 0.025)

    def test_every_way_of_writing_refuses_what_etcd_cannot_show(self):
        for name, value in REFUSED:
            for request in ways_to_write(name, value):
                answer = self.own(*request)
                assert answer.code == 400, request
                assert "etcd's API could not show" in answer.json["error"]
        assert len(self.node.store) == 0

    def test_similar_names_and_values_are_accepted(self):
        for name, value in ACCEPTED:
            for request in ways_to_write(name, value):
                assert self.own(*request).code == 200, request

    def assert_shows(self, keys, **fields):
        for end in b"x0", b"\0":
            span = {"key": b64("x/"), "range_end": b64(end), **fields}
            counted = self.response_to("kv/range", **span, count_only=True)
            assert int(counted["count"]) == len(keys)
            for limit in 0, 1, len(keys):
                page = self.response_to("kv/range", **span, limit=limit)
                shown = [b64decode(each["key"]) for each in page["kvs"]]
                assert shown == keys[: limit or None]
                assert page.get("more", False) == (len(shown) < len(keys))

    def test_stored_names_are_hidden_from_etcd_but_not_from_the_own_api(self):
        stream = self.watch(key=b64("x/"), range_end=b64(b"\0"))
        self.apply(Set(tuple((f"etcd/key/{key}", "v") for key in WIDE)))
        for key in "x/a", "x/b":
            revision = self.ask("kv/put", **kv(key)).json["header"]["revision"]
        keys = [b"x/a", b"x/b"]
        self.assert_shows(keys)

        self.apply(Delete(f"etcd/key/{WIDE[0]}"))
        self.apply(Set((("etcd/key/x/語", "v"),)))
        self.assert_shows(keys)
        self.assert_shows(keys, revision=revision)
        events = [it for line in results(stream) for it in line.get("events", ())]
        assert [b64decode(event["kv"]["key"]) for event in events] == keys

        restore(self.node.store, [*self.node.store.snapshot()])
        self.assert_shows(keys)
        path = f"/key/etcd/key/{quote(WIDE[1])}"
        assert self.own("GET", path).code == 200
        assert self.own("DELETE", path).code == 200
        assert self.own("GET", path).code == 404

    def test_watch_shows_a_key_with_any_byte(self):
        stream = self.watch(key=b64(b"\xff"))
        self.ask("kv/put", **kv(b"\xff"))
        [event] = results(stream)[-1]["events"]
        assert event["kv"]["key"] == b64(b"\xff")

    def test_stored_lease_with_another_name_is_not_listed(self):
        self.apply(Set((("etcd/lease/x", "5"), ("etcd/lease/7", "5"))))
        assert self.response_to("lease/leases")["leases"] == [{"ID": "7"}]
