"""
Three members are upgraded one at a time, while calls go on.

- An old member is never stopped, and can repeat every kind of call that the cluster
  has had: the same command, with any values for the parameters that have been passed.
  Only the last old member has to wait, with calls of a command whose code was edited.
- Every running member shows what the old class would, without a cluster, except in the
  fields that a switch names.
- An upgraded member stops only if the judge finds a reason, and never for a safe edit.
  If it is the first, it can go back to the previous version.
- After the last restart, the members are equal. After a safe edit, they also accept
  calls, have no warnings, and can go back to the previous version.

An edit may make a later call behave differently, which no member can foresee. Then the
promise is weaker: the minority stops at the next checkpoint. That is the upgraded
member while it is the only one, but the old member once it is the last. If the
upgraded majority cannot even store its copies, it does not vote, and only warns. The
same holds if one of them has loaded the other's checkpoint during the difference.
"""

from contextlib import suppress

from hraftd.replicated import Closed, OutcomeUnknown, Unavailable
from tests.replicated.edits.deployments import COMMANDS, Deployment
from tests.replicated.edits.judge import changes, moments
from tests.replicated.edits.programs import Call

MEMBERS = "abc"


class RollingRestart(Deployment):
    def __init__(self, random, load):
        super().__init__(MEMBERS, random, load)
        #: The calls before the upgrade, with and without their optional arguments.
        self._known_calls = []

    def run(self):
        """Yield the names of the outcomes."""
        self.send_some("a", COMMANDS)
        self.send_some("b", self.random.choices(COMMANDS, k=2))
        shortest = [
            Call(name, dict([*given.items()][:1])) for name, given in self.calls
        ]
        self._known_calls = [*self.calls, *shortest]
        order = self.random.sample(MEMBERS, len(MEMBERS))
        for done, member in enumerate(order, 1):
            upgraded, old = order[:done], order[done:]
            began = len(self.calls)
            self._upgrade(member, old)
            if len(old) == 1 and [*self.cluster.stopped] == old:
                self._check_outvoted(upgraded, began)
                yield "rolling: old member outvoted after a change of behaviour"
                return
            for each in old:
                self.assert_unchanged(each)
            if self.cluster.stopped:
                yield f"rolling: refused: {self._reason_to_refuse()}"
                self._check_refusal(member, old)
                return
            if len(old) == 1 and self._is_majority_unstorable(upgraded, began):
                yield "rolling: majority warns that it differs and cannot be stored"
                return
            if len(old) == 1 and self._has_majority_a_copy(upgraded, began):
                yield "rolling: majority warns that it differs and includes a copy"
                return
            for each in upgraded:
                self.assert_unchanged(each, self.accepted)
        yield self._check_finished()
        if self.edit.is_safe:
            yield f"rolling: {self.undo(MEMBERS)}"

    def _upgrade(self, member, old):
        """Restart a member, call from both versions, and compare the copies."""
        cluster, random = self.cluster, self.random
        others = MEMBERS.replace(member, "")
        cluster.lead(random.choice(others))
        random.choice([cluster.stop, cluster.kill])(member)
        if old:
            self._call_from_old(old[0])
            if random.random() < 0.3:
                # The member then has to load another member's checkpoint.
                cluster.until_checkpoint()
                for other in others:
                    cluster.snapshot(other)
        self.restart(member, self.new)
        if cluster.stopped and not self.accepted:
            self._reason_to_refuse()
        self.follow_advice(member)
        for each in old:
            self._call_from_old(each, is_last=len(old) == 1)
        if old and not cluster.stopped:
            self._call_from_upgraded(member, witness=old[0])
        cluster.until_checkpoint()

    def _repeat(self):
        """Return a call of a kind that has been used, with new values."""
        random, types = self.random, self.program.types
        command, given = random.choice(self._known_calls)
        return Call(command, {n: random.choice(types[n].values) for n in given})

    def _call_from_old(self, member, is_last=False):
        call = self._repeat()
        try:
            self.send(member, self.old, call)
        except (Unavailable, Closed, OutcomeUnknown) as error:
            is_outvoted = is_last and call.command in self.edit.touched
            if not is_outvoted and member not in self.cluster.stopped:
                raise AssertionError(f"old member blocked: {error}") from None

    def _call_from_upgraded(self, member, witness):
        """Make a call, which may have to wait until the others are upgraded."""
        call = self._repeat()
        if not self.judge.means_the_same(call):
            return
        before = self.judge.state_after(self.calls)
        try:
            with suppress(Unavailable, Closed, TypeError):
                self.send(member, self.new, call)
        except OutcomeUnknown:
            # The member has stopped during the call.
            if not changes(before, self.cluster.state(witness)):
                self.calls.pop()

    def _differences(self, members):
        first, *others = map(self.cluster.state, members)
        return [each for other in others for each in changes(first, other)]

    def _check_outvoted(self, upgraded, began):
        found = self.judge.restart_changes(self.calls, began)
        assert found, f"old member stopped: {self.cluster.stopped}"
        if not self.accepted:
            assert not (found := self._differences(upgraded)), (
                f"members differ: {found}"
            )

    def _is_majority_unstorable(self, upgraded, began):
        warnings = [*map(self.cluster.warnings, upgraded)]
        return (
            all("differs from" in each for each in warnings)
            and all("does not match its annotation" in each for each in warnings)
            and self.judge.restart_changes(self.calls, began)
        )

    def _has_majority_a_copy(self, upgraded, began):
        first, second = upgraded
        is_copy = f"copy came from {first}" in self.cluster.warnings(second)
        return is_copy and self.judge.restart_changes(self.calls, began)

    def _reason_to_refuse(self):
        """Return why an upgraded member had to stop, or fail if it did not have to."""
        judge, calls = self.judge, self.calls
        if not self.edit.is_safe:
            if any(judge.restart_changes(calls, n) for n in moments(calls)):
                return "data would change"
            if judge.call_changes(self._known_calls):
                return "a used call would change"
            if judge.has_retyped(calls):
                return "a used parameter has another type"
        raise AssertionError(f"false alarm: {self.cluster.stopped}")

    def _check_refusal(self, member, old):
        judge, known = self.judge, self._known_calls
        if self.accepted:
            # The switch excuses changes of data, but not of calls or of behaviour.
            is_call = judge.call_changes(known) or judge.has_retyped(known)
            is_behaviour = judge.depends_on_timing(self.calls)
            assert is_call or is_behaviour, f"switch refused: {self.cluster.stopped}"
        if len(old) == len(MEMBERS) - 1:
            self._call_from_old(old[0])
            self.restart(member, self.old)
            self._call_from_old(member)
            self.assert_unchanged(member)

    def _check_finished(self):
        cluster = self.cluster
        if self.edit.is_safe:
            for member in MEMBERS:
                self.send(member, self.new, self._repeat())
            cluster.until_checkpoint()
            problems = cluster.stopped or "".join(map(cluster.warnings, MEMBERS))
            assert not problems, f"false alarm: {problems}"
        # After a deliberate change, a command may store a value of the former type.
        is_reported = self.accepted and any(map(cluster.warnings, MEMBERS))
        found = self._differences(MEMBERS)
        assert is_reported or not found, f"members differ: {found}"
        if self.accepted:
            return "rolling: finished with the switch"
        return f"rolling: {'safe' if self.edit.is_safe else 'blind'} edit finished"
