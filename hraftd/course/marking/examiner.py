"""
Looks for a history that breaks a rule, and shortens it until each event matters.

The scripts come first. Most of the random histories then continue an earlier one, from
the situation that has been seen least.
"""

import shlex
import sys
from collections import Counter
from collections.abc import Callable, Iterator
from random import Random

from attrs import define, evolve, field, frozen

from hraftd.course.judging.rules import (
    COMMIT_RULE_STEP,
    MEMBERSHIP_STEP,
    REPLICATION_STEP,
    SNAPSHOT_STEP,
    Broken,
)
from hraftd.course.judging.turns import Event
from hraftd.course.marking.cluster import Cluster
from hraftd.course.marking.faults import Faults, Phase, Situation
from hraftd.course.marking.progress import PATIENCE, Calm
from hraftd.course.marking.scripts import SCRIPTS
from hraftd.course.program import Program

STEPS = {
    1: "elect a leader",
    2: "replicate commands",
    3: "change leaders, and repair logs",
    4: "commit safely (figure 8)",
    5: "survive crashes",
    6: "answer reads",
    7: "compact the log",
    8: "add and remove servers",
}

#: How many histories a step has by default.
HISTORIES = 300
#: How many phases each of them adds.
_PHASES = 3

#: A path of up to this many phases replaces an older one, which may be a dead end.
_SHORT_PATH = 3

#: The later steps have too many situations to pursue each along a path of any length.
_LONG_PATH = 4

#: The first histories look for a guess that does harm, which is the better lesson.
_LENIENT_HISTORIES = 30

#: Stories with three servers are easier to follow, so the first histories have three.
_SMALL_HISTORIES = 16
#: The chance that a later history has five servers.
_FIVE_SERVERS_CHANCE = 0.8

#: One in this many histories starts afresh.
_FRESH_PERIOD = 4
#: One in this many ends with a calm.
_CALM_PERIOD = 7

#: The chance that one server is cut off throughout a calm.
_LEAVE_CHANCE = 0.5

#: How many turns may be replayed to shorten one history.
_SHRINK_TURNS = 60_000

#: A calm waits for only this many timeouts then, or it would use up those turns.
_SHRINK_PATIENCE = 6

#: A history of up to this many events is short.
_SHORT_HISTORY = 40
#: In a short history, a stretch of this many events is tried at every position.
_SHORT_STRETCH = 4


@define
class Run:
    """One history: faults, and then perhaps a calm."""

    program: Program
    step: int
    seed: int
    is_strict: bool
    patience: int = PATIENCE
    cluster: Cluster = field(init=False)
    broken: Broken | None = field(init=False, default=None)
    #: The number of turns before the calm, if the cluster made no progress in it.
    calm_start: int | None = field(init=False, default=None)

    @property
    def events(self) -> list[Event]:
        """The events after the servers have started, and before a calm that failed."""
        turns = self.cluster.turns[len(self.cluster.names) : self.calm_start]
        return [turn.event for turn in turns]

    def new_cluster(self) -> Cluster:
        return Cluster(self.program, self.step, self.seed, self.is_strict)

    def play(self, play_faults: Callable[[Cluster], None], has_calm: bool) -> Run:
        """Play the history on a new cluster, until it ends or breaks a rule."""
        cluster = self.cluster = self.new_cluster()
        try:
            with self.program.captured():
                for name in cluster.names:
                    cluster.play(Event("start", name))
                play_faults(cluster)
                calm_start = len(cluster.turns)
                if has_calm:
                    Calm(cluster, self.patience).play()
        except Broken as broken:
            is_untaught = broken.rule == "figure 8" and self.step < COMMIT_RULE_STEP
            self.broken = None if is_untaught else broken
            self.calm_start = calm_start if broken.rule == "progress" else None
        return self

    def replay(self, events: list[Event], patience: int = PATIENCE) -> Run:
        """Return a new run of the same cluster, with these events as its faults."""

        def play_events(cluster: Cluster) -> None:
            for event in events:
                cluster.play(event)

        run = evolve(self, patience=patience)
        return run.play(play_events, has_calm=self.calm_start is not None)


@frozen
class _Path:
    """A cluster's seed, and the phases that bring one server into a situation."""

    seed: int
    phases: list[Phase]
    server: str | None


