"""Requests by one of many users, or by a user with many rights."""

import json

from hraftd.security.users import Users, user_line
from tests.etcd_api import b64, kv
from tests.etcd_api.auth import EtcdNode
from tests.web import received
from tests.web.secure import SecureNodes, request


def log_in_and_write_beside_users(size, meter):
    node = EtcdNode()
    for number in range(size):
        node.add_user(f"user{number}", ("READWRITE", f"{number}/", f"{number}0"))
    node.enable()
    with meter:
        token = node.login("user1")
        put = node.call(token, "kv/put", **kv("1/a"))
        refused = node.call(token, "kv/range", key=b64("2/a"))
    assert (put.code, refused.code) == (200, 403)


def _denials(size):
    return " ".join(f"deny:app/{number:04}/" for number in range(size))


def parse_users_with_a_long_role(size, meter):
    lines = [user_line(f"user{it}", str(it), ["role:dev"]) for it in range(size)]
    text = "\n".join([f"role:dev read {_denials(size)}", *lines, ""])
    with meter:
        users = Users.parse(text, ())
    assert not users.find(b"Bearer 1").may_read("app/0001/key")


def list_beside_denied_prefixes(size, meter):
    nodes = SecureNodes(dev=f"read {_denials(size)}")
    assert nodes.ask("GET /key?prefix=app/0001/", "dev").code == 403
    with meter:
        assert nodes.ask("GET /key?prefix=app/open/", "dev").code == 200


def list_between_denied_prefixes(size, meter):
    connection, _ = SecureNodes(dev=f"read {_denials(size)}").connect()
    keys = {f"app/{it:04}{end}": "v" for it in range(size) for end in ("", "/secret")}
    connection.send(request("POST /key", "admin", json.dumps(keys)))
    with meter:
        connection.send(
            request("GET /key?limit=1000", "dev", "", "Hraftd-Partial: true")
        )
        connection.node.clock.pump([1e-6] * size)
    [answer] = received(connection.transport.value())
    assert len(answer.json["keys"]) == size
