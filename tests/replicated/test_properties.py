"""
The two rules of replicated classes, checked on generated classes, values and edits.

``python -m tests.replicated.test_properties COUNT [FIRST]`` checks many seeds, starting
from a fresh one unless ``FIRST`` is given.
"""

import sys
from collections import Counter
from contextlib import suppress
from copy import deepcopy
from random import Random

import pytest

from hraftd.common.tuning import Tuning
from hraftd.replicated import Failed, OutcomeUnknown
from hraftd.replicated.classes import Application
from tests.replicated.generated import Version, edit, flatten, random_type
from tests.replicated.virtual import VirtualMembers
from tests.tools.seeds import SEED, fresh_seed

#: Small values are split like large ones.
SMALL_PARTS = Tuning(part_items=3)


def check_storage(seed):
    """Check that a value is reported while its calls are kept, or is restored."""
    random = Random(f"{seed} storage")
    version = Version(random_type(random))
    mischief = random.choice([0, 0.003, 0.03])
    cluster = VirtualMembers(version.cls, "a", tuning=SMALL_PARTS)
    for _ in range(2):
        cluster.call("a", "plant", random.getrandbits(32), mischief)
    cluster.until_checkpoint()
    before, warnings = flatten(cluster.state("a")), cluster.warnings("a")
    assert mischief or not warnings
    cluster.snapshot("a")
    cluster.restart("a", version.cls)
    assert not cluster.stopped
    assert flatten(cluster.state("a")) == before
    return "reported" if warnings else "stored"


def check_upgrade(seed):
    """Check that an edit neither stops the other members nor loses data."""
    random = Random(f"{seed} upgrade")
    old = Version(random_type(random))
    item = deepcopy(old.item)
    name, is_safe = edit(item, random)
    new = Version(item, has_default=name == "default")
    Application(new.cls)
    cluster = VirtualMembers(old.cls, trailing=0, tuning=SMALL_PARTS)

    def put(member, version):
        note = {} if version is new and name == "default" else {"note": 1}
        cluster.call(member, "put", version.value(version.item, random), **note)

    for _ in range(random.randint(0, 3)):
        put("a", old)
    before = flatten(cluster.state("a"))
    if random.random() < 0.5:
        cluster.stop("c")
    cluster.restart("c", new.cls)
    for member, version in ("c", new), ("a", old), ("c", new):
        with suppress(Failed, OutcomeUnknown):
            put(member, version)
    cluster.until_checkpoint()
    if not cluster.stopped:
        # An old member catches up from the upgraded member's snapshot.
        cluster.lead("c")
        cluster.kill("b")
        cluster.restart("a", old.cls)
        cluster.lead("c")
        cluster.snapshot("c")
        cluster.restart("b", old.cls)
    assert cluster.stopped.keys() <= {"c"}, (name, cluster.stopped)
    assert flatten(cluster.state("a")) == flatten(cluster.state("b"))
    if cluster.stopped:
        assert not is_safe, (name, cluster.stopped)
        return f"{name}: refused"
    assert not any("differs" in cluster.warnings(member) for member in "abc")
    assert_nothing_lost(before, flatten(cluster.state("c")), old, name)
    if is_safe:
        for member in "ab":
            cluster.restart(member, new.cls)
        put("c", new)
        cluster.until_checkpoint()
        assert not cluster.stopped
        assert not any(map(cluster.warnings, "abc"))
    return f"{name}: accepted"


def assert_nothing_lost(before, after, old, name):
    for path, leaf in before.items():
        if path not in after and name == "remove field":
            assert leaf in default_leaves(old), path
        else:
            assert after.get(path) == leaf, (name, path)


def default_leaves(version):
    specs = version.item.walk()
    return {leaf for spec in specs for leaf in flatten(version.default(spec)).values()}


@pytest.mark.medium
@pytest.mark.parametrize("seed", range(SEED, SEED + 30))
def test_value_is_reported_or_survives_a_restart_exactly(seed):
    check_storage(seed)


@pytest.mark.medium
@pytest.mark.parametrize("seed", range(SEED, SEED + 15))
def test_edit_never_stops_members_that_were_not_upgraded(seed):
    check_upgrade(seed)


def main(count, first=None):
    first = fresh_seed() if first is None else first
    outcomes = Counter()
    for seed in range(first, first + count):
        for rule in check_storage, check_upgrade:
            try:
                outcomes[rule(seed)] += 1
            except Exception as error:
                outcomes["failed"] += 1
                print(f"{rule.__name__}({seed}) failed: {error!r:.400}", flush=True)
    print(f"{count} seeds from {first}, {outcomes['failed']} failures")
    for outcome, number in sorted(outcomes.items()):
        print(f"{number:6} {outcome}")
    return bool(outcomes["failed"])


if __name__ == "__main__":
    sys.exit(main(*map(int, sys.argv[1:])))
