"""What the scenarios share: a program, an edit, and a cluster to deploy it to."""

import json
import re
from contextlib import suppress
from difflib import unified_diff

from hraftd.replicated import Closed, Unavailable
from hraftd.replicated.classes import Application
from tests.replicated.edits.editing import edit
from tests.replicated.edits.judge import Judge, application, arguments, changes
from tests.replicated.edits.programs import Program
from tests.replicated.virtual import VirtualMembers

COMMANDS = "put", "fill", "pay"

_SWITCH = "hraftd_accept_changes"


class Deployment:
    """
    A cluster that runs a random program, and a random edit of that program.

    :ivar old: the module before the edit.
    :ivar new: the module after the edit, with the switch once there is one.
    :ivar accepted: the entries of that switch.
    :ivar calls: the calls that may have run, in order.
    """

    def __init__(self, members, random, load):
        self.random, self._load = random, load
        self.accepted, self.calls = [], []
        self.program = Program(random)
        self.old = load(self.program.source)
        self.edit, self.new = self.valid_edit(self.program)
        self.judge = Judge(self.old, self.new, self.program.types)
        self.cluster = VirtualMembers(application(self.old), members, trailing=0)

    def valid_edit(self, program):
        """Return an edit that leaves a class that can be replicated, and its module."""
        while True:
            # A blind edit can break the module in any way.
            with suppress(Exception):
                chosen = edit(program, self.random)
                if chosen.program.source != program.source:
                    module = self.load(chosen.program)
                    Application(application(module))
                    return chosen, module

    def load(self, program):
        """Import a program, with the switch if there is one."""
        if self.accepted:
            program = program.with_attribute(f"{_SWITCH} = {self.accepted}")
        return self._load(program.source)

    def describe(self):
        """Return the module with its edit, and what has happened."""
        versions = (p.source.splitlines() for p in (self.program, self.edit.program))
        difference = unified_diff(*versions, n=1000, lineterm="")
        events = f"accepted: {self.accepted}", f"stopped: {self.cluster.stopped}"
        return "\n".join([self.edit.name, *difference, *map(str, self.calls), *events])

    def send(self, member, module, call):
        given = arguments(module, call)
        self.calls.append(call)
        try:
            self.cluster.call(member, call.command, **given)
        except Unavailable, Closed, TypeError:
            self.calls.pop()
            raise

    def send_some(self, member, commands):
        for command in commands:
            self.send(member, self.old, self.program.call(command, self.random))

    def restart(self, member, module):
        self.cluster.restart(member, application(module))

    def undo(self, members):
        """
        Go back to the old version, and return the name of the outcome.

        That may be refused only if it narrows the type of a parameter that was used,
        or removes a field of a named tuple.
        """
        cluster = self.cluster
        for member in members:
            self.random.choice([cluster.stop, cluster.kill])(member)
            self.restart(member, self.old)
            if cluster.stopped and self._is_final(cluster.stopped[member]):
                self.restart(member, self.new)
                self.assert_unchanged(member)
                return "safe edit is final"
            self.assert_unchanged(member)
        return "safe edit undone"

    def _is_final(self, reason):
        if re.search("add enum member|add to union", self.edit.name):
            is_new_kind = re.search(r"already used \S+: (none|\d+|'new_\d+'),", reason)
            if is_new_kind:
                return True
        return any(
            "NamedTuple" in each.head
            and len(each.members) < len(self.edit.program[each.name].members)
            for each in self.program.definitions
        )

    def follow_advice(self, member):
        """Restart a stopped member with each switch that it suggests, if any."""
        pattern = rf"set {_SWITCH} = (.*) in the class$"
        while advice := re.search(pattern, self.cluster.stopped.get(member, "")):
            entries = json.loads(advice[1])
            assert set(entries) > set(self.accepted), f"useless advice: {advice.string}"
            self.accepted = entries
            self.new = self.load(self.edit.program)
            self.restart(member, self.new)

    def assert_unchanged(self, member, accepted=()):
        """
        Check that a member shows what the old class would, without a cluster.

        :param accepted: the entries of a switch, whose fields may differ.
        """
        stopped = self.cluster.stopped
        assert member not in stopped, f"stopped needlessly: {member}: {stopped[member]}"
        names = {re.match(r"\w+", entry)[0] for entry in accepted}
        if "put" in names:
            names |= {"items", "notes"}
        expected = self.judge.state_after(self.calls)
        for change in changes(expected, self.cluster.state(member)):
            field = re.match(r"\.(\w+)", change)[1]
            assert field in names, f"silent change: on {member}, {change}"
