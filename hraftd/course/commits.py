"""
Checks that each commit and each read follows from what its server has been told.

A guess is usually right, so waiting for it to do harm would take too many histories.
"""

from collections import defaultdict

from hraftd.course.host import Saved
from hraftd.course.rules import Broken
from hraftd.course.turns import Message, Turn, end_of, has, label
from hraftd.raft.messages import Entry


class Commits:
    """What has been committed in one history, and what each server knows about it."""

    def __init__(self, disks: dict[str, Saved], step: int, is_strict: bool) -> None:
        """:param is_strict: whether a guess fails even where it does no harm."""
        self._disks, self._step, self._is_strict = disks, step, is_strict
        self.log: list[Entry] = []
        self.applied = dict.fromkeys(disks, 0)
        #: For each server, the highest index that it can know to be committed.
        self._proven = dict.fromkeys(disks, 0)
        #: By server, term and peer: the last index confirmed, and the latest event in
        #: which a request was sent that the peer has answered in that term.
        self.confirmed = defaultdict[str, dict[int, dict[str, int]]](dict)
        self._heard = defaultdict[str, dict[int, dict[str, int]]](dict)
        #: By the event of a waiting read: its server, the last write that it must see,
        #: and the disks at that time.
        self.reads: dict[int, tuple[str, int, list[Saved]]] = {}

    def check(self, turn: Turn) -> None:
        me, kind, message = turn.event.server, turn.event.kind, turn.message
        if kind == "crash":
            self.applied[me] = 0
        elif kind == "read":
            writes = [each.index for each in self.log if _is_write(each)]
            others = [disk for name, disk in self._disks.items() if name != me]
            self.reads[turn.event.number] = me, max(writes, default=0), others
        elif message and kind == "AppendEntries":
            self._proven[me] = max(self._proven[me], message.request.leader_commit)
        elif message and kind == "AppendEntriesResponse":
            self._record_response(me, message)
        applied_before = self.applied[me]
        for entry in turn.applied:
            self.applied[me] += 1
            if entry.index != (index := self.applied[me]):
                what = f"{me} applies {label(entry)}, but entry {index} is next."
                raise Broken("order", what, "commit")
            self._check_commit(me, entry, is_follower=kind == "AppendEntries")
            if entry.index > len(self.log):
                self.log.append(entry)
        for sent in turn.sent:
            if sent.kind == "AppendEntries":
                for entry in turn.disk.log[
                    self.applied[me] : sent.request.leader_commit
                ]:
                    self._check_commit(me, entry, is_follower=False)
        for number, count in turn.answered.items():
            if number in self.reads:
                self._check_read(number, applied_before + count)

    def _of_majority(self, numbers: dict[str, int]) -> int:
        """Return the highest number that enough peers have reached for a majority."""
        ranked, needed = sorted(numbers.values()), len(self._disks) // 2
        return ranked[-needed] if len(ranked) >= needed else 0

    def _record_response(self, me: str, message: Message) -> None:
        request, peer = message.request, message.sender
        if message.response.term != request.term:
            return
        heard = self._heard[me].setdefault(request.term, {})
        heard[peer] = max(heard.get(peer, 0), message.asked_in)
        if message.response.success:
            known = self.confirmed[me].setdefault(request.term, {})
            last = request.prev_log_index + len(request.entries)
            known[peer] = max(known.get(peer, 0), last)
            index = self._of_majority(known)
            inherited = sum(each.term < request.term for each in self._disks[me].log)
            if index <= inherited and self._step >= 4:
                # An older entry counts only if every server has it (5.4.2).
                index = min(known.get(name, 0) for name in self._disks if name != me)
            self._proven[me] = max(self._proven[me], index)

    def _check_commit(self, me: str, entry: Entry, is_follower: bool) -> None:
        disks, term = self._disks, self._disks[me].current_term
        if not (harm := self._harm(entry)):
            if entry.index <= self._proven[me] or not self._is_strict:
                return
            harm = "nothing that it has been told proves that this entry is committed"
        what = f"{me} commits {label(entry)}, but {harm}."
        if is_follower:
            raise Broken("follow", what, "commit")
        if not has(disks[me], entry):
            raise Broken("save", what, "on_command")
        is_replicated = entry.index <= self._of_majority(
            self.confirmed[me].get(term, {})
        )
        if is_replicated and entry.term < term:
            raise Broken("figure 8", what, "count_replicas")
        raise Broken(
            "replicas", what, "count_replicas", "on_vote_response", "replicate"
        )

    def _harm(self, entry: Entry) -> str:
        """Say why an entry must not be committed; return nothing if it may be."""
        if entry.index <= len(self.log):
            other = self.log[entry.index - 1]
            return (
                "" if entry == other else f"another server has applied {label(other)}"
            )
        if _is_write(entry) and any(each.payload == entry.payload for each in self.log):
            return "the same command has been applied before"
        ends = {name: end_of(disk) for name, disk in self._disks.items()}
        for rival, disk in self._disks.items():
            voters = [name for name in ends if ends[name] <= ends[rival]]
            if 2 * len(voters) > len(ends) and not has(disk, entry):
                return f"{', '.join(voters)} could elect {rival}, which lacks it"
        return ""

    def _check_read(self, number: int, applied: int) -> None:
        me, needed, disks = self.reads.pop(number)
        heard = self._heard[me]
        terms = [term for term in heard if self._of_majority(heard[term]) >= number]
        unapplied = [*filter(_is_write, self._disks[me].log[applied:])]
        # An entry that has spread only since the read is proof too, whoever leads now.
        latest = self.log[: min(applied + 1, self.applied[me])][-1:]
        has_news = latest and not any(has(disk, latest[0]) for disk in disks)
        if applied < needed:
            what = f"without {label(self.log[needed - 1])}, which was applied before it"
        elif has_news or not self._is_strict:
            return
        elif not terms:
            what = "before a majority has responded to a request that was sent after it"
        elif unapplied and unapplied[0].term < min(terms):
            what = f"without {label(unapplied[0])}, which may have been committed"
        else:
            return
        raise Broken("read", f"{me} answers a read {what}.", "on_read", "commit")


def _is_write(entry: Entry) -> bool:
    return isinstance(entry.payload, bytes) and entry.payload.startswith(b"x=")
