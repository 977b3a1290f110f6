"""
The language of the transcripts.

A transcript is prose with commands in it. A line that begins with ``>`` is a command.
The lines after it, up to an empty one, are its result. All other lines are prose.

Commands that set up a cluster:

``cluster NAME ...``
    Start voters; the first is elected in term 2, and every entry is committed.
``server NAME TERM ...``
    A voter whose disk holds a log of entries of these terms.
``start [one entry at a time]``
    Start these servers.
``newcomer NAME``
    Start a server with an empty disk.

Commands that make something happen:

``tick NAME [N]``, ``run N``
    Time passes on one server (``tick``), or everywhere with all messages delivered.
``campaign NAME``
    Time passes on one server until it asks for pre-votes.
``patience``
    Time passes at all servers until they would vote for another leader.
``elect NAME [holding back requests | holding back entries of term N]``
    That server wins an election; the messages held back are not delivered.
``propose NAME KEY[=VALUE] ...``, ``read NAME``
    Clients send that leader writes or a read.
``get NAME KEY [by ASSURANCE]``
    A client reads on any server, which may have to ask the leader.
``add NAME SERVER [nonvoter] [at HOST]``, ``remove NAME SERVER [by force]``,
``transfer NAME [TO]``
    An operator sends that leader a request. Adding a member again changes its
    suffrage or its address.
``snapshot NAME [keeping N]``
    That server replaces the applied part of its log with a snapshot, except for N
    entries at its end.
``deliver [FROM TO]``, ``lose [FROM TO]``
    All messages, or the oldest from one server to another, arrive or get lost.
``talk NAME NAME``
    Messages between these two are delivered until there are none.
``cut NAME ... | NAME ...``, ``heal``
    Only servers in the same group can reach each other; ``heal`` reconnects all.
``crash NAME ...``, ``restart NAME ...``
    These servers stop, and lose what is not on their disks; they start again.
``stop NAME``
    That server shuts down cleanly.
``move NAME HOST``
    That server is reached at another host.
``slow NAME [KIND]``, ``written NAME [KIND]``, ``fast NAME``
    ``slow`` holds that server's saves, or its ``snapshot`` or ``read`` operations.
    ``written`` finishes the oldest one. ``fast`` finishes all and stops holding them.

Commands that show the state:

``logs``
    The logs as rows of terms, as the figures of the paper draw them.
``members NAME``
    The members that a server knows, with their addresses.
``on the way``
    The messages that have not arrived.

If a server refuses something, the result is ``refused`` with the reason.

``quietly`` at the end of a command omits the messages from its result, and ``silently``
omits everything. In messages, ``3t2`` is entry 3, created in term 2.
"""

from typing import TYPE_CHECKING
from unittest.mock import patch

from attrs import Factory, define, evolve

from hraftd.common.tuning import DEFAULT_TUNING, Tuning
from hraftd.interfaces import ReadConfirmation
from hraftd.raft.configuration import Suffrage
from hraftd.raft.messages import AppendEntries
from hraftd.raft.ready import Timing
from hraftd.server import timers
from tests.raft.one_server import member
from tests.scenarios.chronicle import describe_message
from tests.scenarios.cluster import ScriptedGroup, snapshots_keeping
from tests.tools.servers import set_command

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

    import pytest
    from twisted.internet.defer import Deferred
    from twisted.python.failure import Failure

    from hraftd.raft.configuration import Server
    from tests.tools.servers import Message


def is_request(message: Message) -> bool:
    """Whether this is an AppendEntries request in transit to a follower."""
    return message.response is None and isinstance(message.request, AppendEntries)


def carries_entry_of(term: int) -> Callable[[Message], bool]:
    """Return a predicate for requests that carry an entry of that term."""

    def brings(message: Message) -> bool:
        entries = getattr(message.request, "entries", ())
        return is_request(message) and any(entry.term == term for entry in entries)

    return brings


def check(
    path: Path, request: pytest.FixtureRequest, tuning: Tuning = DEFAULT_TUNING
) -> None:
    """
    Run a transcript, and compare the results with those in the file.

    With ``--regenerate-scenarios``, the results are written to the file instead.
    """
    text = path.read_text(encoding="utf-8")
    played = Script(tuning=tuning).play(text)
    if request.config.getoption("--regenerate-scenarios"):
        path.write_text(played, encoding="utf-8")
    else:
        assert played.splitlines() == text.splitlines()


