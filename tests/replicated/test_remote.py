"""Remote calls to real members in this process."""

import asyncio
import decimal
import json
import sys
from contextlib import closing
from dataclasses import dataclass, field
from datetime import UTC, datetime
from decimal import Decimal
from http.client import HTTPConnection

import pytest

from hraftd.client import NotAllowed, NotAuthenticated, Refused, Unavailable
from hraftd.replicated import (
    AsyncRemote,
    Remote,
    RemoteError,
    command,
    query,
    retired,
)
from hraftd.replicated.exceptions import Raised, rebuild_exception
from hraftd.security.directory import make_directory
from hraftd.server.health import Health
from tests.replicated.bank import Bank
from tests.replicated.members import (
    members,
    post,
    snapshot,
    started,
    until_checkpoint,
    voters,
)
from tests.replicated.shop import (
    GiftOrder,
    NewShop,
    Order,
    OutOfStock,
    Overdrawn,
    Rejected,
    Shop,
    Voucher,
)
from tests.tools.processes import DEADLINE, until
from tests.tools.refusals import until_unavailable
from tests.tools.users import add_user
from tests.web import SLOW_HEADER

__all__ = ["members"]

TEA = '{"order": {"item": "tea"}}'


def post_until_answered(*arguments, **options):
    def answered():
        status, content = post(*arguments, **options)
        return status not in (503, 504) and (status, content)

    return until(answered, "a member responds")


@pytest.fixture(scope="module")
def member():
    with started(Shop) as member:
        member.wait(bool, DEADLINE)
        yield member


@pytest.fixture
def shop(member):
    with Remote(Shop, member.address, timeout=DEADLINE) as remote:
        yield remote


def count(member):
    return member.read(lambda shop: len(shop.orders))


@pytest.mark.medium
def test_arguments_and_results_have_their_annotated_types(member, shop):
    order = Order("é\n", Decimal("1.10"), b"\0\xff", datetime(2027, 1, 2, tzinfo=UTC))
    position = shop.call(Shop.order, order)
    assert position == count(member)
    assert shop.read(Shop.find, prefix="é") == [order]
    assert member.read(Shop.at, position - 1) == order


@pytest.mark.medium
def test_asyncio_caller(member):
    async def main():
        async with AsyncRemote(Shop, [member.address], timeout=DEADLINE) as shop:
            calls = [shop.call(Shop.order, Order("crowd")) for _ in range(100)]
            assert len(set(await asyncio.gather(*calls))) == 100
            with pytest.raises(IndexError):
                await shop.read(Shop.at, 10**6)
            return await shop.read(Shop.find, "crowd")

    assert len(asyncio.run(main())) == 100


@pytest.mark.medium
@pytest.mark.parametrize(
    ("how", "kind", "text"),
    [
        ("own", OutOfStock, "no more tea"),
        ("builtin", KeyError, "'k'"),
        ("errno", FileNotFoundError, "[Errno 2] gone"),
        ("file", FileNotFoundError, "[Errno 2] gone: 'a.txt'"),
        ("plain", Exception, "x"),
        ("bytes", ValueError, "b'abc'"),
        ("deep", ValueError, ""),
        ("library", decimal.InvalidOperation, "bad"),
        ("unencodable", ValueError, "(<object object"),
        ("unknown subclass", ValueError, "from a function"),
        ("unknown", RemoteError, "Local: from a function"),
        ("exit", RemoteError, "SystemExit: 3"),
        ("stop", RemoteError, "StopIteration: "),
        ("client's", RemoteError, "Unavailable: nothing has happened"),
    ],
)
def test_exception_reaches_the_caller(shop, how, kind, text):
    with pytest.raises(kind) as raised:
        shop.call(Shop.fail, how)
    assert type(raised.value) is kind
    assert str(raised.value).startswith(text)
    assert how != "own" or raised.value.left == [1, 2]


def test_exception_keeps_its_slots_and_stays_printable(shop):
    with pytest.raises(Overdrawn) as raised:
        shop.call(Shop.fail, "slots")
    assert repr(raised.value) == "Overdrawn(missing=5)"
    with pytest.raises(Rejected, match="rejected tea"):
        shop.call(Shop.fail, "object")


