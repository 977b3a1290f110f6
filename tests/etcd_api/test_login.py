"""The tokens from ``auth/authenticate``, at nodes whose users differ."""

import json
from base64 import b64encode
from hashlib import sha256

import pytest

from hraftd.node.web.access.login_throttle import FIRST
from hraftd.security import tokens
from hraftd.security.users import Users, basic_authorization, user_line
from tests.etcd_api import b64
from tests.web import received
from tests.web.secure import SecureNodes, request

OLD, NEW, SHORT = "the old admin password", "the new admin password", "short"


@pytest.fixture(autouse=True)
def quick_keys(monkeypatch) -> None:
    real = tokens.scrypt
    monkeypatch.setattr(tokens, "scrypt", lambda *a, **k: real(*a, **k | {"n": 2}))


class NodeWithUsers:
    """A node with its own security directory. All have the same cluster id."""

    def __init__(self, *admin: str, **passwords: str) -> None:
        self._nodes = SecureNodes()
        self.node = self._nodes.nodes[0]
        self.load(*admin, **passwords)

    def load(self, *admin: str, **passwords: str) -> None:
        lines = [user_line(*each, ["write:etcd/"]) + "\n" for each in passwords.items()]
        self._nodes.directory.use(Users.parse("".join(lines), admin))

    def begin(self, method: str, token: str | None, **fields: object):
        headers = [] if token is None else [f"Authorization: {token}"]
        connection = self._nodes.connect()[0]
        connection.send(
            request(f"POST /v3/{method}", None, json.dumps(fields), *headers)
        )
        return connection.transport

    def log_in(self, name="app", password="secret", token=None):
        fields = {"name": name, "password": password}
        [answer] = received(self.begin("auth/authenticate", token, **fields).value())
        return answer.json.get("token", answer.code)

    def status(self, token: str) -> int:
        [answer] = received(self.begin("kv/range", token, key=b64("a")).value())
        return answer.code


@pytest.mark.parametrize("admin", [OLD, SHORT])
def test_token_depends_on_more_than_the_password(admin: str) -> None:
    node, other = NodeWithUsers(admin), NodeWithUsers(admin)
    other.node.server._identity.cluster_id = "another"
    token = node.log_in("admin", admin)
    assert (node.status(token), other.status(token)) == (200, 401)
    assert b64encode(f"admin:{admin}".encode()).decode() not in token
    assert sha256(admin.encode()).hexdigest()[:8] not in token
    assert node.log_in("admin", token) == 400


def test_users_file_is_not_enough_to_make_a_token() -> None:
    forged = NodeWithUsers(NEW, app="secret").log_in()
    assert NodeWithUsers(OLD, app="secret").status(forged) == 401


def test_users_token_says_nothing_about_a_short_admin_password() -> None:
    assert (
        NodeWithUsers(SHORT, app="secret").log_in()
        == NodeWithUsers("other", app="secret").log_in()
    )


def test_login_ignores_a_proxys_password_and_its_token_may_follow_bearer() -> None:
    node = NodeWithUsers(OLD, app="secret")
    token = node.log_in(token=basic_authorization("proxy:other").decode())
    assert node.status(f"Bearer {token}") == 200


def test_token_outlasts_a_recovery() -> None:
    token, recovered = (
        NodeWithUsers(OLD, app="secret").log_in(),
        NodeWithUsers(OLD, app="secret"),
    )
    recovered.node.server._identity.cluster_id += ".1.2.3.abc"
    assert recovered.status(token) == 200


@pytest.mark.parametrize("change", [{}, {"app": "changed"}])
def test_token_is_valid_wherever_and_while_its_password_is(change) -> None:
    token = NodeWithUsers(OLD, app="secret").log_in()
    node = NodeWithUsers(OLD, someone="else", app="secret")
    watch = node.begin("watch", token, create_request={"key": b64("a")})
    assert (node.status(token), watch.disconnecting) == (200, False)
    for damaged in (token[:-1], token + "0", "hraftd1.", "hraftd1.."):
        assert node.status(damaged) == 401
    node.load(OLD, **change)
    assert node.status(token) == 401
    assert watch.disconnecting


def test_nodes_accept_each_others_tokens_while_the_admin_password_changes() -> None:
    during = NodeWithUsers(OLD, NEW, app="secret")
    for admin in OLD, NEW:
        other = NodeWithUsers(admin, app="secret")
        assert during.status(other.log_in()) == other.status(during.log_in()) == 200


def test_new_admin_password_ends_only_the_admins_token_until_a_restart() -> None:
    node = NodeWithUsers(OLD, app="secret")
    token, of_admin = node.log_in(), node.log_in("admin", OLD)
    node.load(NEW, app="secret")
    assert (node.status(token), node.status(of_admin)) == (200, 401)
    restarted = NodeWithUsers(NEW, app="secret")
    assert restarted.status(token) == 401
    # Go's client sends the rejected token along.
    assert node.status(restarted.log_in(token=token)) == 200


def test_outdated_token_leads_to_a_login_even_at_a_throttled_address() -> None:
    node = NodeWithUsers(OLD, app="secret")
    assert {node.status("hraftd1.0") for _ in range(2 * FIRST)} == {401}
    assert node.log_in(password="wrong") == 429
    assert node.status(node.log_in()) == 200


def test_short_password_cannot_be_guessed_with_logins_or_tokens() -> None:
    node = NodeWithUsers(SHORT)
    token = node.log_in("admin", SHORT)
    assert [node.log_in("admin", "wrong") for _ in range(FIRST)] == [400] * FIRST
    assert node.log_in("admin", SHORT) == node.log_in("admin", "wrong") == 429
    assert node.status(token) == node.status("hraftd1.0") == 401
