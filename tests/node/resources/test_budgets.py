"""The budgets for requests follow a node's memory."""

import pytest
from attrs import evolve

from hraftd.common.tuning import DEFAULT_TUNING
from hraftd.node.gateway.limits import Limits
from hraftd.node.node import Node
from hraftd.node.resources.budgets import fit_to_memory
from hraftd.node.resources.memory import MemoryLimit
from hraftd.node.resources.quota_limit import default_quota
from hraftd.node.system import System
from tests.node.startup import SETTINGS, QueueingReactor

MIB = 1 << 20


@pytest.mark.parametrize("memory", [512 * MIB, 768 * MIB, 1024 * MIB, 2048 * MIB])
def test_budgets_fit_beside_a_full_quota(memory: int) -> None:
    tuning = fit_to_memory(DEFAULT_TUNING, memory)
    requests = tuning.arriving_bytes + tuning.unparsed_bytes + tuning.pending_bytes
    assert 200 * MIB + default_quota(memory) + requests + tuning.output_bytes < memory


def test_calls_and_watches_fit_beside_a_full_quota() -> None:
    memory = 512 * MIB
    calls = watches = fit_to_memory(DEFAULT_TUNING, memory).stream_bytes
    assert 200 * MIB + default_quota(memory) + calls + watches < memory


@pytest.mark.parametrize("memory", [512 * MIB, 1024 * MIB, 2048 * MIB])
def test_loaded_log_is_a_fraction_of_the_quota(memory: int) -> None:
    loaded = fit_to_memory(DEFAULT_TUNING, memory).loaded_bytes
    assert loaded <= default_quota(memory) / 8


def test_largest_request_fits_however_little_memory_there_is() -> None:
    tuning = fit_to_memory(DEFAULT_TUNING, 100 * MIB)
    least = min(tuning.arriving_bytes, tuning.unparsed_bytes, tuning.pending_bytes)
    assert least >= Limits().max_body_bytes


def test_large_node_keeps_the_documented_budgets() -> None:
    documented = evolve(DEFAULT_TUNING, loaded_bytes=64 * MIB)
    assert fit_to_memory(DEFAULT_TUNING, 5 << 30) == documented


def test_node_applies_the_budgets_for_its_memory() -> None:
    system = System(memory_limit=lambda: MemoryLimit(512 * MIB, "the test"))
    node = Node(SETTINGS, QueueingReactor(), pytest.fail, system)
    node.startService()
    try:
        assert node.gateway.tuning == fit_to_memory(DEFAULT_TUNING, 512 * MIB)
    finally:
        node.stopService()