@define(eq=False)
class Script:
    """Carries out the commands of one transcript."""

    logs: dict[str, list[int]] = Factory(dict)
    cluster: ScriptedGroup = Factory(ScriptedGroup)
    #: Whether the latest command is still being issued.
    is_asking: bool = False
    tuning: Tuning = DEFAULT_TUNING

    def play(self, text: str) -> str:
        """
        Run all commands; return the transcript with their results.

        Time passes only in whole ticks, so leaders announce commits to their followers
        immediately rather than a few milliseconds later.
        """
        with patch.object(timers, "ANNOUNCE_SECONDS", 0.0):
            return self._play(text)

    def _play(self, text: str) -> str:
        played: list[str] = []
        lines = iter(text.splitlines())
        for line in lines:
            played.append(line)
            if line.startswith(">"):
                played += self.command(line[1:].strip())
                # Replace the previous result, up to the empty line or the next command.
                for old in lines:
                    if not old:
                        played.append("")
                        break
                    if old.startswith(">"):
                        raise ValueError(f"an empty line is missing before {old!r}")
        return "\n".join(played).rstrip("\n") + "\n"

    def command(self, line: str) -> list[str]:
        """Run one command; return the lines of its result."""
        words = line.split()
        how = words.pop() if words[-1] in ("quietly", "silently") else ""
        self.cluster.chronicle.begin(with_messages=not how)
        shown = self._carry_out(words)
        return [] if how == "silently" else shown

    def _carry_out(self, words: list[str]) -> list[str]:
        cluster = self.cluster
        match words:
            case ["cluster", *names]:
                self.logs = {name: [1] for name in names}
                self._start([])
                self.cluster.elect(names[0])
                return self._rows()
            case ["server", name, *terms]:
                self.logs[name] = list(map(int, terms))
            case ["start", *how]:
                return self._start(how)
            case ["newcomer", name]:
                cluster.start(name)
            case ["tick", name, *times]:
                cluster.pass_time(name, int(times[0]) if times else 1)
            case ["run", ticks]:
                cluster.run(int(ticks))
            case ["campaign", name]:
                cluster.campaign(name)
            case ["patience"]:
                cluster.lapse()
            case ["elect", name]:
                cluster.elect(name)
            case ["elect", name, "holding", "back", "requests"]:
                cluster.elect(name, is_request)
            case ["elect", name, "holding", "back", "entries", "of", "term", term]:
                cluster.elect(name, carries_entry_of(int(term)))
            case [
                "propose"
                | "read"
                | "get"
                | "add"
                | "remove"
                | "transfer"
                | "snapshot" as request,
                name,
                *what,
            ]:
                self._ask(request, name, what)
            case ["deliver"]:
                cluster.settle()
            case ["deliver", source, destination]:
                cluster.deliver(cluster.next_message(source, destination))
            case ["lose"]:
                for message in list(cluster.waiting):
                    cluster.lose(message)
            case ["lose", source, destination]:
                cluster.lose(cluster.next_message(source, destination))
            case ["talk", *pair]:
                cluster.settle(lambda m: {m.sender, m.receiver} != set(pair))
            case ["cut", *names]:
                groups = " ".join(names).split("|")
                cluster.partition(*(group.split() for group in groups))
            case ["heal"]:
                cluster.partition()
            case ["crash", *names]:
                for name in names:
                    cluster.crash(name)
            case ["restart", *names]:
                for name in names:
                    cluster.start(name)
            case ["move", name, host]:
                cluster.machines[name].elsewhere = f"{host}:12000"
            case ["stop", name]:
                cluster.servers[name].stopService()
                cluster.turn()
            case ["slow", name, *kinds]:
                cluster.disk(name).hold(*kinds)
            case ["written", name, *kinds]:
                cluster.disk(name).finish(*kinds)
            case ["fast", name]:
                cluster.disk(name).release()
            case ["logs"]:
                return self._rows()
            case ["members", name]:
                return [
                    f"{server.id} at {server.raft}, {server.suffrage.value}"
                    for server in cluster[name].configuration.servers
                ]
            case ["on", "the", "way"]:
                return list(map(describe_message, cluster.waiting))
            case _:
                raise ValueError(f"there is no command {' '.join(words)!r}")
        cluster.check()
        return list(cluster.chronicle.lines)

    def _ask(self, request: str, name: str, what: list[str]) -> None:
        """Send a client's or an operator's request to a server."""
        server, cluster = self.cluster.servers[name], self.cluster
        self.is_asking = True
        match request, what:
            case "propose", commands:
                for one in commands:
                    key, _, value = one.partition("=")
                    written = server.propose(set_command(key, value))
                    self._tell(written, one, f"{one} is written at {{.index}}")
            case "read", []:
                index = server.read_index(ReadConfirmation.MAJORITY)
                self._tell(index, "the read", f"{name} still led: read at {{}}")
            case "get", [key, *how]:
                assurance = (
                    ReadConfirmation(how[-1]) if how else ReadConfirmation.MAJORITY
                )
                fresh = server.read_barrier(assurance)
                fresh.addCallback(lambda _: cluster.stores[name].get(key))
                self._tell(fresh, "the read", f"{name} reads {key}={{.value}}")
            case "snapshot", how:
                trailing = int(how[-1]) if how else 0
                server._parts.snapshots._policy = snapshots_keeping(trailing)
                self._tell(server.take_snapshot(), "the snapshot", "")
            case "add", [one, *how]:
                added = server.add_server(self._member(one, how))
                self._tell(added, f"adding {one}", f"{one} is added at {{}}")
            case "remove", [one, *how]:
                removed = server.remove_server(one, force=how == ["by", "force"])
                self._tell(removed, f"removing {one}", f"{one} is removed at {{}}")
            case "transfer", named:
                to = named[0] if named else None
                led = server.transfer_leadership(to)
                self._tell(led, "the transfer", f"{to or 'another'} leads in term {{}}")
        cluster.turn()
        self.is_asking = False

    def _tell(self, answer: Deferred[object], what: str, outcome: str) -> None:
        """Record the outcome of a request."""
        lines = self.cluster.chronicle.lines

        def failed(failure: Failure) -> None:
            beginning = "refused" if self.is_asking else what
            lines.append(f"{beginning}: {failure.getErrorMessage()}")

        def done(result: object) -> None:
            if outcome:
                lines.append(outcome.format(result))

        answer.addCallbacks(done, failed)

    @staticmethod
    def _member(name: str, how: list[str]) -> Server:
        """Return a server, optionally as a nonvoter or at a different host."""
        match how:
            case []:
                return member(name)
            case ["nonvoter"]:
                return member(name, Suffrage.NONVOTER)
            case ["at", host]:
                return evolve(member(name), raft=f"{host}:12000", http=f"{host}:11000")
        raise ValueError(f"a server is not added {' '.join(how)!r}")

    def _start(self, how: list[str]) -> list[str]:
        one_by_one = " ".join(how) == "one entry at a time"
        if how and not one_by_one:
            raise ValueError(f"servers do not start {' '.join(how)!r}")
        timing = Timing(max_append_bytes=1) if one_by_one else None
        self.cluster = ScriptedGroup.with_logs(self.logs, timing, self.tuning)
        return list(self.cluster.chronicle.lines)

    def _rows(self) -> list[str]:
        """
        Draw the logs. For servers that are down, draw what their disks hold.

        An entry that a snapshot has replaced is a dot.
        """
        logs: dict[str, list[str]] = {}
        for name, machine in self.cluster.machines.items():
            if machine.running is None:
                stored = machine.disk.platter.load()
                kept, snapshot = stored.entries, stored.snapshot
            else:
                log = self.cluster[name].log
                kept = log.between(log.first_index, log.last_index)
                snapshot = log.snapshot
            replaced = (
                kept[0].index - 1 if kept else snapshot.last_index if snapshot else 0
            )
            logs[name] = ["."] * replaced + [str(entry.term) for entry in kept]
        longest = max(map(len, logs.values()))
        width = max(map(len, logs))
        digits = len(str(longest))
        rows = [
            " " * width
            + "".join(f" {index:>{digits}}" for index in range(1, longest + 1))
        ]
        for name, log in logs.items():
            cells = "".join(f" {cell:>{digits}}" for cell in log)
            is_up = name in self.cluster.servers
            state = f"committed {self.cluster[name].commit_index}" if is_up else "down"
            rows.append(f"{name:<{width}}{cells:<{longest * (digits + 1)}}   {state}")
        return rows
