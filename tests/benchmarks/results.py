"""Made-up results of benchmarks."""

from typing import TYPE_CHECKING, Any

from benchmarks.load import BASELINE
from benchmarks.loads import GROUPS
from benchmarks.results import Results
from benchmarks.systems.hraftd import OTHER_CHECKOUT

if TYPE_CHECKING:
    from collections.abc import Sequence


def turn(
    measurement: str, contender: str, number: int = 1, **figures: Any
) -> dict[str, Any]:
    return {
        "measurement": measurement,
        "round": number,
        "contender": contender,
        "figures": figures,
    }


def results(*turns: dict[str, Any], problems: Sequence[str] = ()) -> Results:
    return Results(
        {
            "date": "2026-11-24",
            "machine": {
                "processor": "any",
                "cores": "2",
                "memory": "8 GB",
                "system": "Linux_6 *",
                "Python": "3.15.1",
            },
            "versions": {
                "hraftd": "0.4.0",
                "etcd": "3.5.1 (Go 1)",
                OTHER_CHECKOUT: "0.3.0",
            },
            "rounds": 3,
            "seconds": 1,
            "problems": list(problems),
            "turns": list(turns),
        }
    )


def everything() -> Results:
    """Return a run in which every contender has the same figures."""
    figures = {"rate": 1000.0, "cpu_us": 100.0, "failover_s": [1.0], "catch_up_s": 1.0}
    figures |= {"goodput": 80.0, "lost_leases": 0, "recovery_s": 0.1, "get_ms": 1.0}
    others = BASELINE, OTHER_CHECKOUT, "blocking"
    return results(
        *(
            turn(each.name, contender, **figures)
            for group in GROUPS.values()
            for each in group
            for contender in (*each.systems, *others)
        )
    )
