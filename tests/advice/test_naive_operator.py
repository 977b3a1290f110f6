"""
No advice loses a write unless it has first asked for a backup that holds the write.

Whole nodes go through random writes, kills, recoveries and imports in virtual time.
Then an operator who knows none of this asks ``hraftd status`` about some nodes, reads
the logs and the clients' errors, and does what one of the messages says. Wherever a
message leaves a choice, the operator takes the step that discards data.

The judge reads only the nodes' keys and the bytes of the backups. It also counts the
acknowledged writes that a node has in its log, but does not know to be committed.
"""

import json
import re
import shutil
from collections import Counter, defaultdict
from contextlib import contextmanager, suppress
from io import StringIO
from itertools import product
from random import Random
from types import SimpleNamespace
from typing import TYPE_CHECKING
from unittest.mock import patch

import pytest
from twisted.internet.defer import Deferred
from twisted.logger import LogLevel, formatEvent, globalLogPublisher
from twisted.python.failure import Failure

from hraftd.cli.arguments.parsing import read_options
from hraftd.cli.dispatch import perform, prepare
from hraftd.cli.exit_codes import CommandError
from hraftd.cli.offline import recover
from hraftd.cli.output import Screen
from hraftd.node.recovery import CannotRecover, stopped_node
from hraftd.node.recovery_source import RunningMember
from hraftd.node.status import NodeStatus
from hraftd.server.advice import START_OVER
from tests.etcd_api.etcd_files import database, key_value, log, position, restore
from tests.tools.seeds import SEED
from tests.tools.virtual_cluster import Exchange, VirtualCluster, host_of

if TYPE_CHECKING:
    from pathlib import Path

    from tests.advice.hosts import Hosts

pytestmark = pytest.mark.slow

#: Seconds in which nodes elect a leader, find other clusters and renew their advice.
SETTLING = 12

#: The steps that discard data. The group names the node that is kept or discarded.
STEPS = {
    "continue": r"(?:Newest data:|copy the data directory of|To continue from) (\w)\b",
    "rejoin": r"stop (\w)(?:,| and) (?:run `hraftd remove|move its data)",
    "remove": r"remove (\w)\b[^.]*join with an empty",
    "give up a cluster": r"responds at ([\d.:, ]+) instead of .*?Keep those dir\w+",
    "start over": r"(recover the node whose data you want to keep)",
}


def address_of(name: str) -> str:
    return f"{host_of(name)}:2379"


class Site(VirtualCluster):
    """The machines, and the commands that an operator can run on them."""

    def __init__(self, directory: Path, names: str) -> None:
        super().__init__(directory, names)
        self.warnings: dict[str, list[str]] = defaultdict(list)
        self.writes: dict[str, Exchange] = {}

    @contextmanager
    def running(self):
        def observe(event) -> None:
            if event["log_level"] >= LogLevel.warn and self.world.current:
                self.warnings[self.world.current.name].append(formatEvent(event))

        def probe(server, spelling):
            if server.id not in self.nodes:
                return None
            return RunningMember.from_status(
                NodeStatus.parse(self.status_of(server.id))
            )

        clock = SimpleNamespace(time=self.time_of_day)
        globalLogPublisher.addObserver(observe)
        try:
            with patch.multiple(recover, probe=probe, time=clock):
                yield
        finally:
            globalLogPublisher.removeObserver(observe)
            self.stop(self.names)

    def stop(self, names) -> None:
        self.kill([name for name in names if name in self.nodes])

    def resume(self, names) -> None:
        stopped = [name for name in names if name not in self.nodes]
        self.start(stopped, initial_cluster_state="existing")

    def empty(self, names) -> None:
        self.stop(names)
        for name in names:
            shutil.rmtree(self.directory / name, ignore_errors=True)

    def status_of(self, name: str):
        return self.succeed("GET /status", name=name).content

    def keys_of(self, name: str) -> set[str]:
        if not self.status_of(name)["keys"]:
            return set()
        reply = self.succeed("GET /key?level=none", name=name)
        return set(re.findall(r"write-\d+-", reply.body.decode()))

    def stored_by(self, name: str) -> set[str]:
        """Return the writes that a recovery would find in a copy of the directory."""
        copy = self.directory / "copy"
        shutil.rmtree(copy, ignore_errors=True)
        shutil.copytree(self.directory / name, copy)
        with suppress(CannotRecover), stopped_node(copy) as node:
            content = b"".join(node.store.snapshot())
            return {key for key in self.writes if key.encode() in content}
        return set()

    def held_by(self, name: str) -> set[str]:
        """Return the writes that a node shows, or has stored and were acknowledged."""
        return self.keys_of(name) | set(filter(self._succeeded, self.stored_by(name)))

    def _succeeded(self, key: str) -> bool:
        return self.writes[key].received.startswith(b"HTTP/1.1 200")

    def serves(self, name: str) -> bool:
        reply = self.request("GET /key/none?level=linearizable", name=name)
        return reply.status == 404

    def hraftd(self, command: str, *words: object) -> tuple[bool, str]:
        """Run a command, and return whether it has succeeded and what it has said."""
        screen = Screen(output := StringIO(), output)
        options = read_options(command, [*map(str, words)])
        try:
            if command == "recover":
                recover.recover(options, screen)
            else:
                prepare(command, options, screen)
                self._finish(perform(command, options, screen, self._user))
        except CommandError as error:
            return False, output.getvalue() + error.line
        return True, output.getvalue()

    def _finish(self, coroutine) -> None:
        outcomes = []
        with self._user.program.running():
            Deferred.fromCoroutine(coroutine).addBoth(outcomes.append)
        self.until(lambda: outcomes)
        if isinstance(outcomes[0], Failure):
            outcomes[0].raiseException()