def test_private_fields_and_views_arrive(shop):
    assert shop.call(Shop.double, Voucher(250)) == Voucher(500)
    assert shop.read(Shop.prices) == [("tea", Decimal("1.5"))]
    assert shop.read(Shop.letters) == ["a", "b"]


@pytest.mark.medium
def test_number_of_values_is_limited_but_text_does_not_count(member, shop):
    shop.call(Shop.weigh, 1.0, '[{",' * 100_000)
    shop.call(Shop.weigh, 1.0, [""] * 9_990)
    with pytest.raises(ValueError, match="up to 10000 values"):
        shop.call(Shop.weigh, 1.0, [0] * 10_000)
    for item in ({}, ""):
        body = json.dumps({"grams": 1, "extra": [item] * 500_000})
        assert post(member, "/call/weigh", body)[1]["code"] == "too_large"


@pytest.mark.medium
def test_burst_of_queries_leaves_the_reactor_time_for_other_work():
    turns = []

    @dataclass
    class Slow:
        @query
        def work(self) -> int:
            # A timer runs only once the reactor has control again.
            reactor = member._thread.reactor
            reactor.callLater(0, turns.append, None)
            end = reactor.seconds() + 0.005
            while reactor.seconds() < end:
                pass
            return len(turns)

    async def main():
        async with AsyncRemote(Slow, member.address, timeout=DEADLINE) as slow:
            return await asyncio.gather(*(slow.read(Slow.work) for _ in range(30)))

    with started(Slow) as member:
        seen = asyncio.run(main())
    # A few queries may share a turn if other work has taken as long as they have.
    assert len(set(seen)) > len(seen) / 2


@pytest.mark.parametrize(
    "name", ["this:Error", "os:system", "builtins:SystemExit", "subprocess:Popen", ""]
)
def test_response_cannot_cause_an_import_or_name_anything_but_an_exception(name):
    raised = Raised("Error", "text", [name], ["exit 1"], {})
    assert type(rebuild_exception(raised, __name__)) is RemoteError
    assert "this" not in sys.modules


# A result may have 8 MiB.
@pytest.mark.parametrize("size", [0, 9 << 20], ids=["no JSON", "too large"])
def test_result_that_cannot_be_sent_says_that_the_command_has_run(member, shop, size):
    before = count(member)
    with pytest.raises(TypeError, match="has run, but its result cannot be sent"):
        shop.call(Shop.order_with_odd_result, size)
    assert count(member) == before + 1


@pytest.mark.medium
@pytest.mark.parametrize(
    ("call", "error"),
    [
        (lambda shop: shop.call(Shop.wipe), "not a command"),
        (lambda shop: shop.call(Shop.find), "not a command"),
        (lambda shop: shop.read(Shop.order, Order("")), "not a query"),
        (lambda shop: shop.read(lambda it: it.orders), "not a query"),
        (lambda shop: shop.call(Shop.order_either), "cannot return its type"),
        (lambda shop: shop.call_with_key(None, Shop.order, Order("")), "be a str"),
        (lambda shop: shop.call(Shop.order, "tea"), "argument order"),
        (lambda shop: shop.call(Shop.weigh, float("inf")), "JSON cannot"),
        (lambda shop: shop.call(Shop.weigh, 1.0, b"bytes"), "JSON cannot"),
        (lambda shop: shop.call(Shop.weigh, 1.0, {1: 2}), "JSON cannot"),
    ],
)
def test_mistake_is_found_before_anything_is_sent(call, error):
    with Remote(Shop, "127.0.0.1:1") as shop, pytest.raises(TypeError, match=error):
        call(shop)


