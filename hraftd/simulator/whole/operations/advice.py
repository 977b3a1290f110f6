"""
An operator who sorts out a recovery by doing what the nodes' messages say.

The operator remembers what they have done, and can see whether a node runs and has a
leader. That decides the "if" and "unless" in a message. Each step is taken only if the
message has the words for it, so advice that is missing or leads in a circle keeps the
operator busy until the schedule fails.
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING

from hraftd.simulator.whole.operations.slips import server_of

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from hraftd.simulator.whole.machines import Machine
    from hraftd.simulator.whole.operations.slips import Recovery
    from hraftd.simulator.whole.users.user import User

#: Seconds that the operator gives the nodes after each step. They need five to find out
#: why they have no leader.
_PATIENCE = 6.0

_START_OVER = (
    "stop all nodes, recover the node whose data you want to keep with a file that "
    "lists only that node, start it, and then let the others join it with empty data"
)


class AdviceFollower:
    """Follows one message after another until a recovery is complete."""

    def __init__(self, user: User, recovery: Recovery) -> None:
        self._user = user
        self._cluster = user.cluster
        self._rng = user.rng
        self._recovery = recovery
        self._source = recovery.source
        #: The nodes by id and by HTTP address.
        self._machines = {
            name: each
            for each in recovery.survivors
            for name in (each.id, each.address, each.as_member.http)
        }
        #: What to do about each message. The pattern captures the node in question.
        self._reactions: dict[str, Callable[[Machine, str], str | None]] = {
            r"(\w+) was recovered, and waits for its data": self._waits,
            r"(\w+) has later entries": self._has_later_entries,
            r"the cluster was recovered without (s\d+),": self._was_left_out,
            r"(\w+) is running but .*: it has none of": self._has_no_data,
            r"(\w+) is already a voter in that cluster": self._is_still_listed,
            r"cluster \S+ responds at ([\w.:]+)": self._is_in_another_cluster,
        }

    async def run(self) -> None:
        while not await self._completes():
            if not any(map(self._follow, self._messages())):
                self._add_missing_members()

    async def _completes(self) -> bool:
        # A node logs only once why it cannot join, so that line stays relevant.
        warnings = self._cluster.warnings
        lasting = [line for line in warnings if "will keep trying" in line]
        warnings.clear()
        warnings.extend(dict.fromkeys(lasting))
        end = self._user.now + _PATIENCE
        while not self._recovery.is_complete and self._user.now < end:
            await self._user.sleep(0.1)
        return self._recovery.is_complete

    def _messages(self) -> Iterator[str]:
        """Yield what ``hraftd status`` shows and the recent warnings, in any order."""
        messages = list(self._cluster.warnings)
        for server in filter(None, map(server_of, self._recovery.survivors)):
            status = server.status()
            messages.append(status.leaderless or "")
            messages += [
                server.advise(one.instead_of(status.cluster_id))
                for one in status.other_clusters
            ]
        yield from self._rng.sample(messages, len(messages))

    def _follow(self, message: str) -> bool:
        """Do what a message says, and return whether there was anything to do."""
        for pattern, react in self._reactions.items():
            found = re.search(pattern, message)
            machine = self._machines.get(found[1]) if found else None
            is_settled = (
                machine is not self._source and machine in self._recovery.members
            )
            if machine and not is_settled and (done := react(machine, message)):
                self._cluster.transcript.count(f"advice: {done}", "ops", message)
                return True
        return False

    def _add_missing_members(self) -> None:
        """Add the nodes that a working cluster does not list, as the manual says."""
        server = server_of(self._source)
        if server is not None and self._source in self._recovery.members:
            for machine in self._recovery.survivors:
                if server.configuration.get(machine.id) is None:
                    self._join_empty(machine)

    # Each reaction returns a name for what it has done, or None.

    def _waits(self, machine: Machine, message: str) -> str | None:
        files = self._recovery.files
        source = self._source
        file = files.get(machine, [machine])
        if (
            "must be recovered with the same file" in message
            and file[0] is source
            and files.get(source) != file
        ):
            return self._recover(source, file) or self._rejoin(machine, message)
        return self._rejoin(machine, message)

    def _has_later_entries(self, machine: Machine, message: str) -> str | None:
        return self._rejoin(machine, message)

    def _was_left_out(self, machine: Machine, message: str) -> str | None:
        file = self._recovery.files.get(self._source)
        if machine is self._source or file is None:
            return self._start_over(message)
        if machine in file and "recover it with that file" in message:
            return self._recover(machine, file)
        self._join_empty(machine)
        return "move the data aside"

    def _has_no_data(self, _: Machine, message: str) -> str | None:
        return None if self._recovery.members else self._start_over(message)

    def _is_still_listed(self, machine: Machine, message: str) -> str | None:
        if not self._recovery.members or "Remove the old member first" not in message:
            return None
        server = server_of(self._recovery.members[0])
        if server is None or server.configuration.get(machine.id) is None:
            return None
        self._remove(machine)
        return "remove the old member"

    def _is_in_another_cluster(self, machine: Machine, message: str) -> str | None:
        steps = "move their data directories aside, and start them with --join"
        if machine is self._source or steps not in message:
            return None
        if not self._recovery.members:
            # If the old cluster has come back, no other message will give advice, and
            # the operator turns to the manual's procedure for any slip.
            server = server_of(self._source)
            has_leader = server is not None and server.status().leader is not None
            return self._start_over(_START_OVER) if has_leader else None
        named = map(self._machines.get, re.findall(r"[\w.]+:\d+", message))
        for each in dict.fromkeys(filter(None, named)):
            self._join_empty(each)
        return "give up the other cluster"

    # The steps that the messages ask for.

    def _recover(self, machine: Machine, file: list[Machine]) -> str | None:
        """Recover and start a node, and follow any refusal of ``hraftd recover``."""
        recovery = self._recovery
        done = "recover with the same file"
        stopped = [machine]
        while refusal := recovery.recover(machine, file):
            if found := re.search(r"If (\w+) was .* by mistake, stop it", refusal):
                stopped.append(self._machines[found[1]])
                stopped[-1].shut_down()
                done = "stop a node that runs by mistake"
            else:
                if f"--despite-leader lets {machine.id} join" in refusal:
                    recovery.recover(machine, file, despite_leader=True)
                    done = "recover despite the leader"
                break
        for each in stopped:
            each.start()
        return done

    def _rejoin(self, machine: Machine, message: str) -> str | None:
        if not self._recovery.members:
            return self._start_over(message)
        if not re.search(rf"remove {machine.id}\b.*join with an empty data", message):
            return None
        self._remove(machine)
        self._join_empty(machine)
        return "remove and join again"

    def _start_over(self, message: str) -> str | None:
        if _START_OVER not in message:
            return None
        source, *others = self._recovery.survivors
        for machine in others:
            machine.shut_down()
        self._recovery.recover(source, [source])
        source.start()
        for machine in others:
            self._join_empty(machine)
        return "start over"

    def _remove(self, machine: Machine) -> None:
        for member in self._recovery.members:
            self._recovery.ask(member, lambda server: server.remove_server(machine.id))

    def _join_empty(self, machine: Machine) -> None:
        self._recovery.empty(machine)
        machine.start()