class Mishaps:
    """What happens to the cluster before the operator arrives."""

    def __init__(self, site: Site, rng: Random) -> None:
        self.site, self.rng = site, rng
        self.token, self.bump = 0, rng.choice((0, 10**9))

    def some(self, names) -> list[str]:
        names = sorted(names)
        return self.rng.sample(names, self.rng.randint(min(1, len(names)), len(names)))

    def write(self) -> None:
        site = self.site
        for name in self.some(site.nodes):
            key = f"write-{len(site.writes)}-"
            site.writes[key] = site.begin(f"PUT /key/{key}?forward", b"", name=name)
        site.wait(self.rng.choice((0.2, 2)))

    def kill(self) -> None:
        self.site.stop(self.some(self.site.names)[: self.rng.choice((1, 1, 2, 3))])
        self.site.wait(3)
        self.write()

    def start(self) -> None:
        self.site.resume(self.some(self.site.names))
        self.site.wait(4)
        self.write()

    def import_snapshot(self, names=None) -> None:
        site, names = self.site, names or self.some(self.site.names)
        self.token += self.rng.random() < 0.3
        items = {position(5): key_value(b"k", 5)}
        if self.bump:
            items[position(5 + self.bump)] = b""
        urls = {name: f"http://{host_of(name)}:2380" for name in site.names}
        site.empty(names)
        for name in names:
            wal = log(urls, token=self.token)
            restore(site.directory / name, database(key=items), wal)
        site.resume(names)
        site.wait(4)

    def recover(self) -> None:
        """Recover some of the nodes in a file, and judge the checks of the source."""
        site, rng = self.site, self.rng
        listed = self.some(site.names)[: rng.choice((1, 5))]
        file = site.directory / "members.json"
        members = [
            {"id": it, "raft": f"{host_of(it)}:2380", "http": address_of(it)}
            for it in listed
        ]
        file.write_text(json.dumps(members), "utf-8")
        source, *others = listed
        for name in rng.choice((others, self.some(others))):
            site.stop(name)
            site.hraftd(
                "recover", "--yes", "--despite-leader", site.directory / name, file
            )
        site.stop(source)
        site.resume(self.some(others))
        site.wait(1)
        held = {name: site.held_by(name) for name in site.nodes}
        words = "--yes", site.directory / source, file
        words += rng.choice(((), (), ("--bump-index", 10**13)))
        is_accepted, said = site.hraftd("recover", *words)
        if not is_accepted:
            site.hraftd("recover", "--despite-leader", *words)
        site.resume(source)
        if is_accepted:
            known = said.partition("They will be")[0]
            for name in held.keys() & re.findall(r"^  (\w): ", known, re.M):
                assert held[name] <= site.held_by(source), (name, said)
        site.wait(rng.choice((0, 4)))

    def happen(self) -> None:
        site, rng = self.site, self.rng
        if rng.random() < 0.5:
            self.import_snapshot(site.names)
        else:
            site.boot()
        self.write()
        events = self.kill, self.start, self.recover, self.import_snapshot
        for event in rng.choices(events, (3, 2, 3, 1), k=rng.randint(2, 5)):
            event()
        site.resume(rng.choice((site.names, self.some(site.names))))


