"""
The only member stops cleanly or crashes, and then starts with an edit.

- If it starts, it shows all that it showed before, whatever the edit. A safe edit can
  be undone after another call.
- If it stops, the edit is not a safe one, the judge finds a reason, and the previous
  version still has all the data.
- With the switch that it suggests, only the fields that the switch names change. If
  the switch is left on, the first point still holds for the next edit.
"""

from tests.replicated.edits.deployments import COMMANDS, Deployment
from tests.replicated.edits.judge import changes


class OneMember(Deployment):
    def __init__(self, random, load):
        super().__init__("a", random, load)

    def run(self):
        """Yield the names of the outcomes."""
        stored, unconfirmed = self._run_until_stop()
        self.restart("a", self.new)
        if not self.cluster.stopped:
            self.assert_unchanged("a")
            yield "safe edit accepted" if self.edit.is_safe else "blind edit accepted"
            if self.edit.is_safe:
                self.send("a", self.new, self.program.call("put", self.random))
                yield self.undo("a")
            return
        reason = self._reason_to_refuse(stored, unconfirmed)
        assert reason, f"false alarm: {self.cluster.stopped['a']}"
        yield f"refused: {reason}"
        self.follow_advice("a")
        if not self.cluster.stopped:
            self.assert_unchanged("a", self.accepted)
            yield "switch: accepted"
            yield from self._edit_again()
            return
        if self.accepted:
            # The switch excuses changes of data, but not of calls or of code.
            judge, calls = self.judge, self.calls
            is_call = judge.call_changes(calls) or judge.has_retyped(calls)
            is_code = self._has_edited(calls[stored:])
            assert is_call or is_code, f"switch refused: {self.cluster.stopped['a']}"
            yield "switch: not enough"
        self.restart("a", self.old)
        self.assert_unchanged("a")

    def _run_until_stop(self):
        """Return how many calls are stored, and the calls that no checksum covers."""
        cluster, random = self.cluster, self.random
        self.send_some("a", random.choices(COMMANDS, k=5))
        self.assert_unchanged("a")
        if random.random() < 0.4:
            cluster.stop("a")
            return len(self.calls), []
        stored, confirmed = None, 0
        if random.random() < 0.5:
            cluster.until_checkpoint()
            confirmed = len(self.calls)
            if random.random() < 0.5:
                cluster.snapshot("a")
                stored = confirmed
            self.send_some("a", random.choices(COMMANDS, k=random.choice([0, 3])))
        return stored, self.calls[confirmed:]

    def _has_edited(self, calls):
        return any(call.command in self.edit.touched for call in calls)

    def _reason_to_refuse(self, stored, unconfirmed):
        if self.edit.is_safe:
            return None
        if self.judge.restart_changes(self.calls, stored):
            is_replayed = stored != len(self.calls)
            return "a replay would change" if is_replayed else "data would change"
        if self.judge.call_changes(self.calls):
            return "a used call would change"
        if self.judge.has_retyped(self.calls):
            return "a used parameter has another type"
        # Nobody can tell in general whether edited code does the same.
        return (
            "edited code would be replayed" if self._has_edited(unconfirmed) else None
        )

    def _edit_again(self):
        """Make another edit, and then undo both, with the switch left on."""
        cluster = self.cluster
        for module in self.valid_edit(self.edit.program)[1], self.load(self.program):
            if not cluster.stopped:
                if cluster.warnings("a"):
                    # The disk still has the data from before the change.
                    return
                before = cluster.state("a")
                cluster.stop("a")
            self.restart("a", module)
            if cluster.stopped:
                yield "switch: next edit refused"
            else:
                found = changes(before, cluster.state("a"))
                assert not found, f"silent change: with the switch left on, {found[0]}"
