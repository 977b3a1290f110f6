"""Calls are translated into the JSON API's requests, and get etcd's statuses."""

import gzip
import json
from random import Random

import pytest

from hraftd.common.steps import run_to_completion
from hraftd.node.etcd_api import protocol
from hraftd.node.etcd_api.grpc import messages
from hraftd.node.web.access.audit import AuditLog
from hraftd.server.requests.refusals import Refusal
from tests.etcd_api.grpc import Client, WithClient, framed, message, parse
from tests.tools.grpc_codes import Code
from tests.web import connect
from tests.web.secure import SECRET, Directory

#: The numbers of fields: in a response's header, in a key-value pair, and in the
#: responses to a range, a transaction, a call about a lease, and a login.
HEADER, REVISION = 1, 3
KEY, CREATE_REVISION, MOD_REVISION, VERSION, VALUE = 1, 2, 3, 4, 5
KVS, COUNT = 2, 4
SUCCEEDED, RESPONSES, RANGE_RESPONSE, TXN_RESPONSE = 2, 3, 1, 4
ID, TTL = 2, 3
TOKEN = 2

EVERYTHING = (1, b"\0"), (2, b"\0")


def put_operation(key, value):
    return message((2, message((1, key), (2, value))))


def with_one_number(kind, number, depth=2):
    """Yield a message of this kind for each integer field, including nested ones."""
    for field in protocol.MESSAGES[kind]:
        if field.kind.endswith("int64"):
            yield message((field.number, number))
        elif field.kind in protocol.MESSAGES and depth:
            for inner in with_one_number(field.kind, number, depth - 1):
                yield message((field.number, inner))


class CallTests(WithClient):
    def test_negative_lease_id_works_once_it_is_granted(self):
        lease, put = message((1, -5)), message((1, b"a"), (3, -5))
        call = self.client.call
        not_found = Code.NOT_FOUND, "etcdserver: requested lease not found"
        assert call("Lease/LeaseRevoke", lease).status == not_found
        assert call("KV/Put", put).status == not_found
        assert call("KV/Txn", message((2, message((2, put))))).status == not_found
        for method, ttl in (("KeepAlive", []), ("TimeToLive", [-1])):
            response = call(f"Lease/Lease{method}", lease).response
            assert (response[ID], response[TTL]) == ([-5], ttl)
        call("Lease/LeaseGrant", message((1, 60), (2, -5)))
        assert call("KV/Put", put).status[0] == Code.OK
        assert call("Lease/LeaseKeepAlive", lease).response[TTL] == [60]

    @pytest.mark.medium
    def test_no_number_gets_the_error_text_of_the_decoder(self):
        for name, method in protocol.METHODS.items():
            for number in (-1, 2**63 - 1):
                for request in with_one_number(method.request, number):
                    call = self.client.call(name, request)
                    said = f"{call.status} {call.data}"
                    assert "Expected" not in said, (name, request)

    def test_put_is_read_back_with_its_revision(self):
        [header] = self.client.put(b"a", b"\xff").response[HEADER]
        [revision] = parse(header)[REVISION]
        found = self.client.call("KV/Range", message((1, b"a"))).response
        [pair] = map(parse, found[KVS])
        assert pair == {
            KEY: [b"a"],
            CREATE_REVISION: [revision],
            MOD_REVISION: [revision],
            VERSION: [1],
            VALUE: [b"\xff"],
        }
        assert found[COUNT] == [1]
        self.assert_released()

    @pytest.mark.medium
    def test_large_transaction_and_its_large_nested_response_are_intact(self):
        pairs = [
            (b"k%04d" % n, b"v" * (9000 if n % 99 == 0 else 40)) for n in range(999)
        ]
        read = message((4, message((2, message((1, message(*EVERYTHING)))))))
        operations = [(2, put_operation(*pair)) for pair in pairs]
        txn = self.client.call("KV/Txn", message(*operations, (2, read))).response
        assert (txn[SUCCEEDED], len(txn[RESPONSES])) == ([1], len(pairs) + 1)
        [inner] = parse(parse(txn[RESPONSES][-1])[TXN_RESPONSE][0])[RESPONSES]
        found = map(parse, parse(parse(inner)[RANGE_RESPONSE][0])[KVS])
        assert [(pair[KEY][0], pair[VALUE][0]) for pair in found] == pairs
        self.assert_released()

    def test_errors_have_etcds_codes_and_texts(self):
        future = self.client.call("KV/Range", message((1, b"a"), (4, 999)))
        text = "etcdserver: mvcc: required revision is a future revision"
        assert future.status == (Code.OUT_OF_RANGE, text)
        revoked = self.client.call("Lease/LeaseRevoke", message((1, 7)))
        assert revoked.status == (
            Code.NOT_FOUND,
            "etcdserver: requested lease not found",
        )
        assert self.client.put(b"").status == (
            Code.INVALID_ARGUMENT,
            "etcdserver: key is not provided",
        )

    def test_other_methods_are_unimplemented_and_name_an_alternative(self):
        code, text = self.client.call("Auth/UserAdd").status
        assert (code, text.endswith("; use hraftd user")) == (Code.UNIMPLEMENTED, True)
        assert self.client.call("Maintenance/Hash").status[0] == Code.UNIMPLEMENTED

    def test_request_that_is_not_grpc_does_not_look_successful(self):
        call = self.client.call("KV/Range", content_type="text/plain")
        assert call.headers == {b":status": b"415"}

    def test_each_renewal_on_a_stream_gets_a_response(self):
        # Lease 7 gets a TTL of 60 seconds, and lease 8 does not exist.
        self.client.call("Lease/LeaseGrant", message((1, 60), (2, 7)))
        renewals = framed(message((1, 7))) * 99 + framed(message((1, 8)))
        stream = self.client.begin("Lease/LeaseKeepAlive")
        self.client.send(stream, renewals, is_last=True)
        ttls = [(each[ID], each[TTL]) for each in stream.messages]
        assert ttls == [([7], [60])] * 99 + [([8], [])]
        assert stream.status == (Code.OK, "")
        self.assert_released()

    @pytest.mark.medium
    def test_gzip_is_accepted_up_to_the_size_limit(self):
        def put(data):
            call = self.client.begin("KV/Put", grpc_encoding="gzip")
            return self.client.send(call, framed(data, is_compressed=True)).status[0]

        assert put(gzip.compress(message((1, b"a"), (2, bytes(99_000))))) == Code.OK
        # The limit is 8 MiB.
        assert put(gzip.compress(bytes(9 << 20))) == Code.RESOURCE_EXHAUSTED
        assert put(b"not gzip") == Code.INTERNAL

    def test_preface_may_arrive_one_byte_at_a_time(self):
        channel, transport = connect(self.site)
        for byte in b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n":
            channel.dataReceived(bytes([byte]))
        self.node.clock.advance(0)
        # The fourth byte of a frame is its type, and 4 stands for settings.
        assert transport.value()[3] == 4


