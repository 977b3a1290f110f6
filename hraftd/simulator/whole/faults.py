"""
The faults that strike machines: at random times, and just after particular events.

Many bugs need a fault within a few milliseconds of something else, such as the first
write or a restore. Random times would rarely hit such a window.
"""

from __future__ import annotations

from itertools import permutations
from math import inf
from typing import TYPE_CHECKING

from attrs import define, field, frozen

from hraftd.simulator.whole.checks.damage import check_damage_is_noticed
from hraftd.simulator.whole.checks.promises import Promise
from hraftd.simulator.whole.cluster import Trouble
from hraftd.simulator.whole.machines import Moment
from hraftd.simulator.whole.situations import Situation
from hraftd.simulator.whole.system.disk import FAST

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence
    from random import Random

    from hraftd.simulator.whole.cluster import Cluster
    from hraftd.simulator.whole.machines import Machine, RunningNode
    from hraftd.simulator.whole.system.network import Link

#: Each kind is the name of a method of :class:`Faults`, with spaces for underscores.
KINDS = (
    *("kill", "stop", "power cut", "blackout", "lost disk", "pause", "paused user"),
    *("partition", "firewall", "reset", "slow link", "slow disk", "slow cpu"),
    *("disk error", "damaged disk", "deaf leader", "split", "stalled proxy"),
)

#: The probability that an event triggers a fault, for those that are not rare.
_CHANCES = {Moment.WRITE: 0.01, Moment.LOCK: 0.1, Moment.RENEWAL: 0.5}
_CHANCES |= {Moment.VOTE: 0.3, Moment.LOG_SYNC: 0.003, Moment.OTHER_SYNC: 0.03}
_CHANCES |= {Moment.LONG_COMMAND: 0.4, Moment.PROPOSAL: 0.01, Moment.LONG_READ: 0.05}
_CHANCES |= {Moment.REWRITE_SYNC: 0.1, Moment.SNAPSHOT_CHUNK: 0.05}

#: The special partitions that strike at once after an event, instead of any fault.
_PARTITIONS = {Moment.LONG_COMMAND: "slow command", Moment.BATCH: "deaf leader"}

#: The one-way cuts, and the events at which they hit the leader before any reply does.
_ONE_WAY = "deaf leader", "split"
_AWAITING_REPLIES = Moment.PROPOSAL, Moment.HAND_OVER, Moment.ELECTION

#: Seconds for which a slow command goes on once its node is reachable again.
_SLOW_COMMAND = 1.0

#: How many entries are assumed to reach a node late, after a partition has ended.
_IN_FLIGHT = 10

#: The faults that can strike in the middle of the disk's work.
_CRASHES = "kill", "power cut", "blackout"

#: Ends a fault.
type _Repair = "Callable[[], object]"


@frozen
class FaultPlan:
    kinds: tuple[str, ...]
    #: The mean number of faults per second that strike at random times.
    rate: float
    #: The events after which faults strike.
    triggers: tuple[Moment, ...]
    #: How many seconds a fault may last.
    durations: tuple[float, ...] = (0.1, 0.5, 2.0, 4.0, 8.0, inf)
    #: The time of the first fault that strikes at random, at the earliest.
    not_before: float = 0.0
    #: The maximum number of faults.
    limit: float = inf
    #: The probability that a fault strikes even if it leaves no healthy majority. Much
    #: is promised only while there is one.
    outage_chance: float = 0.3
    #: The least probability that an event triggers a fault.
    least_chance: float = 0.0


