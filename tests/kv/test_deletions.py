"""The summary of old deletions hides none, and casts doubt on few other keys."""

from random import Random

import pytest

from hraftd.common.tuning import Tuning
from hraftd.node.kv.etcd.deletions import Deletions, summarise
from hraftd.node.kv.etcd.layout import name_of, span_of
from tests.tools.seeds import SEED

pytestmark = pytest.mark.medium


def test_churn_under_some_prefixes_does_not_concern_their_siblings():
    random, deletions = Random(SEED), Deletions(Tuning(deletion_bytes=40_000))
    prefixes = random.choices([b"/myapp/q/", b"/myapp/locks/", b"x"], k=3000)
    keys = [b"%b%x" % (prefix, random.getrandbits(64)) for prefix in prefixes]
    for index, key in enumerate(keys, 1):
        deletions.add([name_of(key)], index)
    assert deletions.is_complete(span_of(b"/myapp/config/", b"/myapp/config0"), 0)
    for before, key in enumerate(keys):
        span = span_of(key, b"")
        assert deletions.since(span, before) or not deletions.is_complete(span, before)
    # A range that contains a summarized prefix is in doubt too.
    assert not deletions.is_complete(span_of(b"/", b"0"), 0)


@pytest.mark.parametrize(
    ("most", "prefixes"), [(3, ["a", "b"]), (4, ["a", "b1", "b2", "b3"])]
)
def test_branch_may_use_the_prefixes_that_smaller_ones_leave(most, prefixes):
    deletions = [(name, 1) for name in ("a", "b1", "b2", "b3")]
    assert [*summarise(deletions, most)] == prefixes
