"""Passwords, tokens and certificates."""

import json
from copy import deepcopy
from datetime import UTC, datetime

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ed25519
from cryptography.hazmat.primitives.serialization import Encoding
from twisted.logger import capturedLogs, formatEvent

from hraftd.common.backup_format import BackupReader
from hraftd.node.kv.accounts import MAX_BYTES, Account
from hraftd.node.kv.commands import SetAccounts
from hraftd.node.kv.snapshot import accounts_in
from hraftd.node.web.access import hashing_queue
from hraftd.node.web.access.audit import AuditLog
from hraftd.node.web.access.etcd_users import UserDirectory
from hraftd.node.web.access.login_throttle import (
    FIRST,
    LOGIN_INTERVAL_SECONDS,
    USERS_PER_ADDRESS,
)
from hraftd.security.passwords import MAX_COST, hash_password
from hraftd.security.users import basic_authorization
from tests.etcd_api import b64
from tests.etcd_api.auth import SUFFIX, EtcdNode
from tests.etcd_api.auth.backups import backup_of
from tests.etcd_api.grpc import Client, framed, message
from tests.tools.grpc_codes import Code
from tests.web import received
from tests.web.secure import Connection, request


@pytest.fixture
def node() -> EtcdNode:
    node = EtcdNode()
    node.add_user("app", ("READ", "k", ""))
    node.enable()
    return node


def read(node: EtcdNode, token: str | None) -> int:
    return node.call(token, "kv/range", key=b64("k")).code


def log_in(node: EtcdNode, name: str, password: str) -> int:
    return node.call(None, "auth/authenticate", name=name, password=password).code


def test_token_lasts_until_the_password_is_set_again(node: EtcdNode) -> None:
    token = node.login("app")
    node.add_user("other")
    node.manage("user/changepw", name="other", password="new")
    assert read(node, token) == 200
    node.manage("user/changepw", name="app", password="app" + SUFFIX)
    assert read(node, token) == 401
    assert read(node, node.login("app")) == 200


def test_token_does_not_survive_disabling_or_its_user(node: EtcdNode) -> None:
    token = node.login("app")
    node.manage("disable")
    assert read(node, None) == read(node, "nonsense") == 200
    node.manage("enable")
    assert read(node, token) == 401
    node.root, token = node.login("root"), node.login("app")
    node.manage("user/delete", name="app")
    node.manage("user/add", name="app", password="app" + SUFFIX)
    assert read(node, token) == 401


@pytest.mark.medium
@pytest.mark.parametrize(
    ("method", "fields"),
    [
        ("user/delete", {"name": "ops"}),
        ("user/revoke", {"name": "ops", "role": "root"}),
        ("user/changepw", {"name": "ops", "password": "new"}),
        ("user/changepw", {"name": "root", "password": "new"}),
    ],
)
def test_change_to_an_administrator_ends_no_token_of_another_user(
    node: EtcdNode, method: str, fields: dict
) -> None:
    node.add_user("ops")
    node.manage("user/grant", user="ops", role="root")
    token = node.login("app")
    node.manage(method, **fields)
    assert read(node, token) == 200


def test_backup_yields_no_token(node: EtcdNode) -> None:
    backup, reader = backup_of(node), BackupReader()
    first_chunk, *_ = reader.feed(backup)
    reader.end()
    assert node.store.accounts.token_key not in backup
    forged = UserDirectory(accounts_in(first_chunk)).token_of("root").decode()
    assert (read(node, forged), read(node, node.root)) == (401, 200)
    node.manage("tokens/revoke")
    assert read(node, forged) == 401


def test_concurrent_first_logins_all_get_valid_tokens() -> None:
    """Each finds that the key is missing, but only one of them may create it."""
    node = EtcdNode()
    node.add_user("root")
    node.manage("enable")
    before = node.server.last_applied
    body = json.dumps({"name": "root", "password": "root" + SUFFIX})
    login = request("POST /v3/auth/authenticate", None, body)
    connections = [Connection(node) for _ in range(3)]
    for connection in connections:
        connection.channel.dataReceived(login)
    node.clock.pump([0.025] * 20)
    for connection in connections:
        [answer] = received(connection.transport.value())
        assert read(node, answer.json["token"]) == 200
    assert node.server.last_applied == before + 1


