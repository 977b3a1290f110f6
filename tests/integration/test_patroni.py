"""
Patroni, unchanged, keeps PostgreSQL available on a secure cluster of three nodes.

There must never be two PostgreSQL primaries, whatever happens to the nodes.
"""

import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
import time
from contextlib import ExitStack, closing, contextmanager, suppress
from http.client import HTTPException
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest
import yaml
from attrs import define, field

from tests.etcd_api import b64
from tests.integration.etcd_command import EtcdCommandCluster, cluster
from tests.integration.lifecycle import members_file, recovered
from tests.project.pages import text_of
from tests.tools.etcd_json import call
from tests.tools.nodes import Connection, ask_leader, leader_among
from tests.tools.ports import free_port
from tests.tools.processes import ROOT, Program, command, until

from .etcd_users import Members
from .releases import upgrade
from .secure import run

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from tests.tools.nodes import NodeProcess, ProcessCluster

__all__ = ["cluster"]

# Not importorskip, as trial imports this module too.
try:
    import psycopg2
except ImportError:
    psycopg2 = None

_BINARIES = sorted(Path("/usr/lib/postgresql").glob("*/bin"))

pytestmark = [
    pytest.mark.release,
    pytest.mark.skipif(
        psycopg2 is None or not _BINARIES,
        reason='pip install ".[slow]", apt-get install postgresql',
    ),
]

#: Seconds for which a primary may stay in charge without hearing from the store. This
#: is Patroni's minimum.
LEASE = 20

#: PostgreSQL refuses to run as root. Its package creates this user.
_OWNER: dict[str, Any] = (
    {"user": "postgres", "group": "postgres", "extra_groups": []}
    if sys.platform != "win32" and os.getuid() == 0
    else {}
)


@define(eq=False)
class Member(Program):
    """Patroni, and the PostgreSQL server that it runs."""

    name: str
    sql_port: int = field(factory=free_port)
    api_port: int = field(factory=free_port)
    #: Each thread's session for :meth:`role`, which is polled. For every new session,
    #: PostgreSQL starts a process.
    _sessions: dict[int, Any] = field(factory=dict, init=False)

    def configure(self, store: dict[str, Any]) -> None:
        """Write Patroni's configuration: the sample, with other paths and ports."""
        settings = yaml.safe_load((ROOT / "conf/patroni.yml").read_text())
        assert settings["bootstrap"]["dcs"]["ttl"] == LEASE
        settings["name"], settings["etcd3"] = self.name, store
        settings["restapi"]["listen"] = f"127.0.0.1:{self.api_port}"
        settings["postgresql"] |= {
            "listen": f"127.0.0.1:{self.sql_port}",
            "data_dir": self.name,
            "bin_dir": str(_BINARIES[-1]),
        }
        self.directory.mkdir()
        file = self.directory / "patroni.yml"
        file.write_text(yaml.safe_dump(settings))
        if _OWNER:
            shutil.chown(self.directory, "postgres", "postgres")
        self.line = [command("patroni"), str(file)]
        self.popen = _OWNER

    def connect(self) -> Any:
        """Open a session with PostgreSQL, in which each statement commits."""
        connection = psycopg2.connect(
            host="127.0.0.1",
            port=self.sql_port,
            user="postgres",
            dbname="postgres",
            connect_timeout=3,
        )
        connection.autocommit = True
        return connection

    def role(self) -> str | None:
        """Return PostgreSQL's role, or ``None`` if it does not respond."""
        thread = threading.get_ident()
        # The first attempt fails if the server has been restarted since the last poll.
        for _ in range(2):
            try:
                if thread not in self._sessions:
                    self._sessions[thread] = self.connect()
            except psycopg2.Error:
                return None
            try:
                with self._sessions[thread].cursor() as cursor:
                    cursor.execute("SELECT pg_is_in_recovery()")
                    [is_replica] = cursor.fetchone()
            except psycopg2.Error:
                self._sessions.pop(thread).close()
            else:
                return "replica" if is_replica else "primary"
        return None

    def streams(self) -> bool:
        """Whether it follows the primary, and could take over."""
        with suppress(OSError, HTTPException):
            answer = Connection(self.api_port).ask("GET", "/patroni").content
            return answer.get("replication_state") == "streaming"
        return False

    def quiet_cycles(self) -> int:
        """Return how often Patroni has asked the store and found nothing to do."""
        return self.log.count("no action. I am")

    def kill(self) -> None:
        """Kill Patroni and PostgreSQL."""
        super().kill()
        with suppress(OSError, IndexError):
            pid = int(
                (self.directory / self.name / "postmaster.pid").read_text().split()[0]
            )
            os.kill(pid, signal.SIGQUIT)
            until(lambda: not Path(f"/proc/{pid}").exists(), "PostgreSQL has ended")