@pytest.mark.medium
@pytest.mark.parametrize(
    ("path", "body", "status", "text"),
    [
        ("/call/wipe", "", 404, "no command 'wipe'"),
        ("/call/__init__", "", 404, "no command"),
        ("/call/find", "", 404, "no command"),
        ("/query/order", TEA, 404, "no query"),
        ("/call/order?class=Bank", TEA, 404, "replicates Shop, not 'Bank'"),
        ("/call/order?level=none", TEA, 400, "level"),
        ("/call/order?age=1", TEA, 400, "requires an Idempotency-Key"),
        ("/call/order?age=-1", TEA, 400, "age must be"),
        ("/call/order?age=nan", TEA, 400, "age must be"),
        ("/query/find?level=weak", "", 400, "must be linearizable or local"),
        ("/query/find?age=1", "", 400, "unknown query parameter"),
        ("/call/order", "", 400, "missing a required argument"),
        ("/call/order", "[]", 400, "JSON object"),
        ("/call/order", b'{"\xff": 1}', 400, "JSON object"),
        ("/call/order", '{"order": 1}', 400, "argument order"),
        ("/call/order", '{"order": {"item": "", "prize": 1}}', 400, "field 'prize'"),
        ("/call/order", '{"order": {"item": ""}, "x": 1}', 400, "no parameter 'x'"),
        ("/call/weigh", '{"grams": 1, "extra": 1' + "0" * 30 + "}", 400, "extra"),
        ("/call/weigh", '{"grams": 1, "extra": ' + "[" * 5000, 400, ""),
        ("/call/order", json.dumps({"order": {"item": "x" * 2**20}}), 413, "large"),
    ],
    ids=lambda value: repr(value)[:30],
)
@pytest.mark.parametrize(
    "headers", [{}, dict([SLOW_HEADER.split(": ")])], ids=["fast", "slow"]
)
def test_invalid_request_does_not_enter_the_log(
    member, path, body, status, text, headers
):
    remote_calls = member._service.replica.remote_calls
    before = count(member), len(remote_calls)
    answer = post(member, path, body, **headers)
    assert (answer[0], text in answer[1]["error"]) == (status, True), answer
    assert (count(member), len(remote_calls)) == before


def test_plain_http(member):
    before = count(member)
    assert post(member, "/call/order", TEA) == (200, {"result": before + 1})
    assert post(member, "/call/order", TEA) == (200, {"result": before + 2})
    status, content = post(member, "/query/at", '{"position": -1}')
    assert (status, content["result"]["item"]) == (200, "tea")
    status, content = post(member, "/call/fail", '{"how": "own"}')
    assert (status, content["code"]) == (422, "application_error")
    assert content["error"] == "OutOfStock: no more tea"
    assert content["exception"]["attributes"] == {"left": [1, 2]}


def test_idempotency_key_belongs_to_one_call(member):
    first = post(member, "/call/order", TEA, key="one")
    assert post(member, "/call/order", TEA, key="one") == first
    status, content = post(member, "/call/order", TEA.replace("tea", "ale"), key="one")
    assert (status, content["code"]) == (422, "idempotency_key_reused")
    assert count(member) == first[1]["result"]


def test_caller_chooses_the_idempotency_key(member, shop):
    async def repeat(key):
        async with AsyncRemote(Shop, member.address, timeout=DEADLINE) as other:
            return await other.call_with_key(key, Shop.order, order=Order("tea"))

    before, keys = count(member), ["own", '"own"', 'o\\"n', "x" * 128]
    first = [shop.call_with_key(key, Shop.order, Order("tea")) for key in keys]
    assert [asyncio.run(repeat(key)) for key in keys] == first
    with pytest.raises(Refused) as raised:
        shop.call_with_key("own", Shop.order, Order("ale"))
    assert raised.value.code == "idempotency_key_reused"
    assert post(member, "/call/fail", '{"how": "own"}', key="own")[1]["code"] == (
        "idempotency_key_reused"
    )
    assert count(member) == before + len(keys)


@pytest.mark.parametrize("key", ["", "a b", "é", "a\r\nb: c", "x" * 129])
def test_invalid_idempotency_key_is_refused_before_anything_is_sent(shop, key):
    with pytest.raises(ValueError, match="visible ASCII"):
        shop.call_with_key(key, Shop.order, Order("tea"))


@pytest.mark.slow
def test_removed_member_refuses_calls_and_queries(members):
    a = members.start(Shop, "a")
    b = members.start(Shop, "b", a, timeout=2)
    until(lambda: voters(a) == 2, "both are voters")
    assert post_until_answered(b, "/call/order", TEA)[0] == 200
    with closing(HTTPConnection(a.address, timeout=DEADLINE)) as connection:
        connection.request("DELETE", "/nodes/b?forward")
        assert connection.getresponse().status == 200
    for path, body in (("/query/at", '{"position": 0}'), ("/call/order", TEA)):
        status, content = post(b, path, body)
        assert (status, content["code"]) == (503, "not_member")
    with pytest.raises(Unavailable, match="this node was removed from the cluster"):
        b.read(bool)