@define(eq=False)
class Faults:
    """The faults of one schedule."""

    _cluster: Cluster
    _rng: Random
    _plan: FaultPlan
    _active: dict[Trouble, _Repair] = field(factory=dict)
    #: How many more faults may begin.
    _remaining: float = 0

    def start(self) -> None:
        if self._plan.kinds:
            self._remaining = self._plan.limit
            self._cluster.listeners.append(self._after_event)
            self._cluster.world.at(self._plan.not_before, None, self._strike_later)

    def heal(self) -> None:
        """End all faults, and start no more."""
        self._remaining = 0
        for trouble in list(self._active):
            self._end(trouble)

    def _strike_later(self) -> None:
        delay = self._rng.expovariate(self._plan.rate)
        self._cluster.world.after(delay, None, self._strike_at_random)

    def _strike_at_random(self) -> None:
        members = self._cluster.members
        leaders = [one for one in members if one.running and one.running.leads]
        is_aimed = leaders and self._rng.random() < 0.6
        self._strike(self._rng.choice(leaders if is_aimed else members))
        if self._remaining:
            self._strike_later()

    def _after_event(self, moment: Moment, machine: Machine) -> None:
        rng = self._rng
        if moment not in self._plan.triggers:
            return
        if rng.random() < max(_CHANCES.get(moment, 0.6), self._plan.least_chance):
            if moment.is_sync:
                self._strike_during_sync(moment, machine)
                return
            if moment in _PARTITIONS:
                if "partition" in self._plan.kinds:
                    self._strike(machine, [_PARTITIONS[moment]])
                return
            cuts = [kind for kind in self._plan.kinds if kind in _ONE_WAY]
            if moment in _AWAITING_REPLIES and cuts and rng.random() < 0.8:
                self._strike(machine, cuts)
                return
            may_pause = moment is Moment.RENEWAL and "paused user" in self._plan.kinds
            if may_pause and rng.random() < 0.7:
                # The response is about to be sent.
                self._strike(machine, ["paused user"])
                return
            if rng.random() < 0.4:
                machine = rng.choice(self._cluster.members)
            delay = rng.choice((0.0, 0.002, 0.02)) * rng.random()
            self._cluster.world.after(delay, None, self._strike, machine)

    def _strike_during_sync(self, moment: Moment, machine: Machine) -> None:
        if kinds := [kind for kind in self._plan.kinds if kind in _CRASHES]:
            self._strike(machine, kinds)
        volume = machine.volume
        transcript = self._cluster.transcript
        if not volume.has_power:
            Situation.CUT_DURING_SYNC.count(transcript, machine.id)
        elif volume.is_frozen:
            Situation.KILL_DURING_SYNC.count(transcript, machine.id)
        if volume.is_frozen and moment is Moment.REWRITE_SYNC:
            Situation.CRASH_DURING_REWRITE.count(transcript, machine.id)

    def _strike(self, machine: Machine, kinds: Sequence[str] = ()) -> None:
        cluster = self._cluster
        rng = self._rng
        running = machine.running
        is_struck = any(trouble.machine is machine for trouble in self._active)
        if not self._remaining or running is None or is_struck:
            return
        if not cluster.can_spare_a_member and rng.random() > self._plan.outage_chance:
            return
        kind = rng.choice(kinds or self._plan.kinds)
        trouble = Trouble(machine)
        role = " (the leader)" if running.leads else ""
        repair = getattr(self, f"_{kind.replace(' ', '_')}")(machine, running, trouble)
        if repair is None:
            return
        cluster.transcript.count(kind, "*", f"{kind}: {machine.id}{role}")
        self._remaining -= 1
        trouble.is_slow = kind.startswith("slow")
        self._active[cluster.begin_trouble(trouble)] = repair
        cluster.world.after(rng.choice(self._plan.durations), None, self._end, trouble)

    def _end(self, trouble: Trouble) -> None:
        if (repair := self._active.pop(trouble, None)) is not None:
            victim = trouble.machine.id if trouble.machine else "a user"
            self._cluster.transcript.say("*", f"the fault of {victim} ends")
            repair()
            self._cluster.end_trouble(trouble)

    # Each of the following begins a fault, and returns the function that ends it, or
    # ``None`` if the fault is impossible now.

    def _kill(self, machine: Machine, *_: object) -> _Repair:
        machine.crash()
        return machine.restart

    def _stop(self, machine: Machine, running: RunningNode, _: Trouble) -> _Repair:
        def check() -> None:
            # A real process exits without waiting for a bad disk; see hraftd.cli.tap.
            is_excused = running.has_had_late_disk_since(began)
            if machine.running is running and not is_excused:
                details = f"{machine.id} has not stopped within {seconds:g} s"
                self._cluster.verdict.fail(Promise.CLEAN, details)

        began = self._cluster.world.now
        seconds = self._cluster.options.stop_seconds
        machine.stop()
        self._cluster.world.after(seconds + 0.1, None, check)
        # If it has not finished by then, its supervisor loses patience.
        return machine.restart

    def _power_cut(self, machine: Machine, *_: object) -> _Repair:
        cluster = self._cluster
        machine.cut_power()
        hosts = [each.host for each in cluster.machines]
        hosts += [client.host for client in cluster.clients]
        unblock = self._block((host, machine.host) for host in hosts)

        def power_on() -> None:
            unblock()
            machine.restart()

        return power_on

    def _blackout(self, machine: Machine, _: object, trouble: Trouble) -> _Repair:
        """Cut the power of a majority or of all members, whether they run or not."""
        cluster = self._cluster
        rng = self._rng
        others = [each for each in cluster.members if each is not machine]
        count = rng.choice((len(others), (len(others) + 1) // 2))
        repairs = [
            self._power_cut(one) for one in (machine, *rng.sample(others, count))
        ]
        trouble.machine = None
        # Little can be checked while it lasts.
        cluster.world.after(rng.choice((0.1, 0.5, 1.5)), None, self._end, trouble)
        return lambda: [power_on() for power_on in repairs]

    def _disk_error(self, machine: Machine, *_: object) -> _Repair:
        def repair() -> None:
            machine.has_disk_error = False
            if self._rng.random() < 0.5:
                machine.cut_power()
            machine.restart()

        machine.has_disk_error = True
        return repair

    def _damaged_disk(
        self, machine: Machine, running: RunningNode, _: Trouble
    ) -> _Repair | None:
        """Kill a node, and check that damage to copies of its files is noticed."""
        # After a power cut, damage at the end of the log can look like a torn write.
        if machine.volume.is_frozen or not running.node.running:
            return None
        machine.kill()
        for _attempt in range(3):
            check_damage_is_noticed(machine, self._rng)
        return machine.restart

    def _lost_disk(self, machine: Machine, *_: object) -> _Repair | None:
        cluster = self._cluster
        if not cluster.is_redundant or cluster.lost or machine not in cluster.members:
            return None
        machine.shut_down()
        if not cluster.options.is_in_memory:
            # The disk may turn up again.
            cluster.retired.append(cluster.copy_of(machine))
        machine.wipe()
        cluster.lost = machine
        # Only the operator can repair it.
        return lambda: None

    def _pause(self, _: Machine, running: RunningNode, __: Trouble) -> _Repair:
        world = self._cluster.world
        process = running.program.process
        world.pause(process)
        return lambda: world.resume(process)

    def _paused_user(self, _: Machine, __: object, trouble: Trouble) -> _Repair | None:
        cluster = self._cluster
        if cluster.availability.user_paused_until == inf:
            return None
        process = (cluster.renewing or self._rng.choice(cluster.clients)).process
        cluster.world.pause(process)
        trouble.machine = None
        cluster.availability.user_paused_until = inf

        def resume() -> None:
            cluster.world.resume(process)
            cluster.availability.user_paused_until = cluster.world.now

        return resume

    def _partition(self, machine: Machine, _: object, trouble: Trouble) -> _Repair:
        cluster = self._cluster
        rng = self._rng
        host = machine.host
        others = [each.host for each in cluster.members if each is not machine]
        match rng.choice(("members", "everyone", "one member", "one way")):
            case "everyone":
                others += [client.host for client in cluster.clients]
            case "one member":
                others = rng.sample(others, min(len(others), 1))
                trouble.bystanders = tuple(others)
            case "one way":
                return self._block((other, host) for other in others)
        return self._block(self._links(host, others))

    def _deaf_leader(
        self, machine: Machine, running: RunningNode, _: Trouble
    ) -> _Repair | None:
        """Drop all that the other members send to a leader."""
        if not running.leads:
            return None
        others = [each.host for each in self._cluster.members if each is not machine]
        return self._block((other, machine.host) for other in others)

    def _split(
        self, machine: Machine, running: RunningNode, trouble: Trouble
    ) -> _Repair | None:
        """Let a leader's last messages arrive, and then cut all members apart."""
        if (unblock := self._deaf_leader(machine, running, trouble)) is None:
            return None
        world = self._cluster.world
        repairs = [unblock]
        hosts = [each.host for each in self._cluster.members]

        def cut() -> None:
            if trouble in self._active:
                repairs.append(self._block(permutations(hosts, 2)))

        trouble.machine = None
        world.after(0.02, None, cut)
        # Little can be checked while it lasts.
        world.after(self._rng.choice((0.3, 1.5, 2.5)), None, self._end, trouble)
        return lambda: [repair() for repair in repairs]

    def _slow_command(
        self, machine: Machine, running: RunningNode, trouble: Trouble
    ) -> _Repair | None:
        """Keep a follower in a long command until it needs a snapshot and gets it."""
        if running.leads:
            return None
        cluster = self._cluster
        world = self._cluster.world
        others = [each.host for each in cluster.members if each is not machine]
        last_index = running.node.server.status().last_log_index
        undoing = [
            self._block(self._links(machine.host, others)),
            self._pause(machine, running, trouble),
        ]

        def reconnect() -> None:
            while undoing:
                undoing.pop()()

        def poll() -> None:
            runs = (one.running for one in cluster.members if one.running)
            statuses = [one.node.server.status() for one in runs if one.leads]
            if any(one.first_log_index > last_index + _IN_FLIGHT for one in statuses):
                reconnect()
                world.after(_SLOW_COMMAND, None, self._end, trouble)
            elif undoing:
                world.after(0.2, None, poll)

        def repair() -> None:
            reconnect()
            commands.until = -inf

        commands = running.long_work[Moment.LONG_COMMAND]
        commands.until = inf
        world.after(0.2, None, poll)
        return repair

    def _firewall(self, machine: Machine, *_: object) -> _Repair:
        """Make a node unreachable for clients only."""
        clients = [client.host for client in self._cluster.clients]
        return self._block(self._links(machine.host, clients))

    def _reset(self, machine: Machine, running: RunningNode, _: Trouble) -> _Repair:
        def reset() -> None:
            for endpoint in list(running.program.endpoints.values()):
                if self._rng.random() < 0.5:
                    endpoint.reset()

        reset()
        return reset

    def _stalled_proxy(
        self, _: Machine, running: RunningNode, trouble: Trouble
    ) -> _Repair:
        """Hold what some of a node's callers send on their present connections."""
        share = self._rng.choice((0.5, 1.0))
        senders = [
            endpoint.peer
            for endpoint in running.program.endpoints.values()
            if endpoint.peer is not None
            and endpoint.local in self._cluster.network.listeners
            and self._rng.random() < share
        ]
        for sender in senders:
            sender.hold()
        # A leader stays in office, although some followers cannot forward to it.
        trouble.machine = None

        def release() -> None:
            for sender in senders:
                sender.release()

        return release

    def _slow_link(self, machine: Machine, *_: object) -> _Repair:
        cluster = self._cluster
        delays = self._cluster.network.delays
        others = [each.host for each in cluster.members if each is not machine]
        if self._rng.random() < 0.5:
            others += [client.host for client in cluster.clients]
        links = self._links(machine.host, others)
        delays.update(dict.fromkeys(links, self._rng.choice((0.02, 0.1, 0.3))))
        return lambda: delays.update(dict.fromkeys(links, 0.0))

    def _slow_disk(self, _: Machine, running: RunningNode, __: Trouble) -> _Repair:
        disk = running.storage.disk
        disk.slowest = self._rng.choice((0.05, 0.5, 3.0))
        return lambda: setattr(disk, "slowest", FAST)

    def _slow_cpu(self, _: Machine, running: RunningNode, __: Trouble) -> _Repair:
        program = running.program
        usual = running.program.cost
        program.cost = 0.001
        return lambda: setattr(program, "cost", usual)

    @staticmethod
    def _links(host: str, others: Iterable[str]) -> list[Link]:
        return [link for other in others for link in ((host, other), (other, host))]

    def _block(self, links: Iterable[Link]) -> _Repair:
        network = self._cluster.network
        blocked = list(links)
        for link in blocked:
            network.block(link)

        def unblock() -> None:
            for link in blocked:
                network.unblock(link)

        return unblock
