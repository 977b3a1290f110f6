"""The checks of the HTTP/2 fuzzer, without ``atheris``."""

from random import Random

import pytest

from hraftd.node.etcd_api.grpc import http2
from tests.tools.seeds import SEED

from .http2 import check, seed_inputs
from .mutation import mutated

pytestmark = pytest.mark.slow


def test_seed_inputs_and_their_mutations_pass_the_checks() -> None:
    rng = Random(SEED)
    for data in seed_inputs():
        check(data)
        for _ in range(30):
            check(mutated(rng, data))


def test_header_block_that_grows_without_bound_is_detected(monkeypatch) -> None:
    monkeypatch.setattr(http2, "_MAX_BLOCK_BYTES", 1 << 30)
    with pytest.raises(AssertionError):
        list(map(check, seed_inputs()))