@pytest.mark.slow
def test_call_runs_once_through_other_members_snapshots_and_restarts(members):
    a = members.start(Shop, "a", snapshot_trailing=1)
    b = members.start(Shop, "b", a)
    until(lambda: voters(a) == 2, "both are voters")
    first = post_until_answered(a, "/call/order", TEA, key="k")
    assert post_until_answered(b, "/call/order", TEA, key="k") == first
    until_checkpoint(a)
    snapshot(a)
    c = members.start(Shop, "c", a)
    until(lambda: voters(a) == 3, "all are voters")
    a = members.start(Shop, "a")
    for each in (c, a):
        assert post_until_answered(each, "/call/order", TEA, key="k") == first
        assert count(each) == 1


@pytest.mark.medium
def test_retry_gets_its_outcome_after_the_command_has_been_retired(members):
    @dataclass
    class ClosedShop(Shop):
        hraftd_name = "Shop"

        @retired
        def order(self, order: Order) -> int:
            self.orders.append(order)
            return len(self.orders)

    first = post_until_answered(members.start(Shop, "a"), "/call/order", TEA, key="k")
    member = members.start(ClosedShop, "a")
    assert post_until_answered(member, "/call/order", TEA, key="k") == first
    assert post(member, "/call/order", TEA, key="new")[1]["code"] == "method_not_found"


@pytest.mark.medium
def test_class_is_not_callable_unless_it_opts_in():
    @dataclass
    class Private(Shop):
        hraftd_remote = False

    for cls in (Bank, Private):
        with pytest.raises(TypeError, match="does not accept remote calls"):
            Remote(cls)
        with started(cls) as member:
            member.wait(bool, DEADLINE)
            for path in ("/call/clear_notes", "/call/order", "/query/find"):
                status, content = post(member, path)
                assert (status, content["code"]) == (404, "path_not_found")


@pytest.mark.medium
def test_class_without_queries_can_opt_in():
    @dataclass
    class OpenBank(Bank):
        hraftd_remote = True

    with started(OpenBank) as member, Remote(OpenBank, member.address) as bank:
        # Account a starts with 100.
        assert bank.call(Bank.move, "a", "b", 30) == {"a": 70, "b": 30}


def test_method_cannot_be_both_a_command_and_a_query():
    @dataclass
    class Both:
        items: list[int] = field(default_factory=list)

        @query
        @command
        def pop(self) -> int:
            return self.items.pop()

    with pytest.raises(TypeError, match="both a command and a query"):
        started(Both)


def test_newer_caller_is_told_what_the_member_lacks(member):
    before = count(member)
    with Remote(NewShop, member.address, timeout=DEADLINE) as shop:
        with pytest.raises(Refused, match="version of Shop has no command 'cancel'"):
            shop.call(NewShop.cancel)
        with pytest.raises(Refused, match="unknown or repeated field 'wrapping'"):
            shop.call(NewShop.order, GiftOrder("tea", wrapping="red"))
        with pytest.raises(TypeError, match="this program's version of the class"):
            shop.read(NewShop.find)
    assert count(member) == before


@pytest.mark.medium
def test_older_caller_keeps_working_after_safe_changes():
    with started(NewShop) as member, Remote(Shop, member.address) as shop:
        assert shop.call(Shop.order, Order("tea")) == 1
        assert shop.read(Shop.at, 0) == Order("tea")


@pytest.mark.slow
def test_call_waits_for_a_member_that_has_not_been_upgraded(members):
    new = members.start(NewShop, "a")
    old = members.start(Shop, "b", new)
    until(lambda: voters(new) == 2, "both are voters")
    until(lambda: "b" in new._service.replica.ledger.offers, "b has announced itself")
    with Remote(NewShop, [old.address, new.address], timeout=5) as shop:
        error = until_unavailable(
            lambda: shop.call(NewShop.cancel), "upgrade that member"
        )
        assert error.code == "member_outdated"
    with Remote(Shop, [new.address, old.address], timeout=DEADLINE) as shop:
        assert shop.read(Shop.letters) == ["a", "b"]