class RightsTests(WithClient):
    def setUp(self):
        self.lines = []
        security = Directory(ann="write:etcd/key/a")
        self.start(security=security, audit=AuditLog(self.lines.append, int))

    def log_in(self, password):
        request = message((1, b"ann"), (2, password.encode()))
        return self.client.call("Auth/Authenticate", request)

    def test_token_has_its_users_rights_and_is_audited(self):
        token = self.log_in("ann" + SECRET).response[TOKEN][0].decode()
        assert self.client.put(b"a", token=token).status == (Code.OK, "")
        denied = self.client.put(b"b", token=token)
        assert denied.status == (
            Code.PERMISSION_DENIED,
            "etcdserver: permission denied",
        )
        audited = [json.loads(line) for line in self.lines]
        assert [(it["user"], it["request"], it["outcome"]) for it in audited] == [
            ("ann", "POST /v3/kv/put", "done"),
            ("ann", "POST /v3/kv/put", "refused"),
        ]

    def test_outdated_token_does_not_prevent_a_login(self):
        request = message((1, b"ann"), (2, f"ann{SECRET}".encode()))
        call = self.client.call("Auth/Authenticate", request, token="hraftd1.0")
        assert call.status == (Code.OK, "")

    def test_missing_or_wrong_credentials_get_the_errors_that_clients_expect(self):
        assert self.client.put(b"a").status == (
            Code.INVALID_ARGUMENT,
            "etcdserver: user name is empty",
        )
        wrong = self.client.put(b"a", token="Bearer wrong")
        assert wrong.status == (Code.UNAUTHENTICATED, "etcdserver: invalid auth token")
        assert self.log_in("wrong").status[1].startswith("etcdserver: authentication f")

    def test_large_message_of_a_stranger_is_refused_before_it_has_arrived(self):
        client = Client(self.node)
        call = client.send(client.begin("KV/Put"), framed(bytes(99_000))[:99])
        assert call.status == (Code.INVALID_ARGUMENT, "etcdserver: user name is empty")
        self.assert_released()


def test_decoding_in_slices_agrees_with_decoding_at_once(monkeypatch):
    """A damaged message may be refused, but must not raise any other error."""

    def transaction(rng, depth):
        operations = [
            message((4, transaction(rng, depth - 1)))
            if depth and rng.random() < 0.3
            else put_operation(b"k", rng.randbytes(rng.randrange(60)))
            for _ in range(rng.randrange(5))
        ]
        unknown = [(9, 5), (10, bytes(40))][: rng.randrange(3)]
        return message(*((rng.choice((2, 3)), each) for each in operations), *unknown)

    def decoded(data, slice_bytes):
        monkeypatch.setattr(messages, "SLICE_BYTES", slice_bytes)
        try:
            return run_to_completion(messages.decode("Txn", data, 10_000))
        except Refusal as refusal:
            return refusal.status

    rng = Random(1)
    for _ in range(300):
        data = transaction(rng, 3)
        whole = decoded(data, 1 << 20)
        assert isinstance(whole, dict)
        assert decoded(data, 30) == whole
        cut = data[: rng.randrange(len(data) + 1)]
        assert decoded(cut, 30) == decoded(cut, 1 << 20)
        noise = cut + rng.randbytes(50)
        assert isinstance(decoded(noise, 30), dict | int)
