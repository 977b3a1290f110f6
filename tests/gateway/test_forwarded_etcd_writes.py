"""Forwarded etcd writes keep their own outcomes."""

from random import Random

import pytest

from hraftd.interfaces import ClientRequest
from hraftd.node.gateway.writes.outcomes import Written
from hraftd.node.kv.etcd.requests import Put
from tests.gateway.batching import PUTS, outcomes, submit
from tests.gateway.leader_changes import SOON, cluster, freeze, gateway, wake
from tests.tools.seeds import SEED


def test_writes_to_a_frozen_leader_are_unknown_and_not_resent() -> None:
    group = cluster()
    freeze(group, "a")
    writes = submit(gateway(group, "b"), PUTS)
    assert all(it.is_unknown for it in outcomes(group, writes))
    wake(group, "a")
    group.ticks(SOON)
    assert len(group.sent_by("b", ClientRequest)) == 1


@pytest.mark.medium
def test_outcomes_are_true_whenever_the_leader_changes() -> None:
    rng, group, writes = Random(SEED), cluster(), {}
    gateways = {name: gateway(group, name) for name in "abc"}
    frozen = None
    for turn in range(300):
        keys = [b"%d/%d" % (turn, n) for n in range(rng.randint(1, 4))]
        at = gateways[rng.choice([name for name in gateways if name != frozen])]
        submitted = submit(at, [Put(key, b"v") for key in keys])
        writes.update(zip(keys, submitted, strict=True))
        if frozen and rng.random() < 0.02:
            wake(group, frozen)
            frozen = None
        elif not frozen and rng.random() < 0.03:
            freeze(group, frozen := rng.choice("abc"))
        elif at.leads and rng.random() < 0.2:
            at.changes.transfer(None).addErrback(lambda _: None)
        group.ticks(rng.randrange(2))
    if frozen:
        wake(group, frozen)
    found = outcomes(group, writes.values())
    group.ticks(100)

    seen = set()
    for key, result in zip(writes, found, strict=True):
        index, line = group.stores["b"].stored(f"etcd/key/{key.decode()}") or (0, b"")
        # The second number in the line counts the writes of the key.
        assert not index or line.split()[1] == b"1"
        if isinstance(result, Written):
            assert result.index == index
        elif not result.is_unknown:
            assert not index
        seen.add(getattr(result, "status", 200))
    # A refused write is retried at the next leader, so a 503 is rare.
    assert seen >= {200, 504}