def test_login_is_refused_until_authentication_is_enabled() -> None:
    node = EtcdNode()
    for name in "root", "app":
        answer = node.call(None, "auth/authenticate", name=name, password=name + SUFFIX)
        assert answer.json["message"] == "etcdserver: authentication is not enabled"
        node.add_user(name)


def test_login_gets_a_valid_token_although_the_key_is_discarded_meanwhile() -> None:
    node = EtcdNode()
    node.add_user("app", ("READ", "k", ""))
    node.enable()
    body = json.dumps({"name": "app", "password": "app" + SUFFIX})
    login = Connection(node)
    login.channel.dataReceived(request("POST /v3/auth/authenticate", None, body))
    revoke = request(
        "POST /v3/auth/tokens/revoke", None, "{}", f"Authorization: {node.root}"
    )
    Connection(node).channel.dataReceived(revoke)
    # No time passes, so the password is still being hashed.
    node.clock.pump([0] * 5)
    assert not node.store.accounts.token_key
    node.clock.pump([0.025] * 8)
    [answer] = received(login.transport.value())
    assert node.store.accounts.token_key
    assert read(node, answer.json["token"]) == 200


def test_only_root_replaces_the_key_and_needs_no_password() -> None:
    node = EtcdNode()
    node.add_user("app", ("READ", "k", ""))
    node.manage("user/add", name="root", options={"no_password": True})
    node.manage("user/grant", user="root", role="root")
    node.manage("enable")
    token = node.login("app")
    node.root = UserDirectory(node.store.accounts).root_token.decode()
    assert node.call(token, "auth/tokens/revoke").code == 403
    node.manage("tokens/revoke")
    assert read(node, node.login("app")) == 200
    assert read(node, token) == read(node, node.root) == 401


@pytest.mark.parametrize(
    ("agent", "expected"),
    [("grpc-dotnet/2.70", Code.UNAUTHENTICATED), ("grpc-go/1.59", Code.UNAVAILABLE)],
)
def test_watch_ends_with_the_status_on_which_its_client_logs_in(
    node: EtcdNode, agent: str, expected: Code
) -> None:
    client, metadata = Client(node), {"token": node.login("app"), "user-agent": agent}
    creation = framed(message((1, message((1, b"k")))))
    watch = client.send(client.begin("Watch/Watch", **metadata), creation)
    node.manage("user/changepw", name="app", password="new")
    client.settle()
    assert watch.status[0] == expected


def test_login_ignores_the_password_of_a_proxy(node: EtcdNode) -> None:
    fields = {"name": "app", "password": "app" + SUFFIX}
    proxy = basic_authorization("proxy:secret").decode()
    token = node.call(proxy, "auth/authenticate", **fields).json["token"]
    assert read(node, f"Bearer {token}") == read(node, f"bearer {token}") == 200


@pytest.mark.medium
@pytest.mark.parametrize("headers", [(), ("Expect: 100-continue", "Content-Length: 1")])
def test_guess_counts_even_if_its_client_hangs_up(
    node: EtcdNode, headers: tuple[str, ...]
) -> None:
    """A remembered password is recognised at once, which is an answer in itself."""
    for number in range(FIRST):
        connection = Connection(node)
        connection.channel.dataReceived(
            request("GET /status", f"root:{number}", "", *headers)
        )
        node.clock.advance(0.001)
        connection.lose()
    node.clock.pump([0.025] * FIRST)
    assert log_in(node, "root", "root" + SUFFIX) == 429


@pytest.mark.medium
@pytest.mark.parametrize("prefix", ["", "a long password, number "])
def test_guesses_lock_out_only_the_user_that_they_are_for(
    node: EtcdNode, prefix: str
) -> None:
    node.manage("user/changepw", name="root", password=f"{prefix}right")
    assert log_in(node, "root", f"{prefix}right") == 200
    codes = [log_in(node, "root", f"{prefix}{it}") for it in range(FIRST + 2)]
    assert codes == [400] * FIRST + [429, 429]
    assert log_in(node, "root", f"{prefix}right") == 429
    assert log_in(node, "app", "app" + SUFFIX) == 200


