"""The starts and the stalls, with few keys: what they time, and what they verify."""

from itertools import count
from threading import Event
from types import SimpleNamespace
from typing import TYPE_CHECKING

import pytest
from attrs import evolve

from benchmarks import stalls
from benchmarks.asking import Unanswered, ask
from benchmarks.loads import MEASUREMENTS
from benchmarks.measurements import Setting, Trial
from benchmarks.stalls import PrefixDelete, longest_write
from benchmarks.systems.hraftd import Hraftd
from tests.tools.processes import DEADLINE

if TYPE_CHECKING:
    from pathlib import Path

KEYS = 300


def test_longest_write_includes_its_failed_attempts(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Each attempt takes a second, and the second write succeeds at its third."""
    clock = SimpleNamespace(now=0, monotonic=lambda: clock.now)
    monkeypatch.setattr(stalls, "time", clock)
    attempts, finished = count(1), Event()

    def write() -> None:
        clock.now = next(attempts)
        if clock.now in (2, 3):
            raise Unanswered
        if clock.now == 5:
            finished.set()

    assert longest_write(write, lambda: finished.wait(DEADLINE)) == 3


@pytest.mark.release
@pytest.mark.parametrize(
    "name",
    ["restart", "stall-delete", "stall-etcd-delete", "stall-revoke", "stall-restore"],
)
def test_scenario_yields_all_of_its_figures(tmp_path: Path, name: str) -> None:
    scenario = evolve(MEASUREMENTS[name], keys=KEYS)
    figures = scenario.run(Hraftd(), Trial(1, tmp_path))
    assert figures.keys() == scenario.LABELS.keys()
    assert min(figures.values()) > 0


@pytest.mark.release
@pytest.mark.parametrize("name", ["stall-delete", "stall-revoke", "stall-restore"])
def test_stall_fails_if_the_operation_has_no_effect(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, name: str
) -> None:
    monkeypatch.setattr(stalls, "longest_write", lambda write, during: 0.0)
    with pytest.raises(ValueError, match="the operation had no effect"):
        evolve(MEASUREMENTS[name], keys=KEYS).run(Hraftd(), Trial(1, tmp_path))


@pytest.mark.release
def test_keys_of_a_prefix_delete_have_ttls_only_if_asked(tmp_path: Path) -> None:
    with Setting(nodes=1, keys=1).cluster(Hraftd(), Trial(1, tmp_path)) as cluster:
        port = cluster.until_led().http
        for has_ttl in (False, True):
            PrefixDelete("", "", (), KEYS, has_ttl).prepare(port)
            found = ask(port, "GET", f"/key?limit={KEYS}")["keys"]
            assert [bool(each.get("ttl")) for each in found] == [has_ttl] * KEYS