class Watch:
    """Checks continuously that there are never two primaries."""

    def __init__(self, members: Sequence[Member]) -> None:
        self._members = members
        self._is_over = threading.Event()
        self._thread = threading.Thread(target=self._poll)
        self.looks = 0
        self.problems: list[float] = []

    def __enter__(self) -> Watch:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._is_over.set()
        self._thread.join()

    def _poll(self) -> None:
        one, other = self._members
        while not self._is_over.wait(0.02):
            self.looks += 1
            # If a server is the primary both before and after the other is, the two
            # overlapped.
            if all(member.role() == "primary" for member in (one, other, one)):
                self.problems.append(time.time())


def primary_among(members: Sequence[Member]) -> Member | None:
    """Return the primary; ``None`` if there is none."""
    return next((member for member in members if member.role() == "primary"), None)


def switch_over(primary: Member, replica: Member) -> None:
    """Tell Patroni to swap the roles of two members."""
    order = {"leader": primary.name, "candidate": replica.name}
    answer = Connection(primary.api_port, 60).ask("POST", "/switchover", order)
    assert answer.status == 200, answer.body


@pytest.fixture
def password(secure_directory: Path) -> str:
    said = run("user", str(secure_directory), "patroni", "write:etcd/")
    return said.strip().removeprefix("patroni:")


@pytest.fixture
def nodes(
    request: pytest.FixtureRequest,
    processes: ProcessCluster,
    secure_directory: Path,
    password: str,
    as_tls_admin: None,
) -> list[NodeProcess]:
    """Return a cluster of this version, or of the release that the test asks for."""
    prefix = []
    if "released" in request.fixturenames:
        prefix = [sys.executable, str(request.getfixturevalue("released"))]
    options = ["--secure", str(secure_directory)]
    return processes.cluster(3, options=options, prefix=prefix)


@pytest.fixture
def members(
    nodes: list[NodeProcess], secure_directory: Path, password: str
) -> Iterator[list[Member]]:
    """Return the Patroni members, which have not been started yet."""
    store = {
        "hosts": [node.http for node in nodes],
        "protocol": "https",
        "username": "patroni",
        "password": password,
    }
    with patroni_members(store, secure_directory / "ca.pem") as found:
        yield found


@contextmanager
def patroni_members(
    store: dict[str, Any], authority: Path | None = None
) -> Iterator[list[Member]]:
    """Configure two members with an ``etcd3`` section, and kill them afterwards."""
    try:
        subprocess.run([command("patroni"), "--version"], cwd="/", check=True, **_OWNER)
    except PermissionError:
        pytest.skip("PostgreSQL's user may not read this checkout")
    # PostgreSQL's user may not read the directories of tests.
    with tempfile.TemporaryDirectory(prefix="patroni") as directory:
        folder = Path(directory)
        folder.chmod(0o755)
        if authority is not None:
            store = store | {"cacert": str(shutil.copy(authority, folder))}
        found = [Member(folder / name, name=name) for name in ("pg0", "pg1")]
        for member in found:
            member.configure(store)
        try:
            yield found
        finally:
            for member in found:
                member.kill()
                print(f"--- {member.name}\n{member.log[-20_000:]}")


def test_failover_never_produces_two_primaries(
    nodes: list[NodeProcess], members: list[Member]
) -> None:
    """A new primary takes over when the old one dies, and never earlier."""
    first, second = members
    times = {}

    def measured(what: str, condition: Any) -> None:
        began = time.monotonic()
        until(condition, what)
        times[what] = time.monotonic() - began

    with Watch(members) as watch, ExitStack() as stack:
        first.launch()
        measured("bootstrap", lambda: first.role() == "primary")
        second.launch()
        measured("replica", second.streams)
        # This is the command that ``docs/learning/teaching.rst`` says to watch.
        [line] = re.findall(r'watch "(.*)"', text_of("docs/learning/teaching.rst"))
        for port, member in zip(("8000", "8001"), members, strict=True):
            line = line.replace(f":{port}/", f":{member.api_port}/")
        roles = 'role": "primary"\nrole": "replica"'
        until(lambda: subprocess.getoutput(line) == roles, line)

        # Patroni restarts its watch when it learns of a new term from another response.
        assert ask_leader(nodes, "POST", "/leader").status == 200
        cycles = second.quiet_cycles() + 3
        measured("new term", lambda: second.quiet_cycles() >= cycles)
        assert "Error communicating with DCS" not in first.log + second.log

        switch_over(first, second)
        measured("switchover", lambda: second.role() == "primary" and first.streams())

        # The primary dies together with hraftd's leader.
        leader = leader_among(nodes)
        leader.kill()
        second.kill()
        measured("new primary", lambda: first.role() == "primary")
        leader.start()
        second.launch()
        measured("old primary follows", second.streams)

        # Without a majority, nobody may be the primary for longer than the lease.
        leader = leader_among(nodes)
        for node in (leader, nodes[nodes.index(leader) - 1]):
            stack.enter_context(node.suspended())
        measured("demotion", lambda: primary_among(members) is None)
        assert times["demotion"] < LEASE
        stack.close()
        measured("primary again", lambda: primary_among(members))
    print(times, watch.looks)
    assert watch.problems == []
    assert watch.looks > 100