def test_clients_with_outdated_passwords_lock_nobody_out(node: EtcdNode) -> None:
    before = node.clock.thread_calls
    assert {log_in(node, "app", it) for it in ("one", "other") * FIRST} == {400}
    assert node.clock.thread_calls == before + 2
    assert log_in(node, "app", "app" + SUFFIX) == 200
    node.manage("user/changepw", name="app", password="other")
    assert log_in(node, "app", "other") == 200


def guess_from(node: EtcdNode, address: str, user: str) -> Connection:
    connection = Connection(node)
    connection.channel.address = address
    connection.channel.dataReceived(request("GET /leader", user))
    node.clock.advance(1e-6)
    return connection


def codes_of(node: EtcdNode, connections: list[Connection]) -> list[int]:
    node.clock.pump([0.01] * (len(connections) + 1))
    return [next(received(it.transport.value())).code for it in connections]


def test_throttled_address_cannot_find_the_typo_of_another(node: EtcdNode) -> None:
    guesses = [guess_from(node, "10.0.0.1", f"root:{it}") for it in range(FIRST)]
    guesses.append(guess_from(node, "10.0.0.2", "root:typo"))
    assert set(codes_of(node, guesses)) == {401}
    assert codes_of(node, [guess_from(node, "10.0.0.1", "root:typo")]) == [429]


@pytest.mark.medium
def test_one_address_cannot_fill_the_hashing_queue(node: EtcdNode) -> None:
    names = [f"user{number}" for number in range(USERS_PER_ADDRESS + 5)]
    for name in names:
        node.manage("user/add", name=name, password="right")
    guesses = [
        guess_from(node, "10.0.0.1", f"{name}:{number}")
        for name in names
        for number in range(FIRST)
    ]
    *codes, other = codes_of(
        node, [*guesses, guess_from(node, "10.0.0.2", "app:app-pw")]
    )
    assert other == 200
    assert FIRST < codes.count(401) <= USERS_PER_ADDRESS * FIRST
    assert set(codes) == {401, 429}


@pytest.mark.medium
@pytest.mark.parametrize(
    ("users", "addresses"), [(120, 1), (500, 1), (1, 600), (600, 6)]
)
def test_correct_passwords_wait_and_are_not_refused(
    node: EtcdNode, users: int, addresses: int
) -> None:
    accounts, before = node.store.accounts.successor(), node.clock.thread_calls
    account = Account(hash_password(b"right", bytes(16), 4))
    accounts.users |= {f"user{number}": account for number in range(users)}
    node.gateway.write(SetAccounts(accounts))
    node.clock.pump([0.001] * 5)
    logins = [
        guess_from(node, f"fd00::{number % addresses}", f"user{number % users}:right")
        for number in range(max(users, addresses))
    ]
    assert set(codes_of(node, logins)) == {200}
    assert node.clock.thread_calls == before + users


def test_remembered_password_waits_behind_guesses_like_any_other(
    node: EtcdNode,
) -> None:
    passwords = [*range(2 * FIRST), "root" + SUFFIX]
    guesses = [guess_from(node, "10.0.0.1", f"root:{it}") for it in passwords]
    guesses.pop(FIRST).lose()
    assert not any(it.transport.value() for it in guesses)
    guesses.append(guess_from(node, "10.0.0.1", "app:app" + SUFFIX))
    assert codes_of(node, guesses) == [401] * FIRST + [429] * FIRST + [200]


