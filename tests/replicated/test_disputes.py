"""Members whose copies differ without a majority stop answering, and no others do."""

import re
import subprocess
import sys
from contextlib import ExitStack
from dataclasses import dataclass, field
from uuid import uuid4

import pytest

from hraftd import Client
from hraftd.replicated import (
    Member,
    OutcomeUnknown,
    Remote,
    Unavailable,
    command,
    query,
)
from hraftd.replicated.journal import versions
from hraftd.replicated.runtime.disputes import PATIENCE_SECONDS
from hraftd.replicated.runtime.service import CHECKPOINT_SECONDS
from tests.replicated.virtual import VirtualMembers
from tests.tools.processes import DEADLINE, until

pytestmark = pytest.mark.medium


@dataclass
class Shop:
    orders: dict[str, str] = field(default_factory=dict)

    @command
    def order(self, item: str) -> str:
        number = str(uuid4())
        self.orders[number] = item
        return number

    @command
    def put(self, number: str) -> None:
        self.orders[number] = "tea"

    @query
    def numbers(self) -> list[str]:
        return [*self.orders]


@dataclass
class Edited(Shop):
    hraftd_name = "Shop"

    @command
    def order(self, item: str) -> str:
        self.orders[item] = item
        return item


def halted(cluster, names="abc"):
    def refuses(name):
        try:
            cluster.services[name].peek(len_of_orders)
        except Unavailable as error:
            return "uuid4()" in str(error)
        return False

    return "".join(it for it in names if it not in cluster.stopped and refuses(it))


def len_of_orders(shop):
    return len(shop.orders)


def corrupt(cluster, name):
    cluster.state(name).orders["wrong"] = name
    cluster.call("a", "put", "1")


@pytest.mark.parametrize("names", ["ab", "abc", "abcde"])
def test_command_with_uuid4_halts_every_member(names):
    cluster = VirtualMembers(Shop, names)
    cluster.call("a", "order", "tea")
    cluster.run(3)
    assert halted(cluster, names) == names
    for name in names:
        assert "choose a copy" in cluster.warnings(name)
        with pytest.raises(Unavailable, match="choose a copy"):
            cluster.call(name, "put", "1")
        refusals = []
        cluster.services[name].until_ready().addErrback(refusals.append)
        assert "choose a copy" in refusals[0].getErrorMessage()


@pytest.mark.parametrize("cls", [Shop, Edited])
@pytest.mark.parametrize("has_snapshot", [False, True])
def test_halt_outlasts_elections_and_restarts(tmp_path, cls, has_snapshot):
    cluster = VirtualMembers(Shop, trailing=1, markers=tmp_path)
    cluster.call("a", "order", "tea")
    cluster.run(3)
    for name in "abc" if has_snapshot else "":
        cluster.snapshot(name)
    cluster.lead("b")
    cluster.kill("c")
    cluster.restart("a", cls)
    assert halted(cluster, "ab") == "ab"
    cluster.restart("c", Shop)
    cluster.run(3)
    assert halted(cluster) == "abc"


def test_halt_ends_if_a_replay_makes_the_copies_equal(tmp_path):
    cluster = VirtualMembers(Shop, "ab", markers=tmp_path)
    corrupt(cluster, "b")
    cluster.until(lambda: halted(cluster, "ab") == "ab")
    cluster.restart("b", Shop)
    cluster.until(lambda: not halted(cluster, "ab"))
    cluster.call("b", "put", "2")
    assert not [*tmp_path.glob("*/*")]


def test_slow_voter_is_awaited_and_decides_the_matter():
    cluster = VirtualMembers(Shop)
    cluster.lead("a")
    cluster.pause("c")
    corrupt(cluster, "b")
    for _ in range(int(PATIENCE_SECONDS) - 1):
        cluster.run(1)
        assert not halted(cluster, "ab")
    cluster.resume("c")
    cluster.run(2 * PATIENCE_SECONDS)
    assert [*cluster.stopped] == ["b"]
    assert not halted(cluster)


def test_voter_that_is_down_halts_only_copies_that_differ():
    cluster = VirtualMembers(Shop)
    cluster.lead("a")
    cluster.kill("c")
    cluster.call("a", "put", "0")
    cluster.run(2 * PATIENCE_SECONDS)
    assert not halted(cluster, "ab")
    corrupt(cluster, "b")
    cluster.until(lambda: halted(cluster, "ab") == "ab")
    cluster.restart("c", Shop)
    cluster.until(lambda: "b" in cluster.stopped and not halted(cluster))
    cluster.call("a", "put", "2")


def test_member_halts_as_soon_as_it_applies_the_last_report():
    cluster = VirtualMembers(Shop, "ab")
    cluster.lead("a")
    cluster.services["b"]._timer.stopService()
    cluster.services["b"]._poll = lambda: None
    corrupt(cluster, "b")
    cluster.until(lambda: halted(cluster, "ab") == "ab")