def test_primary_survives_upgrade_and_restore_and_rows_survive_recovery(
    released: Path, nodes: list[NodeProcess], members: list[Member], tmp_path: Path
) -> None:
    """
    The upgrade is a rolling one. In the restored backup, the other member holds the
    lock.
    """
    former, primary = members
    inserted = 0

    def leader_key() -> dict[str, Any]:
        fields = {"key": "/service/class/leader"}
        [found] = call(leader_among(nodes), "kv/range", fields)["kvs"]
        return found

    def insert_for(cycles: int, cursor: Any) -> None:
        """Insert rows until both members have completed this many more cycles."""
        goals = {member: member.quiet_cycles() + cycles for member in members}

        def insert() -> bool:
            nonlocal inserted
            cursor.execute("INSERT INTO numbers VALUES (%s)", [inserted])
            inserted += 1
            return all(member.quiet_cycles() >= goal for member, goal in goals.items())

        until(insert, "both members reach the store")

    with Watch(members) as watch:
        former.launch()
        until(lambda: former.role() == "primary", "bootstrap")
        primary.launch()
        until(primary.streams, "the replica follows")
        assert leader_key()["value"] == former.name
        backup = ask_leader(nodes, "GET", "/backup")
        assert backup.status == 200
        switch_over(former, primary)
        until(lambda: primary.role() == "primary" and former.streams(), "switchover")
        lock = leader_key()

        # A demotion restarts PostgreSQL, and so would end this session.
        with closing(primary.connect()) as session, session.cursor() as cursor:
            cursor.execute("CREATE TABLE numbers (number int)")
            for node in nodes:
                upgrade(node)
                insert_for(2, cursor)
            assert leader_key() == lock
            restored = ask_leader(nodes, "POST", "/restore", backup.body)
            assert restored.status == 200, restored.body
            assert leader_key() == lock
            insert_for(3, cursor)
            assert leader_key() == lock
        assert former.streams()

        survivor = leader_among(nodes)
        for node in nodes:
            node.kill()
        until(lambda: primary_among(members) is None, "demotion")
        recovered(survivor, members_file(tmp_path, [survivor]))
        survivor.start()
        primary = until(lambda: primary_among(members), "there is a primary again")
        until(lambda: any(member.streams() for member in members), "it has a replica")
        with closing(primary.connect()) as session, session.cursor() as cursor:
            cursor.execute("SELECT count(*) FROM numbers")
            assert cursor.fetchone() == (inserted,)
    assert watch.problems == []
    assert watch.looks > 100
    for node in nodes:
        assert "Traceback" not in node.log


def test_primary_outlasts_a_new_password_hash_and_the_leader(
    cluster: EtcdCommandCluster,
) -> None:
    """As with Pigsty, Patroni is one of etcd's users, with only its own prefix."""
    nodes = Members(cluster)
    scope = yaml.safe_load((ROOT / "conf/patroni.yml").read_text())["scope"]
    nodes.enable("patroni", f"/service/{scope}/")
    hosts = [f"localhost:{cluster.client[name]}" for name in nodes.programs]
    store = {"hosts": hosts, "username": "patroni", "password": "patroni"}

    def leader_key() -> dict[str, str]:
        key = b64(f"/service/{scope}/leader")
        [found] = nodes.call("kv/range", key=key)["kvs"]
        return found

    def until_quiet() -> None:
        cycles = primary.quiet_cycles() + 3
        until(lambda: primary.quiet_cycles() >= cycles, "three quiet cycles")

    with patroni_members(store) as (primary, _):
        primary.launch()
        until_quiet()
        before = leader_key()
        nodes.call("auth/user/changepw", name="patroni", password="patroni")
        until_quiet()
        nodes.kill_leader()
        until_quiet()
        assert leader_key() == before
        assert primary.role() == "primary"
        assert "demot" not in primary.log.lower()