def test_guesses_count_while_the_hashing_queue_is_full(
    node: EtcdNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(hashing_queue, "MAX_WAITING", 0)
    passwords = [*range(FIRST), "root" + SUFFIX]
    guesses = [guess_from(node, "10.0.0.1", f"root:{it}") for it in passwords]
    assert codes_of(node, guesses) == [503] * FIRST + [429]


def test_password_that_is_set_while_it_is_hashed_is_hashed_again(
    node: EtcdNode,
) -> None:
    early = guess_from(node, "10.0.0.1", "app:new")
    accounts = deepcopy(node.store.accounts)
    accounts.revision += 1
    accounts.users["app"].password_hash = hash_password(b"new", bytes(16), 4)
    node.gateway.write(SetAccounts(accounts))
    node.clock.pump([0.001] * 5)
    late = guess_from(node, "10.0.0.1", "app:new")
    assert codes_of(node, [early, late]) == [200, 200]


def test_wrong_login_is_logged_without_its_password(node: EtcdNode) -> None:
    with capturedLogs() as events:
        assert log_in(node, "app", "a guess") == 400
    [line] = map(formatEvent, events)
    assert line.endswith("wrong password for app")


@pytest.mark.parametrize("user", ["nobody:x", "root:wrong"])
def test_wrong_password_ends_a_large_request_before_its_body(
    node: EtcdNode, user: str
) -> None:
    connection = node.open("POST /v3/kv/put", "", "Content-Length: 999999", user=user)
    assert [it.code for it in received(connection.transport.value())] == [401]
    client, header = Client(node), basic_authorization(user).decode()
    call = client.send(client.begin("KV/Put", authorization=header), b"\0\0\x10\0\0")
    assert call.status[0] == Code.UNAUTHENTICATED


def test_only_one_well_formed_basic_header_identifies_a_user(node: EtcdNode) -> None:
    def status(value: str) -> int:
        return node.ask("GET /status", "", f"Authorization: {value}", user=None).code

    good = basic_authorization("app:app" + SUFFIX).decode()
    assert status(good) == status(good.replace("Basic ", "basic  ")) == 200
    not_utf_8 = basic_authorization("\udcff:x").decode()
    for bad in f"{good}!", f"{good}, {good}", not_utf_8:
        assert status(bad) == 401


def test_former_password_is_not_remembered(node: EtcdNode) -> None:
    assert node.ask("GET /status", user="app:app" + SUFFIX).code == 200
    node.manage("user/changepw", name="app", password="new")
    assert node.ask("GET /status", user="app:app" + SUFFIX).code == 401
    assert node.ask("GET /status", user="app:new").code == 200


def test_user_without_a_usable_hash_cannot_log_in(node: EtcdNode) -> None:
    node.manage("user/add", name="machine", password="x", options={"no_password": True})
    node.manage("user/changepw", name="machine", password="x")
    node.manage("user/changepw", name="app", password="")
    for name, password in (("machine", "x"), ("machine", ""), ("app", ""), ("", "")):
        assert log_in(node, name, password) == 400


def test_client_may_give_a_hash_that_is_cheap_enough(node: EtcdNode) -> None:
    given = hash_password(b"given", bytes(16), 4)
    # The salt's last digit has spare bits, which some libraries set.
    for good in (given, given.replace("." * 22, "." * 21 + "A")):
        node.manage("user/changepw", name="app", hashedPassword=b64(good))
        assert log_in(node, "app", "given") == 200
    for bad in (b64(given.replace("$04$", f"${MAX_COST + 1}$")), b64("text"), "%"):
        fields = {"name": "app", "hashedPassword": bad}
        assert node.call(node.root, "auth/user/changepw", **fields).code == 400


@pytest.mark.medium
def test_correct_password_is_hashed_only_once(node: EtcdNode) -> None:
    before = node.clock.thread_calls
    connections = [Connection(node) for _ in range(300)]
    for connection in connections:
        connection.channel.dataReceived(request("GET /leader", "app:app" + SUFFIX))
    node.clock.pump([0.025] * 4)
    assert node.clock.thread_calls == before + 1
    assert {next(received(it.transport.value())).code for it in connections} == {200}


def test_simultaneous_guesses_are_throttled_before_they_are_hashed(
    node: EtcdNode,
) -> None:
    token, before = node.login("app"), node.clock.thread_calls
    connections = [Connection(node) for _ in range(3 * FIRST)]
    for number, connection in enumerate(connections):
        connection.channel.dataReceived(request("GET /leader", f"root:{number}"))
    node.clock.pump([0.025] * len(connections))
    codes = [next(received(it.transport.value())).code for it in connections]
    assert codes == [401] * FIRST + [429] * 2 * FIRST
    assert node.clock.thread_calls == before + FIRST
    # The answer must not reveal that a guess was right.
    assert log_in(node, "root", "root" + SUFFIX) == 429
    assert read(node, token) == 200
    node.clock.pump([0.1] * int(10 * LOGIN_INTERVAL_SECONDS))
    assert log_in(node, "root", "root" + SUFFIX) == 200


def test_outdated_tokens_do_not_lock_their_clients_out(node: EtcdNode) -> None:
    for token in ("hraftd1.0", "aToKenOfEtcd.12") * FIRST:
        assert read(node, token) == 401
    fields = {"name": "app", "password": "app" + SUFFIX}
    assert node.call("aToKenOfEtcd.12", "auth/authenticate", **fields).code == 200


def certificate_of(name: str) -> bytes:
    key, subject = (
        ed25519.Ed25519PrivateKey.generate(),
        x509.Name.from_rfc4514_string(name),
    )
    time = datetime(2027, 1, 1, tzinfo=UTC)
    builder = x509.CertificateBuilder(subject, subject, key.public_key(), 1, time, time)
    return builder.sign(key, None).public_bytes(Encoding.DER)


@pytest.mark.medium
@pytest.mark.parametrize(
    ("uses_common_names", "subject", "expected"),
    [
        (True, "CN=app", Code.OK),
        (True, "CN=stranger", Code.PERMISSION_DENIED),
        (True, "O=app", Code.PERMISSION_DENIED),
        (False, "CN=app", Code.INVALID_ARGUMENT),
    ],
)
def test_common_name_is_a_user_only_with_client_cert_auth(
    uses_common_names: bool, subject: str, expected: Code
) -> None:
    node = EtcdNode(uses_common_names=uses_common_names)
    node.add_user("app", ("READ", "k", ""))
    node.enable()
    client = Client(node)
    client.connection.transport.peer_certificate = certificate_of(subject)
    # The second call may take a shortcut.
    for _ in range(2):
        assert client.call("KV/Range", message((1, b"k"))).status[0] == expected
    # A token takes precedence.
    assert client.put(b"k", token=node.root).status[0] == Code.OK


def test_secrets_appear_in_no_log_error_status_or_metric() -> None:
    audited: list[str] = []
    node = EtcdNode(audit=AuditLog(audited.append, lambda: 0))
    with capturedLogs() as events:
        node.add_user("app")
        node.enable()
        token = node.login("app")
        answers = [
            node.call(token, "auth/user/add", name="x", password="x" + SUFFIX),
            node.call(None, "auth/authenticate", name="app" + SUFFIX, password="app"),
            node.call(None, "auth/authenticate", name="app", password="root" + SUFFIX),
            node.call(node.root, "auth/user/add", name=7, password="x" + SUFFIX),
            node.call(node.root, "auth/user/get", name="app"),
            node.ask("GET /key", user="app:root" + SUFFIX),
            node.ask("GET /key", "", f"Authorization: {token}0"),
            *(
                node.ask(f"GET {path}", "", f"Authorization: {node.root}")
                for path in ("/status", "/metrics", "/key")
            ),
        ]
    shown = [*audited, *map(formatEvent, events), *(str(it.body) for it in answers)]
    for secret in (SUFFIX, "$2a$", token, node.root):
        assert not [text for text in shown if secret in text]
    changes = [json.loads(line) for line in audited if "user/grant" in line]
    assert changes[0]["account"] == {"user": "app", "role": "app"}
    assert changes[0]["outcome"] == "done"
    assert '"user": "app"' in next(it for it in audited if '"status": 403' in it)


def test_accounts_have_a_size_limit_that_does_not_prevent_a_revocation(
    node: EtcdNode,
) -> None:
    def grant(key: bytes) -> int:
        fields = {"name": "app", "perm": {"key": b64(key)}}
        return node.call(node.root, "auth/role/grant", **fields).code

    third = MAX_BYTES // 3
    assert [grant(letter * third) for letter in (b"a", b"b", b"c")] == [200, 200, 400]
    node.manage("role/revoke", role="app", key=b64(b"a" * third))
    assert grant(b"c" * third) == 200


def test_calls_that_arrive_together_each_have_their_own_user(node: EtcdNode) -> None:
    client, app = Client(node), node.login("app")
    assert client.put(b"secret", token=node.root).status[0] == Code.OK
    expected = [
        (node.root, Code.OK),
        (node.root, Code.OK),
        (app, Code.PERMISSION_DENIED),
        (node.root, Code.OK),
        ("hraftd1.0", Code.UNAUTHENTICATED),
    ]
    calls = []
    for token, _ in expected:
        calls.append(client.begin("KV/Range", token=token))
        client.h2.send_data(calls[-1].id, framed(message((1, b"secret"))), True)
    client.settle()
    client.wait()
    assert [call.status[0] for call in calls] == [code for _, code in expected]