@pytest.mark.slow
def test_only_local_reads_work_without_a_majority(members):
    first = members.start(Shop, "a", timeout=2)
    members.start(Shop, "b", first)
    until(lambda: voters(first) == 2, "both are voters")
    members.stop("b")
    until(lambda: not first.leads, "the leader steps down")
    shop = Remote(Shop, first.address, timeout=1)
    with shop, pytest.raises(Unavailable, match='level="local" keeps working'):
        shop.read(Shop.find)
    with Remote(Shop, first.address, timeout=DEADLINE, level="local") as shop:
        assert shop.read(Shop.find) == []
    with pytest.raises(Unavailable, match=r"peek\(\) keeps working"):
        first.read(Shop.find)
    assert first.peek(Shop.find) == []
    assert post(first, "/query/find?level=weak")[0] == 400


def test_caller_refuses_an_unknown_level():
    with pytest.raises(ValueError, match="linearizable or local"):
        Remote(Shop, level="weak")


@pytest.mark.medium
def test_only_a_local_query_is_answered_by_a_member_that_cannot_catch_up(
    member, monkeypatch
):
    def until_fresh():
        raise Unavailable("cannot catch up")

    monkeypatch.setattr(member._service, "until_fresh", until_fresh)
    assert post(member, "/query/find")[1]["code"] == "no_leader"
    with Remote(Shop, member.address, timeout=DEADLINE, level="local") as shop:
        assert isinstance(shop.read(Shop.find), list)


@pytest.mark.medium
@pytest.mark.parametrize(
    ("level", "health", "code"),
    [
        ("local", {"is_suspect": True}, "stale"),
        ("linearizable", {"claim": "claimed"}, "stale"),
    ],
)
def test_member_whose_data_may_be_wrong_refuses_a_query_at_once(
    member, monkeypatch, level, health, code
):
    for name, value in health.items():
        monkeypatch.setattr(Health, name, value)
    assert post(member, f"/query/find?level={level}")[1]["code"] == code


@pytest.mark.medium
def test_call_without_a_leader_fails_without_an_unknown_outcome():
    joining = started(Shop, join=["127.0.0.1:1"])
    shop = Remote(Shop, joining.address, timeout=2)
    with joining, shop:
        until_unavailable(lambda: shop.call(Shop.order, Order("tea")))


@pytest.mark.slow
def test_secure_member_checks_rights_and_audits_commands(tmp_path):
    secure, audit = tmp_path / "secure", tmp_path / "audit.log"
    make_directory(secure)
    rights = {"all": "call", "buyer": "call:order", "keys": "write", "short": "call:or"}
    users = {name: add_user(secure, name, [right]) for name, right in rights.items()}

    def remote(name):
        user = name and f"{name}:{users[name]}"
        return Remote(Shop, member.address, ca=secure / "ca.pem", user=user)

    with started(Shop, secure=secure, audit_log=audit) as member:
        with remote("all") as shop:
            assert shop.call(Shop.order, Order("secret")) == 1
            assert len(shop.read(Shop.find)) == 1
            with pytest.raises(KeyError):
                shop.call(Shop.fail, "builtin")
        with remote("buyer") as shop:
            assert shop.call(Shop.order, Order("secret")) == 2
            with pytest.raises(NotAllowed, match="buyer is not allowed to call 'find'"):
                shop.read(Shop.find)
        for name in ("keys", "short", None):
            error = NotAllowed if name else NotAuthenticated
            with remote(name) as shop, pytest.raises(error):
                shop.call(Shop.order, Order("tea"))
        with Remote(Shop, member.address, secure=secure) as shop:
            assert len(shop.read(Shop.find)) == 2
    text = audit.read_text("ascii")
    lines = [json.loads(line) for line in text.splitlines()]
    fields = [
        (it["user"], it["request"], it["outcome"])
        for it in lines
        if it["status"] != 503
    ]
    assert fields == [
        ("all", "POST /call/order", "done"),
        ("all", "POST /call/fail", "raised"),
        ("buyer", "POST /call/order", "done"),
        ("buyer", "POST /query/find", "refused"),
        ("keys", "POST /call/order", "refused"),
        ("short", "POST /call/order", "refused"),
        (None, "POST /call/order", "refused"),
    ]
    assert "secret" not in text
