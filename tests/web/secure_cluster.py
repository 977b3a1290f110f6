"""Three in-memory nodes with a real security directory, but without TLS."""

from types import SimpleNamespace
from unittest.mock import patch

from attrs import define, field

from hraftd.node.gateway.forwarding import OnFollower
from hraftd.node.kv.commands import SetUsers
from hraftd.node.kv.users import StoredUsers
from hraftd.raft.ready import Timing
from hraftd.security.credentials import NodeSecurity
from hraftd.security.directory import make_directory
from hraftd.security.users import basic_authorization, user_line
from hraftd.server.raft_server import RaftServer
from tests.tools.servers import member
from tests.tools.site_cluster import SiteCluster
from tests.tools.sites import build_gateway, build_site
from tests.web.secure import SECRET


@define(eq=False, kw_only=True)
class SecureCluster(SiteCluster):
    """Its nodes share a security directory, and start without users."""

    directory: object
    securities: dict = field(factory=dict)
    gateways: dict = field(factory=dict)

    def serve(self, name):
        secure = self.directory / "secure"
        if not secure.exists():
            make_directory(secure)
            (secure / "admin.password").write_text(f"admin{SECRET}\n")
        (self.directory / name).mkdir(exist_ok=True)
        server, clock = self.group.servers[name], self.group.clock
        self.securities[name] = NodeSecurity(secure, [], clock)
        self.gateways[name] = build_gateway(server, self.group.stores[name], clock)
        self.network.sites[member(name).http] = build_site(
            self.gateways[name],
            server,
            clock,
            security=self.securities[name],
            data_dir=self.directory / name,
        )

    def restart(self, name):
        # As in a node, the site exists before the server applies its log.
        with patch.object(RaftServer, "startService"):
            server = self.group.start(name)
        self.serve(name)
        server.startService()
        self.elect()
        self.catch_up()

    def call(self, name, line, user="u", body=None):
        return self.ask(name, *line.split(), body, headers_of(user))

    def node(self, name):
        """Return what a raw connection needs of a node."""
        site = self.network.sites[member(name).http]
        return SimpleNamespace(site=site, clock=self.group.clock)

    def isolate(self, name):
        """Cut a node off, and wait until it has noticed."""
        self.group.cut(name)
        self.group.ticks(3 * Timing().election_timeout)

    def take_snapshot(self, name):
        assert self.call(name, "POST /snapshot", "admin").code == 200

    def put(self, key, value):
        answer = self.call("a", f"PUT /key/{key}?forward", "admin", value.encode())
        return answer.json["index"]

    def write_file(self, text, readers="abc"):
        (self.directory / "secure" / "users").write_text(f"# users\n{text}")
        for security in map(self.securities.get, readers * 2):
            security._apply(security._read())
        self.group.ticks(8)

    def set_users(self, text, *, waits=True):
        file = (self.directory / "secure" / "users").read_text()
        revision = self.group.stores["a"].users_revision + 1
        command = SetUsers(StoredUsers(revision, text, "admin", file))
        writing = self.gateways["a"].write(command, OnFollower.FORWARD)
        self.group.until(lambda: writing.called)
        if waits:
            self.catch_up()


def headers_of(user):
    """:param user: ``NAME`` with its correct password, or ``NAME:PASSWORD``."""
    if user is None:
        return {}
    pair = user if ":" in user else f"{user}:{user}{SECRET}"
    return {"Authorization": basic_authorization(pair).decode()}


def users_with(*rights, password=f"u{SECRET}"):
    return f"{user_line('u', password, rights)}\n" if rights else ""