class Operator:
    """Follows one message at a time, and is judged after each."""

    def __init__(self, site: Site, rng: Random) -> None:
        self.site, self.rng, self.backups = site, rng, b""

    def ask_status(self) -> tuple[str, set[str]]:
        """Return what the command says about some nodes, and which have responded."""
        site = self.site
        running = sorted(site.nodes)
        asked = self.rng.sample(running, self.rng.randint(1, len(running)))
        serving = {site.status_of(it)["cluster"] for it in asked if site.serves(it)}
        _, said = site.hraftd("status", "--endpoint", ",".join(map(address_of, asked)))
        shown = said.split()[1]
        if relatives := {it for it in serving if it[:36] == shown[:36]}:
            assert shown in relatives, said
            assert "Leader: none" not in said
        table = said.partition("Version:")[0]
        return said, {*asked, *(it for it in running if address_of(it) in table)}

    def messages(self) -> list[tuple[str, set[str]]]:
        """Return each message, and the nodes that its author has asked."""
        site = self.site
        said, responding = self.ask_status()
        found = [(line, responding) for line in said.splitlines()[:-1]]
        # The last line repeats a node's diagnosis, but is read with what precedes it.
        found.append((said, responding))
        for name in sorted(site.nodes):
            error = site.request("GET /key/none?level=lease", name=name).content
            listed = {it["id"] for it in site.status_of(name)["members"] if it["http"]}
            for line in (*site.warnings[name], error.get("error", "")):
                found.append((line, {name, *listed}))
        return found

    def back_up(self, text: str) -> None:
        """Take the backups that a message asks for before its first harmful step."""
        site = self.site
        names = {*"".join(re.findall(r"first back up ((?:\w, )*\w):", text))}
        if "back up every node" in text or "first back up the nodes of both" in text:
            names = {*site.names}
        for name in sorted(names & site.nodes.keys()):
            file = site.directory / "backup"
            words = file, "--level", "none", "--endpoint", address_of(name)
            is_done, said = site.hraftd("backup", *words)
            assert is_done or not site.keys_of(name), said
            if is_done:
                self.backups += file.read_bytes()
                file.unlink()
            if re.search(r"copy(ing)? its data directory|Keep those directories", text):
                self.backups += " ".join(site.stored_by(name)).encode()

    def take_step(self, kind: str, subject: str) -> set[str]:
        """Take a step, and return the nodes that the message has told to discard."""
        site = self.site
        if kind == "start over":
            subject = self.rng.choice(sorted(site.nodes))
        if kind in ("start over", "continue"):
            site.stop(site.names)
            words = "--yes", "--despite-newer", site.directory / subject
            is_done, said = site.hraftd("recover", *words)
            assert is_done or kind == "start over", said
            site.empty({*site.names} - {subject} if is_done else ())
            site.resume(site.names)
            return set()
        names = {
            it for it in site.names if it == subject or f"{host_of(it)}:" in subject
        }
        site.empty(names)
        for member, name in product(filter(site.serves, [*site.nodes]), sorted(names)):
            site.hraftd("remove", name, "--endpoint", address_of(member))
        site.resume(sorted(names))
        return names

    def follow_advice(self) -> str | None:
        """Return the kind of step that was taken, if any message has asked for one."""
        site = self.site
        site.warnings.clear()
        site.wait(SETTLING)
        choices = defaultdict(list)
        for text, responding in self.messages():
            for kind, pattern in STEPS.items():
                if found := re.search(pattern, text):
                    choices[kind].append((found, responding))
        if not choices:
            return None
        kind = self.rng.choice(sorted(choices))
        found, responding = self.rng.choice(choices[kind])
        held = {name: site.held_by(name) for name in site.nodes}
        if kind == "continue" and "Newest data" in found[0]:
            # Later lines cannot make up for this claim.
            self.backups = b""
        else:
            end_of_line = f"{found.string}\n".index("\n", found.end())
            is_heading = found[0].startswith("To continue")
            self.back_up(found.string[: end_of_line if is_heading else found.end()])
        responding = responding | self.take_step(kind, found[1])
        site.wait(5)
        kept = set().union(*map(site.held_by, site.nodes))
        for name in responding & held.keys():
            lost = {it for it in held[name] - kept if it.encode() not in self.backups}
            assert not lost, (
                f"{name} has lost {lost} to the step {kind!r}: {found.string}"
            )
        return kind


def run_story(directory: Path, seed: str) -> list[str]:
    """Return the kinds of step that the operator has taken."""
    rng = Random(seed)
    directory.mkdir()
    site = Site(directory, rng.choice(("abc", "abc", "abcd", "abcde")))
    with site.running():
        Mishaps(site, rng).happen()
        operator, steps = Operator(site, rng), []
        while len(steps) < 3 and (kind := operator.follow_advice()):
            steps.append(kind)
    return steps


@pytest.mark.parametrize("stories", [10, pytest.param(25, marks=pytest.mark.release)])
def test_operator_who_knows_nothing_loses_nothing(hosts: Hosts, stories: int) -> None:
    steps = Counter()
    for number in range(stories):
        # That directory is in memory, where syncing takes no time.
        steps.update(run_story(hosts.directory / str(number), f"{SEED} {number}"))
    assert len(steps) >= 3, steps


@pytest.mark.parametrize("kind", ["continue", "start over", "give up a cluster"])
def test_advice_saves_a_write_that_a_node_does_not_know_to_be_committed(
    hosts: Hosts, kind: str
) -> None:
    site = Site(hosts.directory, "abc")
    with site.running():
        site.boot()
        site.stop("a")
        site.wait(4)
        site.writes["write-0-"] = site.begin("PUT /key/write-0-?forward", name="b")
        site.finish(site.writes["write-0-"])
        site.stop("bc")
        site.hraftd("recover", "--yes", site.directory / "a")
        site.resume("ab")
        site.wait(SETTLING)
        assert site.held_by("b") - site.keys_of("b") == {"write-0-"}
        operator = Operator(site, Random(0))
        _, said = site.hraftd("status", "--endpoint", ",".join(map(address_of, "ab")))
        [line] = (it for it in said.splitlines() if re.search(STEPS[kind], it))
        # Starting over is also advised on its own.
        operator.back_up(START_OVER if kind == "start over" else line)
        assert b"write-0-" in operator.backups
