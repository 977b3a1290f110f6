"""The internal limits that whole schedules shrink."""

from random import Random

from attrs import asdict

from hraftd.common.tuning import DEFAULT_TUNING, Tuning
from hraftd.simulator.whole.schedule import system_call_seconds
from hraftd.simulator.whole.small_limits import LASTING, choose_limits


def values_of(tuning: Tuning) -> dict[str, int]:
    values = asdict(tuning)
    return values.pop("shared") | values


def test_every_limit_is_small_in_some_schedules_and_real_in_others() -> None:
    rng = Random(1)
    runs = [values_of(choose_limits(rng).tuning(rng)) for _ in range(200)]
    for name, real in values_of(DEFAULT_TUNING).items():
        values = [run[name] for run in runs]
        if name == "comparison_ms":
            assert max(values) < real
        elif name in LASTING:
            # The theme that keeps a history chooses among these.
            assert set(values) == {real}
        elif name == "etcd_batches":
            assert len(runs) / 2 < sum(values) < len(runs)
        elif name == "bcrypt_cost":
            # This is no limit, and every simulated machine lowers it.
            assert set(values) == {real}
        else:
            assert min(values) < max(values) == real, name


def test_nodes_of_a_schedule_differ_only_in_limits_that_are_not_shared() -> None:
    rng = Random(1)
    schedules = [choose_limits(rng) for _ in range(50)]
    pairs = [(limits.tuning(rng), limits.tuning(rng)) for limits in schedules]
    assert all(one.shared == other.shared for one, other in pairs)
    assert any(one != other for one, other in pairs)


def test_tiny_pieces_of_responses_never_meet_slow_system_calls() -> None:
    rng, slow = Random(1), 1e-4
    schedules = [choose_limits(rng) for _ in range(200)]
    least_pieces = {
        limits.least("small_response_bytes")
        for limits in schedules
        if system_call_seconds(rng, limits) >= slow
    }
    assert least_pieces == {DEFAULT_TUNING.small_response_bytes}
