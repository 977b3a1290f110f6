"""
What a seed chooses: the faults, the operator's actions, and the users' tasks.

If everything were chosen independently, almost no schedule would have one fault for
long enough to judge every call, or the same disaster twice. So most plans have a
*theme*, which narrows the choices.
"""

from __future__ import annotations

from math import inf
from typing import TYPE_CHECKING, TypeVar

from attrs import evolve, frozen

from hraftd.simulator.whole.faults import KINDS, FaultPlan
from hraftd.simulator.whole.machines import Moment
from hraftd.simulator.whole.operations.operator import ACTIONS

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence
    from random import Random

_T = TypeVar("_T")

TASKS = (
    *("crowds", "http", "poll", "etcd", "leases", "locks"),
    *("watch", "mirror", "etcd watch"),
)


@frozen
class Plan:
    theme: str
    #: The initial number of nodes, and whether they start with ``--expect``.
    size: int
    expects: bool
    faults: FaultPlan
    actions: tuple[str, ...]
    #: The mean number of seconds between two of the operator's actions.
    operator_pause: float
    #: What each user does, besides reading and writing through its client.
    tasks: tuple[str, ...]
    #: See :class:`~hraftd.simulator.whole.users.user.User`.
    user_pause: float
    is_bursty: bool
    #: The events after which all users act at once.
    alerts: tuple[Moment, ...]


def _some(rng: Random, choices: Iterable[_T], share: float) -> tuple[_T, ...]:
    return tuple(each for each in choices if rng.random() < share)


def choose_plan(rng: Random, only: Sequence[str] | None) -> Plan:
    """Choose a plan, with ``only`` these faults and actions unless that is ``None``."""
    plan = Plan(
        theme="anything",
        size=rng.choice((1, 3, 3, 3, 3, 3, 3, 5)),
        expects=rng.random() < 0.5,
        faults=FaultPlan(
            _some(rng, KINDS, rng.choice((0.1, 0.25, 0.5))),
            rate=rng.choice((0.1, 0.25, 0.7)),
            triggers=_some(rng, Moment, 0.3),
        ),
        actions=_some(rng, ACTIONS, rng.choice((0.0, 0.15, 0.3))),
        operator_pause=rng.choice((0.5, 1.5, 3.0)),
        tasks=_some(rng, TASKS, 0.3),
        user_pause=rng.choice((0.5, 1.0, 2.0)),
        is_bursty=rng.random() < 0.3,
        alerts=_some(rng, Moment, 0.4),
    )
    if only is not None:
        kinds = tuple(kind for kind in KINDS if kind in only)
        actions = tuple(action for action in ACTIONS if action in only)
        return evolve(plan, faults=evolve(plan.faults, kinds=kinds), actions=actions)
    themes = _anything, _one_bad_node, _disasters, _formation
    [theme] = rng.choices(themes, (4, 3, 2, 1))
    return theme(plan, rng)


def _anything(plan: Plan, _: Random) -> Plan:
    return plan


def _one_bad_node(plan: Plan, rng: Random) -> Plan:
    """Let one fault strike a settled cluster, and last until the end."""
    kind = rng.choice(("pause", "pause", "firewall", "firewall", "power cut", *KINDS))
    faults = FaultPlan(
        (kind,), rate=2.0, triggers=(), durations=(inf,), not_before=4.0, limit=1
    )
    tasks = (*plan.tasks, *_some(rng, ("http", "locks", "crowds"), 0.5))
    return evolve(
        plan,
        theme="one bad node",
        size=max(plan.size, 3),
        faults=faults,
        actions=(),
        tasks=tuple(dict.fromkeys(tasks)),
        user_pause=min(plan.user_pause, 1.0),
    )


def _disasters(plan: Plan, rng: Random) -> Plan:
    """Repeat one or two of the actions that undo writes."""
    undoing = "restore", "replace cluster", "recover", "start from copy"
    actions = tuple(rng.sample(undoing, rng.randint(1, 2)))
    return evolve(plan, theme="disasters", actions=actions, operator_pause=1.0)


def _formation(plan: Plan, rng: Random) -> Plan:
    """Strike while the cluster forms, and as soon as it has taken a write."""
    faults = FaultPlan(
        ("lost disk", *_some(rng, KINDS, 0.15)),
        rate=0.1,
        triggers=(Moment.FIRST_WRITE, *_some(rng, Moment, 0.2)),
    )
    return evolve(
        plan,
        theme="formation",
        size=max(plan.size, 3),
        expects=True,
        faults=faults,
        user_pause=0.5,
    )
