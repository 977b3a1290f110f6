"""Polls the nodes as a monitoring system does, and checks what they report."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from hraftd.simulator.whole.checks.promises import Promise
from hraftd.simulator.whole.operations.inspection import get
from hraftd.simulator.whole.situations import Situation

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

    from hraftd.client.responses import Reply
    from hraftd.simulator.whole.machines import Machine
    from hraftd.simulator.whole.users.user import User

#: Seconds without a change in the faults after which the reports must be accurate.
_QUIET = 2.5

_PATHS = "/readyz", "/status", "/healthz", "/leader", "/nodes"


class Monitoring:
    def __init__(self, user: User) -> None:
        self._user = user
        self._cluster = user.cluster
        #: By cluster id: the highest index that a leader has applied, and each term's
        #: leader.
        self._applied: dict[str, int] = {}
        self._leaders: dict[tuple[str, int], str] = {}
        #: Whether the operator is changing nothing.
        self.is_idle = False

    async def run(self) -> None:
        user = self._user
        cluster = self._cluster
        while not user.is_done:
            await user.sleep(user.rng.uniform(0, 3.0))
            if not cluster.members:
                continue
            machine = user.rng.choice(cluster.members)
            applied = dict(self._applied)
            period = cluster.availability.current
            was_calm = self.is_idle and cluster.availability.has_been_calm(_QUIET)
            replies = await get(user, machine, *_PATHS)
            # Restored volumes may repeat terms, and lack what was applied.
            if not replies or not machine.is_observed:
                continue
            by_path = dict(zip(_PATHS, replies, strict=True))
            errors = list(self._errors(by_path, applied))
            is_calm = was_calm and cluster.availability.current is period
            if is_calm and machine.host not in period.impaired:
                user.count(Situation.MONITORED_IN_CALM)
                errors += self._errors_in_calm(machine, by_path)
            for error in errors:
                details = f"{machine.id} {error}: {by_path['/status'].content}"
                user.verdict.fail(Promise.STATUS, details)

    def _errors(
        self, replies: Mapping[str, Reply], applied: Mapping[str, int]
    ) -> Iterator[str]:
        """Yield what is wrong whatever the faults."""
        status = replies["/status"].content
        name = status["cluster"]
        commit_index = status["commit_index"]
        if status["role"] == "leader":
            highest = self._applied.get(name, 0)
            self._applied[name] = max(highest, status["last_applied"])
        if not status["last_applied"] <= commit_index <= status["last_log_index"]:
            yield "reports impossible indexes"
        if status["first_log_index"] > status["snapshot_index"] + 1:
            yield "reports a gap before its log"
        is_ready = replies["/readyz"].status == 200
        if is_ready and status["last_applied"] < applied.get(name, 0):
            yield f"is ready without entry {applied[name]}"
        # A leader that removes itself leads until the change is committed.
        may_lead = status["role"] in ("leader", "removed")
        if status["failures_tolerated"] is not None and not may_lead:
            yield "reports the failures tolerated, but is not the leader"
        leader = (status["leader"] or {}).get("id")
        term = (name, status["term"])
        if leader and self._leaders.setdefault(term, leader) != leader:
            yield "reports a second leader of its term"

    def _errors_in_calm(
        self, machine: Machine, replies: Mapping[str, Reply]
    ) -> Iterator[str]:
        """Yield what is wrong for a healthy member of a settled cluster."""
        cluster = self._cluster
        status = replies["/status"].content
        for path, reply in replies.items():
            if reply.status != 200:
                yield f"responds to {path} with {reply.content}"
                return
        impaired = cluster.availability.current.impaired
        learners = {
            each["id"] for each in status["members"] if each["suffrage"] == "learner"
        }
        # The leader may demote a member that does not respond, but no other.
        voters = [
            each
            for each in cluster.members
            if each.id not in learners or each.host not in impaired
        ]
        expected = {
            _entry(each, "voter" if each in voters else "learner")
            for each in cluster.members
        }
        if set(map(_listed, status["members"])) != expected:
            yield f"does not list the members {sorted(expected)}"
        if status["me"]["id"] != machine.id:
            yield "reports another id"
        if status["leaderless"] or status["founder"] or status["waits_for"]:
            yield "claims to be waiting"
        if replies["/leader"].content["leader"]["id"] != status["leader"]["id"]:
            yield f"names another leader in {replies['/leader'].content}"
        if any("disk is full" in each for each in status["weaknesses"]):
            yield "claims that its disk is full"
        if any(each["problem"] == "hung_disk" for each in status["slow"]):
            yield "claims that a disk is hung"
        if (tolerated := status["failures_tolerated"]) is not None:
            spare = (len(voters) - 1) // 2
            down = [each for each in voters if each.running is None]
            if not spare - len(impaired) <= tolerated <= spare - len(down):
                yield f"is wrong about the failures tolerated, with {len(down)} down"


def _entry(machine: Machine, suffrage: str) -> tuple[str, ...]:
    return machine.id, machine.as_member.raft, machine.as_member.http, suffrage


def _listed(member: Mapping[str, Any]) -> tuple[str, ...]:
    return member["id"], member["raft"], member["http"], member["suffrage"]
