"""
What a seed chooses: the faults, the operator's actions, and the users' tasks.

If everything were chosen independently, almost no schedule would have one fault for
long enough to judge every call, or the same disaster twice. So most plans have a
*theme*, which narrows the choices.

Some themes check a guarantee of their own. With ``planned work``, for example, restarts
may not fail a client that never retries.
"""

from __future__ import annotations

from math import inf
from typing import TYPE_CHECKING

from attrs import evolve, frozen

from hraftd.simulator.whole.faults import KINDS, FaultPlan
from hraftd.simulator.whole.machines import Moment
from hraftd.simulator.whole.operations.impairments import IMPAIRMENTS
from hraftd.simulator.whole.operations.operator import ACTIONS, RETIREMENTS, SLIPS
from hraftd.simulator.whole.small_limits import LASTING

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence
    from random import Random


TASKS = (
    *("crowds", "http", "poll", "leases", "locks"),
    *("etcd", "etcd crowds", "etcd poll", "etcd past"),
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
    #: Whether a user aims at nodes that start, change their role or do long work.
    aims_at_windows: bool
    #: Whether a user keeps loading new mirrors during writes.
    loads_mirrors: bool
    #: The share of the client's calls that are given up after a moment.
    impatience: float = 0.08
    #: The limits that are small in any case.
    small_limits: tuple[str, ...] = ()
    #: The probability that nodes take a snapshot every few entries.
    compaction_chance: float = 0.5
    #: The probability that the nodes host a replicated class.
    class_chance: float = 0.17
    #: Whether the nodes run with ``--inmem``, so that none may ever restart.
    is_in_memory: bool = False
    #: Whether users are at work. Their keys do not fit into a snapshot for etcd.
    has_users: bool = True
    #: Whether two more users share a lock, and reach the nodes through a load balancer.
    has_balancer: bool = False
    #: Whether the nodes have etcd's flags, and the operator only manages etcd's users.
    has_etcd_users: bool = False
    #: Whether the nodes are secure, and the operator only manages their users.
    has_secure_users: bool = False
    #: Whether a user keeps the lasting history of some keys, and checks it.
    keeps_history: bool = False

    @property
    def fills_quota(self) -> bool:
        """Whether the nodes get a small quota, for the operator to fill."""
        return "fill quota" in self.actions


def _some[T](rng: Random, choices: Iterable[T], share: float) -> tuple[T, ...]:
    return tuple(each for each in choices if rng.random() < share)


def choose_plan(rng: Random, only: Sequence[str] | None) -> Plan:
    """
    Choose a plan.

    :param only: a theme, or the only faults and actions; ``None`` for a random theme.
    """
    # These take most of a schedule, so only some themes add them.
    lengthy = *SLIPS, *RETIREMENTS, "start old disk", "restore volumes", *IMPAIRMENTS
    # These matter only beside the clients that never retry.
    planned = "overlap work", "retire leader"
    by_the_book = [action for action in ACTIONS if action not in lengthy + planned]
    # An older backup or copy would need an older version of the class.
    by_the_book.remove("upgrade class")
    # Restores are refused until it is done.
    by_the_book.remove("upgrade release")
    # A fault could keep the node from noticing that its address is useless.
    by_the_book.remove("start wrongly")
    # The conformance tasks, which most schedules should have, ignore the quota.
    by_the_book.remove("fill quota")
    # A flaw is corrected at a log index, which a recovery or a new cluster would reuse.
    by_the_book.remove("damage replica")
    # Its values would fit into any snapshot unless a limit is small.
    by_the_book.remove("exhaust disk")
    # Faults and other actions do the same.
    by_the_book.remove("restart")
    by_the_book.remove("renew member")
    plan = Plan(
        theme="anything",
        size=rng.choice((1, 3, 3, 3, 3, 3, 3, 5)),
        expects=rng.random() < 0.5,
        faults=FaultPlan(
            _some(rng, KINDS, rng.choice((0.1, 0.25, 0.5))),
            rate=rng.choice((0.1, 0.25, 0.7)),
            triggers=_some(rng, Moment, 0.3),
        ),
        actions=_some(rng, by_the_book, rng.choice((0.0, 0.15, 0.3))),
        operator_pause=rng.choice((0.5, 1.5, 3.0)),
        tasks=tuple(rng.sample(TASKS, rng.randint(1, 4))),
        user_pause=rng.choice((0.5, 1.0, 2.0)),
        is_bursty=rng.random() < 0.3,
        alerts=_some(rng, Moment, 0.4),
        aims_at_windows=rng.random() < 0.25,
        loads_mirrors=rng.random() < 0.15,
    )
    if only is None:
        only = rng.choices(list(THEMES), [weight for _, weight in THEMES.values()])
    theme = next((name for name in only if name in THEMES), None)
    if theme is None:
        kinds = tuple(kind for kind in KINDS if kind in only)
        actions = tuple(action for action in ACTIONS if action in only)
        plan = evolve(plan, faults=evolve(plan.faults, kinds=kinds), actions=actions)
        if "restore volumes" in actions:
            return _restored_volumes(plan, rng)
        is_drill = actions and not kinds and set(actions) <= set(IMPAIRMENTS)
        return _impaired_nodes(plan, rng, actions) if is_drill else plan
    narrow, _ = THEMES[theme]
    return narrow(evolve(plan, theme=theme), rng)


def _with_tasks(plan: Plan, tasks: Iterable[str]) -> tuple[str, ...]:
    """Return a theme's tasks and, to save CPU time, only one of the others."""
    return tuple(dict.fromkeys((*plan.tasks[:1], *tasks)))


def _crowded(plan: Plan, faults: FaultPlan) -> Plan:
    """Let faults strike several nodes with busy users and an idle operator."""
    return evolve(
        plan,
        size=max(plan.size, 3),
        faults=faults,
        actions=(),
        tasks=_with_tasks(plan, ["crowds"]),
        user_pause=0.5,
    )


def _anything(plan: Plan, rng: Random) -> Plan:
    """Keep the independent choices, and sometimes let old disks come back too."""
    if rng.random() < 0.7:
        return plan
    retirement = rng.choice(list(RETIREMENTS))
    return evolve(plan, actions=(*plan.actions, retirement, "start old disk"))


def _old_disks(plan: Plan, rng: Random) -> Plan:
    """Give a member's name to another disk, and let the old disk come back."""
    return evolve(
        plan,
        size=rng.choice((3, 3, 3, 4, 5, 5)),
        faults=evolve(
            plan.faults, durations=(0.1, 0.5, 2.0), limit=rng.choice((0, 2, 6))
        ),
        actions=(*rng.sample(list(RETIREMENTS), 2), "start old disk"),
        operator_pause=0.2,
        tasks=plan.tasks[:2],
    )


def _restored_volumes(plan: Plan, rng: Random) -> Plan:
    """Roll any disks back, without faults or users, so that their content is known."""
    return evolve(
        plan,
        size=rng.choice((2, 3, 3, 3, 4, 5)),
        faults=evolve(plan.faults, kinds=()),
        actions=("restore volumes",),
        operator_pause=0.2,
        class_chance=0,
        has_users=False,
    )


def _one_bad_node(plan: Plan, rng: Random) -> Plan:
    """Let one fault strike a settled cluster, and last until the end."""
    likely = "pause", "pause", "firewall", "firewall", "power cut", "partition"
    kind = rng.choice((*likely, *KINDS))
    faults = FaultPlan(
        (kind,), rate=2.0, triggers=(), durations=(inf,), not_before=4.0, limit=1
    )
    return evolve(
        plan,
        size=max(plan.size, 3),
        faults=faults,
        actions=(),
        tasks=_with_tasks(plan, _some(rng, ("http", "locks", "crowds", "mirror"), 0.5)),
        user_pause=min(plan.user_pause, 1.0),
    )


def _disasters(plan: Plan, rng: Random) -> Plan:
    """Repeat one or two of the actions that undo writes, sometimes with slips."""
    undoing = "restore", "replace cluster", "recover", "start from copy"
    actions = tuple(rng.sample(undoing, rng.randint(1, 2)))
    actions += _some(rng, SLIPS, 0.4)
    return evolve(plan, actions=actions, operator_pause=1.0)


def _interrupted_restores(plan: Plan, rng: Random) -> Plan:
    """Strike between two chunks of a backup that is being restored."""
    faults = FaultPlan(
        ("partition", "deaf leader", *_some(rng, KINDS, 0.1)),
        rate=0.01,
        triggers=(Moment.UPLOAD,),
        durations=(0.5, 2.0, inf, inf),
    )
    return evolve(plan, faults=faults, actions=("restore",), operator_pause=0.5)


def _lagging_nodes(plan: Plan, rng: Random) -> Plan:
    """Let nodes fall behind and leaders change, while users keep reading."""
    kinds = "slow link", "partition", *_some(rng, ("slow disk", "pause", "kill"), 0.4)
    return evolve(
        plan,
        size=max(plan.size, 3),
        faults=FaultPlan(kinds, rate=0.7, triggers=(), durations=(0.5, 2.0, 4.0)),
        actions=("transfer",),
        operator_pause=0.5,
        tasks=_with_tasks(plan, _some(rng, ("poll", "etcd poll", "watch"), 0.6)),
        user_pause=0.5,
        has_balancer=True,
    )


def _outages(plan: Plan, rng: Random) -> Plan:
    """Lose the majority again and again, while users give up on their calls."""
    kinds = "kill", *_some(rng, KINDS, 0.15)
    faults = FaultPlan(
        kinds, rate=1.5, triggers=(), durations=(0.5, 2.0), outage_chance=1.0
    )
    return evolve(_crowded(plan, faults), impatience=0.7)


def _forwarded_batches(plan: Plan, rng: Random) -> Plan:
    """Strike leaders while followers forward several of etcd's writes at once."""
    return evolve(_failovers(plan, rng), tasks=("etcd crowds",), class_chance=0)


def _shared_entries(plan: Plan, rng: Random) -> Plan:
    """Let etcd's writes share entries, across restarts, restores and recoveries."""
    return evolve(
        plan,
        faults=FaultPlan(("kill",), rate=0.2, triggers=(), durations=(0.1, 0.5)),
        actions=("take snapshot", "back up", rng.choice(("restore", "recover"))),
        operator_pause=1.0,
        tasks=_with_tasks(plan, ["etcd crowds", "etcd watch"]),
        user_pause=0.5,
    )


def _failovers(plan: Plan, rng: Random) -> Plan:
    """Strike leaders in the middle of a write, a transfer or their first moments."""
    moments = Moment.PROPOSAL, Moment.WRITE, Moment.HAND_OVER, Moment.ELECTION
    faults = FaultPlan(
        ("deaf leader", "kill", *_some(rng, ("split", "partition", "reset"), 0.5)),
        rate=0.01,
        triggers=tuple(rng.sample(moments, 3)),
        durations=(0.3, 1.0, 1.5),
        outage_chance=0.7,
        least_chance=0.15,
    )
    return evolve(
        plan,
        size=max(plan.size, 3),
        faults=faults,
        actions=("transfer",),
        operator_pause=rng.choice((0.5, 1.5)),
        tasks=plan.tasks[:1],
        user_pause=0.5,
        aims_at_windows=True,
        impatience=0.7,
        class_chance=0.5,
    )


def _power_cuts(plan: Plan, rng: Random) -> Plan:
    """Cut the power during syncs, and just after votes and acknowledgements."""
    syncs = Moment.LOG_SYNC, Moment.OTHER_SYNC
    others = "kill", "stop", "slow disk", "disk error", "damaged disk"
    likely = Moment.VOTE, Moment.WRITE, Moment.COMPACTION, *syncs
    faults = FaultPlan(
        ("power cut", "blackout", *_some(rng, others, 0.4)),
        rate=0.4,
        triggers=_some(rng, likely, 0.7) + plan.faults.triggers,
        durations=(0.1, 0.5, 1.0),
        outage_chance=1.0,
    )
    actions = _some(rng, ("take snapshot", "transfer", "add"), 0.6)
    return evolve(plan, faults=faults, actions=actions, user_pause=0.5)


def _interrupted_saves(plan: Plan, rng: Random) -> Plan:
    """Crash nodes in the middle of compactions, and of saves that replace data."""
    faults = FaultPlan(
        ("kill", "power cut", *_some(rng, ("blackout", "deaf leader"), 0.4)),
        rate=0.1,
        triggers=(Moment.REWRITE_SYNC, Moment.SNAPSHOT_CHUNK, Moment.LOG_SYNC),
        durations=(0.1, 0.5, 2.0),
        outage_chance=0.7,
    )
    plan = evolve(_crowded(plan, faults), actions=("take snapshot",))
    # Its watches have to resume on nodes that have restarted from a snapshot.
    plan = evolve(plan, tasks=_with_tasks(plan, ["crowds", "etcd past"]))
    limits = "chunk_keys", "discarded_rows", "discarded_snapshot_bytes"
    return evolve(plan, small_limits=limits, compaction_chance=1.0, user_pause=1.0)


def _overlaps(plan: Plan, rng: Random) -> Plan:
    """Aim requests at long commands, long reads and snapshots, with few faults."""
    return evolve(
        plan,
        faults=evolve(plan.faults, limit=rng.choice((0, 2))),
        actions=("take snapshot",),
        tasks=_with_tasks(plan, ["etcd"]),
        aims_at_windows=True,
        small_limits=("step_keys", "etcd_step_keys"),
    )


def _upgrades(plan: Plan, rng: Random) -> Plan:
    """Upgrade a replicated class while it is in use."""
    actions = "upgrade class", *_some(rng, ("take snapshot", "transfer", "add"), 0.3)
    faults = evolve(plan.faults, durations=(0.1, 0.5, 2.0))
    tasks = plan.tasks[:1]
    return evolve(plan, faults=faults, actions=actions, tasks=tasks, user_pause=1.0)


def _new_release(plan: Plan, rng: Random) -> Plan:
    """Upgrade the nodes while locks are held, and then restore a backup."""
    kinds = _some(rng, ("kill", "reset", "deaf leader"), 0.3)
    return evolve(
        plan,
        faults=FaultPlan(kinds, rate=0.1, triggers=(), durations=(0.1, 0.5)),
        actions=("upgrade release",),
        operator_pause=0.3,
        tasks=_with_tasks(plan, ["locks"]),
        user_pause=0.5,
    )


def _lock_holders(plan: Plan, rng: Random) -> Plan:
    """Delay the responses that a lock's holder is waiting for."""
    kinds = "paused user", *_some(rng, ("firewall", "pause", "kill"), 0.3)
    triggers = Moment.LOCK, Moment.RENEWAL
    faults = FaultPlan(kinds, rate=0.1, triggers=triggers, durations=(0.8, 1.5, 2.5))
    tasks = _with_tasks(plan, ["locks"])
    return evolve(plan, faults=faults, actions=(), tasks=tasks, user_pause=0.5)


def _formation(plan: Plan, rng: Random) -> Plan:
    """Strike while the cluster forms, and as soon as it has taken a write."""
    faults = FaultPlan(
        ("lost disk", *_some(rng, KINDS, 0.15)),
        rate=0.1,
        triggers=(Moment.FIRST_WRITE, *_some(rng, Moment, 0.2)),
    )
    return evolve(
        plan,
        size=max(plan.size, 3),
        expects=True,
        faults=faults,
        tasks=_with_tasks(plan, ["http"]),
        user_pause=0.5,
        alerts=(Moment.ELECTION, Moment.MEMBERSHIP),
    )


def _partitioned_after(moment: Moment, plan: Plan, seconds: float) -> Plan:
    """Let busy users cause an event, after which a partition strikes."""
    faults = FaultPlan(
        ("partition",),
        rate=0.01,
        triggers=(moment,),
        durations=(seconds,),
        outage_chance=0,
    )
    return _crowded(plan, faults)


def _long_commands(plan: Plan, _: Random) -> Plan:
    """Let a follower need a snapshot while it is in the middle of a command."""
    plan = _partitioned_after(Moment.LONG_COMMAND, plan, seconds=8.0)
    # The idle steps take CPU time.
    faults = evolve(plan.faults, limit=2)
    limits = "step_keys", "max_in_flight"
    return evolve(plan, faults=faults, small_limits=limits, compaction_chance=1.0)


def _split_batches(plan: Plan, _: Random) -> Plan:
    """Depose leaders that have replicated only some of the entries in a stored row."""
    plan = _partitioned_after(Moment.BATCH, plan, seconds=2.0)
    limits = "batch_keys", "max_append_bytes", "max_in_flight", "max_in_flight_bytes"
    return evolve(plan, is_bursty=True, small_limits=limits, compaction_chance=0.0)


def _late_attempts(plan: Plan, rng: Random) -> Plan:
    """Hold requests for longer than the cluster remembers idempotency keys."""
    faults = FaultPlan(
        ("stalled proxy", *_some(rng, ("kill", "pause"), 0.2)),
        rate=1.0,
        triggers=(),
        durations=(2.0, 4.0, 8.0),
        outage_chance=1.0,
    )
    table = rng.choice(("idempotency_keys", "idempotency_keys", "idempotency_bytes"))
    return evolve(
        plan,
        size=min(plan.size, 3),
        faults=faults,
        actions=(),
        tasks=plan.tasks[:1],
        user_pause=0.5,
        small_limits=(table, "segments"),
        class_chance=0.4,
    )


def _bad_disks(plan: Plan, rng: Random) -> Plan:
    """Let disks hang or fill up, with no other fault to excuse what nodes report."""
    return evolve(
        plan,
        size=max(plan.size, 3),
        faults=evolve(plan.faults, kinds=()),
        actions=("hang disk", *_some(rng, ["fill disks"], 0.3)),
        operator_pause=1.5,
    )


def _impaired_nodes(
    plan: Plan, rng: Random, kinds: Iterable[str] = IMPAIRMENTS
) -> Plan:
    """Impair a node for a long time, with no other fault to excuse what it does."""
    return evolve(
        plan,
        size=max(plan.size, 3),
        faults=evolve(plan.faults, kinds=()),
        actions=tuple(kinds),
        operator_pause=0.2,
        tasks=plan.tasks[:1],
        class_chance=0,
        has_users=rng.random() < 0.4,
    )


def _no_room(plan: Plan, rng: Random) -> Plan:
    """Leave a disk no room for entries or snapshots, while nodes restart."""
    return evolve(
        plan,
        size=max(plan.size, 3),
        faults=evolve(plan.faults, kinds=_some(rng, ("kill", "partition"), 0.3)),
        actions=("exhaust disk",),
        operator_pause=0.5,
        small_limits=("small_snapshot_bytes",),
        compaction_chance=1.0,
    )


def _full_quota(plan: Plan, rng: Random) -> Plan:
    """Fill a small quota again and again, while nodes restart and leaders change."""
    kinds = "kill", *_some(rng, KINDS, 0.15)
    tasks = _with_tasks(plan, _some(rng, ("locks", "leases", "etcd", "http"), 0.5))
    return evolve(
        plan,
        faults=evolve(plan.faults, kinds=kinds, durations=(0.1, 0.5, 2.0)),
        actions=("fill quota", "fill quota", *_some(rng, ["transfer"], 0.5)),
        operator_pause=0.5,
        # That task's writes are not in the history, which the check of refusals reads.
        tasks=tuple(task for task in tasks if task != "etcd past"),
    )


def _damaged_replicas(plan: Plan, rng: Random) -> Plan:
    """Damage a replica that then sends snapshots, amid restarts and elections."""
    kinds = _some(rng, ("kill", "power cut", "partition", "deaf leader"), 0.4)
    triggers = _some(rng, (Moment.SNAPSHOT, Moment.COMPACTION, Moment.ELECTION), 0.5)
    return evolve(
        plan,
        size=rng.choice((2, 3, 3, 3, 5)),
        faults=FaultPlan(kinds, rate=0.2, triggers=triggers, durations=(0.1, 0.5)),
        actions=("damage replica",),
        operator_pause=0.5,
        tasks=plan.tasks[:1],
        compaction_chance=1.0,
    )


def _in_memory(plan: Plan, rng: Random) -> Plan:
    """Run nodes without disks, which are removed before they come back."""
    kinds = "partition", *_some(rng, ("lost disk", "pause", "deaf leader"), 0.5)
    return evolve(
        plan,
        size=3,
        faults=FaultPlan(kinds, rate=0.4, triggers=(), durations=(0.5, 2.0, 4.0)),
        actions=("take snapshot", *_some(rng, ("transfer", "add", "restore"), 0.4)),
        small_limits=("memory_entries",),
        compaction_chance=0.8,
        is_in_memory=True,
    )


def _planned_work(plan: Plan, rng: Random) -> Plan:
    """Do routine work without any fault, beside clients that never retry."""
    others = "transfer", "take snapshot", "back up", "renew member", "retire leader"
    return evolve(
        plan,
        size=max(plan.size, rng.choice((3, 5))),
        faults=evolve(plan.faults, kinds=()),
        actions=("restart", "overlap work", *_some(rng, others, 0.6)),
        operator_pause=0.3,
        tasks=_with_tasks(plan, ["http without retries", "grpc without retries"]),
    )


def _wrong_starts(plan: Plan, _: Random) -> Plan:
    """Start nodes that must be refused, beside a healthy cluster."""
    faults = evolve(plan.faults, kinds=())
    return evolve(plan, faults=faults, actions=("start wrongly",), operator_pause=1.5)


def _etcd_users(plan: Plan, rng: Random) -> Plan:
    """Enable authentication and revoke rights, while nodes miss those changes."""
    kinds = "kill", "power cut", "pause", "partition", "partition", "slow disk"
    faults = FaultPlan(
        (*kinds, *_some(rng, ("blackout", "slow link", "reset", "deaf leader"), 0.3)),
        rate=rng.choice((0.3, 0.7)),
        triggers=_some(rng, (Moment.START, Moment.ELECTION, Moment.MEMBERSHIP), 0.2),
        durations=(0.1, 0.5, 2.0, 4.0),
        not_before=rng.choice((1.0, 3.0)),
        outage_chance=0.1,
    )
    return evolve(
        plan,
        size=3,
        faults=faults,
        actions=(),
        class_chance=0,
        has_users=False,
        has_etcd_users=True,
    )


def _secure_users(plan: Plan, rng: Random) -> Plan:
    """Remove the users of a secure cluster, while nodes miss those changes."""
    return evolve(_etcd_users(plan, rng), has_etcd_users=False, has_secure_users=True)


def _lasting_history(plan: Plan, rng: Random) -> Plan:
    """Keep a history during batches, long commands, snapshots or disasters."""
    themes = _forwarded_batches, _long_commands, _lagging_nodes, _failovers, _disasters
    plan = rng.choice(themes)(plan, rng)
    limits = *plan.small_limits, *_some(rng, LASTING, 0.3)
    return evolve(plan, keeps_history=True, small_limits=limits)


#: Each theme's function, and its relative frequency.
THEMES: dict[str, tuple[Callable[[Plan, Random], Plan], int]] = {
    "anything": (_anything, 6),
    "full quota": (_full_quota, 1),
    "one bad node": (_one_bad_node, 3),
    "disasters": (_disasters, 4),
    "old disks": (_old_disks, 4),
    "etcd users": (_etcd_users, 2),
    "planned work": (_planned_work, 1),
    "shared entries": (_shared_entries, 1),
    "restored volumes": (_restored_volumes, 3),
    "failovers": (_failovers, 4),
    "forwarded batches": (_forwarded_batches, 1),
    "lagging nodes": (_lagging_nodes, 2),
    "power cuts": (_power_cuts, 2),
    "interrupted saves": (_interrupted_saves, 1),
    "overlaps": (_overlaps, 2),
    "upgrades": (_upgrades, 1),
    "outages": (_outages, 1),
    "interrupted restores": (_interrupted_restores, 1),
    "lock holders": (_lock_holders, 1),
    "formation": (_formation, 1),
    "long commands": (_long_commands, 1),
    "split batches": (_split_batches, 1),
    "late attempts": (_late_attempts, 2),
    "bad disks": (_bad_disks, 1),
    "impaired nodes": (_impaired_nodes, 4),
    "no room": (_no_room, 1),
    "damaged replicas": (_damaged_replicas, 2),
    "in memory": (_in_memory, 1),
    "wrong starts": (_wrong_starts, 1),
    # Only on request, because a random theme would change every recorded seed.
    "new release": (_new_release, 0),
    "secure users": (_secure_users, 0),
    "lasting history": (_lasting_history, 0),
}
