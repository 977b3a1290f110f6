"""Copies that differ raise an alarm, and a correct upgrade raises none."""

from dataclasses import dataclass
from itertools import product
from urllib.request import urlopen

import pytest
from twisted.logger import LogLevel, capturedLogs, formatEvent

from hraftd.replicated import Member, command, retired
from tests.replicated.virtual import VirtualMembers
from tests.tools.processes import DEADLINE, until

pytestmark = pytest.mark.medium


@dataclass
class Old:
    hraftd_name = "Account"
    balance: int = 0

    @command
    def pay(self, amount: int) -> None:
        self.balance -= amount


@dataclass
class New:
    hraftd_name = "Account"
    balance: int | None = 0

    @retired
    def pay(self, amount: int) -> None:
        self.balance -= amount

    @command
    def deposit(self, amount: int) -> None:
        self.balance += amount


def errors_in(events):
    return [formatEvent(it) for it in events if it["log_level"] >= LogLevel.error]


def diverge(cluster, balances):
    """Give the members these balances, and let them compare their copies."""
    for name, balance in balances.items():
        cluster.state(name).balance = balance
    cluster.call("a", "pay", 1)
    cluster.run(3)


def disputing(cluster, names):
    running = (name for name in names if name not in cluster.stopped)
    return {name for name in running if cluster.services[name].is_disputed}


@pytest.mark.parametrize("names", ["ab", "abc", "abcd"])
def test_copies_are_disputed_exactly_if_no_majority_agrees(names):
    for others in product(range(3), repeat=len(names) - 1):
        balances = [0, *others]
        if others != tuple(sorted(others)):
            continue
        cluster = VirtualMembers(Old, names)
        diverge(cluster, dict(zip(names, balances, strict=True)))
        has_majority = max(map(balances.count, balances)) > len(names) / 2
        assert disputing(cluster, names) == set("" if has_majority else names), balances


def test_former_agreement_of_an_absent_member_settles_no_dispute():
    cluster = VirtualMembers(Old)
    diverge(cluster, {})
    cluster.kill("c")
    cluster.run(2)
    with capturedLogs() as events:
        diverge(cluster, {"b": 7})
    assert disputing(cluster, "ab") == {"a", "b"}
    assert any("differs from b's" in error for error in errors_in(events))
    diverge(cluster, {"a": 7, "b": 7})
    assert not disputing(cluster, "ab")


@pytest.mark.slow
def test_metric_reports_disputed_copies():
    def start(name, *join):
        ports = {"haddr": "127.0.0.1:0", "raddr": "127.0.0.1:0"}
        return Member(Old, id=name, data=None, join=join, timeout=DEADLINE, **ports)

    def metric(member):
        with urlopen(f"http://{member.address}/metrics", timeout=DEADLINE) as response:
            lines = response.read().decode().splitlines()
        return [it for it in lines if it.startswith("hraftd_replicas_disputed ")]

    with start("a") as a, start("b", a.address) as b:
        b.call(Old.pay, 1)
        assert metric(a) == ["hraftd_replicas_disputed 0.0"]
        b._service.replica.state.balance = 7
        b.call(Old.pay, 1)
        until(lambda: metric(a) == ["hraftd_replicas_disputed 1.0"], "it is reported")


def test_correct_upgrade_logs_warnings_but_no_error():
    cluster = VirtualMembers(Old)
    with capturedLogs() as events:
        for name in "abc":
            cluster.stop(name)
            cluster.restart(name, New)
            if name != "c":
                cluster.call("c", "pay", 1)
            cluster.run(3)
    log_text = "\n".join(map(formatEvent, events))
    assert "do not delete the retired command" in log_text
    assert "cannot take a checkpoint" in log_text
    assert errors_in(events) == []
