"""Each conformance task of ``--whole`` completes rounds, and notices a bug."""

import os
from functools import partial

import pytest

from hraftd.simulator.runs import Result, run
from hraftd.simulator.whole.checks.promises import Promise
from hraftd.simulator.whole.schedule import WholeSchedule
from hraftd.simulator.whole.users.conformance import rounds, tasks

pytestmark = [
    pytest.mark.release,
    pytest.mark.skipif(os.name == "nt", reason="--whole needs POSIX"),
    pytest.mark.usefixtures("_keep_the_log"),
]

#: For each task, something in the product, and a wrong replacement for it.
BUGS = {
    "http_api": ("hraftd.node.web.key_responses.are_satisfied", lambda *_: True),
    "etcd_api": ("hraftd.node.kv.etcd.keys._has_filters", lambda _: False),
    "client": ("hraftd.client.keys.ttl_options", lambda *_, **__: {}),
    "coordination": ("hraftd.client.locking.targets.parse_holder", lambda _: ""),
    "monitoring": (
        "hraftd.node.web.access.origin_checks.is_from_page",
        lambda _: False,
    ),
}


def simulate(seed: int) -> Result:
    return run(partial(WholeSchedule, seconds=8, servers=1, only=[]), seed)


@pytest.mark.parametrize("name", tasks.TASKS)
def test_task_notices_a_bug(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    play, _ = tasks.TASKS[name]
    monkeypatch.setattr(tasks, "TASKS", {name: (play, 1.0)})
    monkeypatch.setattr(rounds, "_INTERVAL", 0.1)
    # A cluster that may be overloaded is never calm, which excuses most bugs.
    monkeypatch.setattr("hraftd.simulator.whole.small_limits._RARE_SHARE", 0)
    healthy = simulate(0)
    assert healthy.failure is None
    assert healthy.seen["Completed a conformance round"]
    monkeypatch.setattr(*BUGS[name])
    failures = (simulate(seed).failure or "" for seed in range(10))
    assert any(Promise.MANUAL.value in failure for failure in failures)