class Examiner:
    """Marks one step of a program."""

    def __init__(self, program: Program, step: int, seed: int = 0) -> None:
        """:param seed: chooses the random histories, and the servers' timeouts."""
        self._program = program
        self._step = step
        self._random = Random(f"{step} {seed}" if seed else step)
        #: The seeds of the clusters begin with this even number.
        self._first_seed = 2 * HISTORIES * seed
        self.remarks: set[str] = set()
        #: How often each situation has occurred, and the latest short path to it.
        self._seen = Counter[Situation]()
        self._paths: dict[Situation, _Path] = {}

    def mark(self, histories: int = HISTORIES) -> Run | None:
        """Return a short history that breaks a rule, or ``None`` if there is none."""
        for run in self._play_scripts():
            self._collect_remarks(run.cluster)
            if run.broken:
                _check_repeatable(run)
                return _shrink(run)
        for number in range(histories):
            run = self._explore(number)
            self._collect_remarks(run.cluster)
            # A real clock may advance enough to matter only during a calm.
            is_first_calm = number + 1 == _CALM_PERIOD
            if run.broken or number == 0 or is_first_calm:
                _check_repeatable(run)
            if run.broken:
                return _shrink(run)
        return None

    def _play_scripts(self) -> Iterator[Run]:
        """Play the scripts of this step and of earlier ones."""
        for script in SCRIPTS:
            # With four founders, a script for five servers would make no sense.
            is_cast_changed = script.step < MEMBERSHIP_STEP <= self._step
            if script.step <= self._step and not (script.is_large and is_cast_changed):
                seed = self._first_seed + script.is_large
                run = Run(self._program, self._step, seed, is_strict=True)
                yield run.play(script.play, has_calm=script.step >= SNAPSHOT_STEP)

    def _collect_remarks(self, cluster: Cluster) -> None:
        """Keep a history's remarks, each with its method if the student has that."""
        if not cluster.judge.counts_ticks:
            for text, method in cluster.judge.remarks:
                has_method = hasattr(cluster.machines["a"].server, method)
                self.remarks.add(f"{text} ({method})" if has_method else text)

    def _choose_path(self, number: int) -> _Path:
        """Return the path to the rarest situation, or the start of a new cluster."""
        may_have_five = number >= _SMALL_HISTORIES
        has_five = may_have_five and self._random.random() < _FIVE_SERVERS_CHANCE
        if number % _FRESH_PERIOD == 0 or not self._paths:
            seed = 2 * number + 1 if has_five else 2 * number
            return _Path(self._first_seed + seed, phases=[], server=None)
        rarest = min(self._paths, key=lambda situation: self._seen[situation])
        return self._paths[rarest]

    def _explore(self, number: int) -> Run:
        """Play a history that follows a path, and continues with random phases."""
        path = self._choose_path(number)
        random = self._random
        new = [Phase(random.getrandbits(32), path.server) for _ in range(_PHASES)]
        phases = path.phases + new
        has_calm = (number + 1) % _CALM_PERIOD == 0

        def play_faults(cluster: Cluster) -> None:
            faults = Faults(cluster)
            for count, phase in enumerate(phases, 1):
                faults.play_phase(phase)
                for name, situation in faults.situations():
                    self._record(situation, _Path(path.seed, phases[:count], name))
            # Once members change, only the calm knows which server can be spared.
            may_leave = has_calm and self._step < MEMBERSHIP_STEP
            if may_leave and random.random() < _LEAVE_CHANCE:
                # In the step of replication, the single leader must stay.
                names = "bc" if self._step == REPLICATION_STEP else cluster.names
                cluster.play(Event("leave", random.choice(names)))

        # A majority of the wrong configuration does its harm too late to be told well.
        is_strict = number >= _LENIENT_HISTORIES or self._step >= MEMBERSHIP_STEP
        run = Run(self._program, self._step, path.seed, is_strict)
        return run.play(play_faults, has_calm)

    def _record(self, situation: Situation, path: _Path) -> None:
        """Count a situation, and keep the path to it unless that is a detour."""
        self._seen[situation] += 1
        if self._step >= SNAPSHOT_STEP and len(path.phases) > _LONG_PATH:
            return
        known = self._paths.get(situation)
        if not known or len(path.phases) <= max(len(known.phases), _SHORT_PATH):
            self._paths[situation] = path


def replay_command(file: str, step: int | str, seed: int, histories: int) -> str:
    """Return the shell command that marks a step with the same histories."""
    file = f"./{file}" if file.startswith("-") else file
    file = f'"{file}"' if sys.platform == "win32" else shlex.quote(file)
    command = f"python -m hraftd.course mark {file} --step {step} --seed {seed}"
    return command if histories == HISTORIES else f"{command} --seeds {histories}"


def _check_repeatable(run: Run) -> None:
    """Blame a run for nondeterminism if its repetition is different."""
    turns = run.cluster.turns
    again = run.replay(run.events).cluster.turns
    for count, (turn, repeated) in enumerate(zip(turns, again, strict=False), 1):
        if turn != repeated:
            del turns[count:]
            reason = f"When this is repeated, {turn.event.server} acts differently."
            run.broken = Broken("repeat", reason, "reset_election_timer")
            run.calm_start = None
            break


def _shrink(run: Run) -> Run:
    """Return the shortest history found that breaks the rule, even with a full calm."""
    for shorter in reversed(list(_shorter_histories(run))):
        confirmed = run.replay(shorter)
        if _fails_alike(run, confirmed):
            return confirmed
    return run


def _fails_alike(run: Run, other: Run) -> bool:
    return bool(run.broken and other.broken and run.broken.rule == other.broken.rule)


def _shorter_histories(run: Run) -> Iterator[list[Event]]:
    """Remove ever shorter stretches of events, as long as the same rule is broken."""
    assert run.broken
    rule = run.broken.rule
    stretch = len(run.events)
    budget = _SHRINK_TURNS
    while stretch and rule != "repeat":
        length = len(run.events)
        is_thorough = length <= _SHORT_HISTORY and stretch <= _SHORT_STRETCH
        stride = 1 if is_thorough else stretch
        for start in reversed(range(0, length, stride)):
            events = run.events
            rest = events[:start] + events[start + stretch :]
            shorter = run.replay(rest, _SHRINK_PATIENCE)
            if _fails_alike(run, shorter) and len(shorter.events) < len(events):
                run = shorter
                yield run.events
            budget -= len(shorter.cluster.turns)
            if budget < 0:
                return
        if stretch == 1 and len(run.events) < length:
            stretch = _SHORT_STRETCH  # One removal may have made others possible.
        else:
            stretch //= 2