def test_member_that_halts_while_it_is_cut_off_fails_its_calls_with_the_reason():
    cluster = VirtualMembers(Shop)
    cluster.lead("a")
    cluster.kill("c")
    corrupt(cluster, "b")
    cluster.until(lambda: cluster.warnings("b"))
    cluster.run(PATIENCE_SECONDS - 1)
    cluster.isolate("b")
    with pytest.raises((OutcomeUnknown, Unavailable), match="choose a copy"):
        cluster.call("b", "put", "2")
    failures = []
    cluster.services["b"].until_fresh().addErrback(failures.append)
    cluster.until(lambda: failures)
    assert "peek()" not in failures[0].getErrorMessage()


@pytest.mark.parametrize("news", [None, "calls", "another copy"])
def test_halted_follower_asks_for_one_checkpoint_if_it_has_news(news):
    """Its leader may not be halted, and then has no reason to ask."""
    cluster = VirtualMembers(Shop, "ab")
    cluster.lead("a")
    corrupt(cluster, "b")
    cluster.until(lambda: halted(cluster, "ab") == "ab")
    service = cluster.services["b"]
    checkpointer = service.replica.checkpointer
    before = checkpointer.begun
    if news == "calls":
        checkpointer.record_calls(1)
    elif news:
        service._checksum_reports.reset()
    assert service.is_disputed
    cluster.run(CHECKPOINT_SECONDS / 2)
    assert checkpointer.begun == before
    cluster.pause("a")
    cluster.run(CHECKPOINT_SECONDS * 3 / 4)
    cluster.resume("a")
    cluster.run(2 * CHECKPOINT_SECONDS)
    assert checkpointer.begun == before + bool(news)


@pytest.mark.parametrize("upgraded", ["class", "hraftd"])
def test_difference_between_two_versions_halts_nobody(monkeypatch, upgraded):
    cluster = VirtualMembers(Shop, "ab")
    if upgraded == "class":
        cluster.restart("b", Edited)
    else:
        monkeypatch.setattr(versions, "RELEASE", "hraftd 99.0.0")
    corrupt(cluster, "b")
    cluster.run(2 * PATIENCE_SECONDS)
    assert "differs from b's" in cluster.warnings("a")
    assert not halted(cluster, "ab")


def test_member_whose_keys_are_in_dispute_says_so():
    cluster = VirtualMembers(Shop, "ab")
    for name in "ab":
        cluster.machines[name].server.replica_checks.is_halted = True
    for name in "ab":
        with pytest.raises(Unavailable, match="the nodes' data differs"):
            cluster.call(name, "put", "1")


def start(stack, directory, name, *join, **options):
    ports = {"haddr": "127.0.0.1:0", "raddr": "127.0.0.1:0"}
    options |= {"id": name, "join": join, "timeout": DEADLINE}
    return stack.enter_context(Member(Shop, data=directory / name, **ports, **options))


def error_of(member):
    try:
        member.read(len_of_orders)
    except Unavailable as error:
        return str(error)
    return None


@pytest.mark.slow
def test_following_the_advice_keeps_the_chosen_copy(tmp_path):
    with ExitStack() as stack:
        first = start(stack, tmp_path, "a")
        members = [first, *(start(stack, tmp_path, it, first.address) for it in "bc")]
        configuration = lambda: first._node.server.configuration  # noqa: E731
        until(lambda: len(configuration().voters) == len(members), "all are voters")
        trusted = members[-1]
        number = trusted.call(Shop.order, "tea")
        with pytest.raises(Unavailable, match="uuid4"):
            first.wait(lambda _: False, DEADLINE)
        until(lambda: all(map(error_of, members)), "all members halt")
        with Remote(Shop, trusted.address, timeout=0.5) as remote:
            with pytest.raises(Unavailable, match="uuid4"):
                remote.read(Shop.numbers)
            with pytest.raises(Unavailable, match="uuid4"):
                remote.call(Shop.put, "1")
        with (
            Client(trusted.address, timeout=0.5) as client,
            pytest.raises(Unavailable, match="uuid4"),
        ):
            client.backup(len)

        given = {"FILE": str(tmp_path / "backup"), "ADDRESS": trusted.address}
        for line in re.findall("`(hraftd .*?)`", error_of(trusted)):
            words = [given.get(word, word) for word in line.split()]
            confirmation = ["--yes"] if "restore" in words else []
            subprocess.run([sys.executable, "-m", *words, *confirmation], check=True)
        until(lambda: not any(map(error_of, members)), "all members answer")
        first.call(Shop.put, "1")
        assert [it.read(Shop.numbers) for it in members] == [[number, "1"]] * 3
        assert not [*tmp_path.glob("*/*halted*")]


@pytest.mark.slow
def test_nonvoter_that_differs_halts_alone(tmp_path):
    with ExitStack() as stack:
        voter = start(stack, tmp_path, "a")
        number = voter.call(Shop.order, "tea")
        nonvoter = start(stack, tmp_path, "b", voter.address, nonvoter=True)
        until(lambda: "uuid4()" in (error_of(nonvoter) or ""), "the nonvoter halts")
        until(lambda: voter._service.problems(), "the voter has compared")
        assert voter.read(Shop.numbers) == [number]
