"""
The kinds of cluster that have users, and each way in which a user loses a right.

All have a ``bystander``, who may do all that the subject could, and loses nothing.
The subject of a revocation keeps at most the right to keys under ``open``.
"""

import shutil
import ssl
from base64 import b64encode
from json import loads
from typing import NamedTuple

from hraftd.common.tuning import Tuning
from hraftd.node.settings import Settings
from hraftd.raft.configuration import Server
from hraftd.security.credentials import POLL_SECONDS
from hraftd.security.directory import make_directory
from tests.laws.nodes import enable_authentication, etcd
from tests.laws.wires import HttpWire
from tests.tools import users as files
from tests.tools.etcd_json import prefix
from tests.tools.virtual_cluster import VirtualCluster, host_of


class Credentials(NamedTuple):
    """What a client presents."""

    headers: dict[str, str]
    #: The paths of a client certificate and of its key.
    certificate: tuple = ()
    #: The ``user`` argument of a Python client that presents the same.
    user: str | None = None


def with_password(name, password):
    user = f"{name}:{password}"
    header = f"Basic {b64encode(user.encode()).decode()}"
    return Credentials({"Authorization": header}, user=user)


class ClusterWithUsers(VirtualCluster):
    """
    Two nodes.

    :ivar subject: the credentials that will be revoked, by their kind.
    """

    tuning = Tuning(bcrypt_cost=4)

    def __init__(self, directory, names="ab"):
        super().__init__(directory, names)
        self.subject = {}
        self._login = None

    def open(self, kind, credentials, name):
        """Return a new connection to a node."""
        return self.connect(kind(self.tls_context(kind, credentials)), name)

    def call(self, line, body=None, headers=None):
        """Return the body of a successful response to the administrator, or None."""
        wire = self.open(HttpWire, Credentials({}), "a")
        with self.user.running():
            wire.begin(line, body, headers or self.credentials)
        self.until(lambda: wire.is_answered, step=0.002)
        with self.user.running():
            wire.transport.loseConnection()
        body = wire.received.partition(b"\r\n\r\n")[2]
        return loads(body) if wire.status == 200 else None

    def new_token(self):
        """Return what the subject's first password gets now; nothing if it fails."""
        if not self._login:
            return None
        name, password = self._login
        reply = self.call(*etcd("auth/authenticate", name=name, password=password))
        return reply and Credentials({"Authorization": reply["token"]})

    def use_password(self, name, password):
        self._login = name, password
        token = self.new_token()
        header = token.headers["Authorization"]
        self.subject |= {
            "password": with_password(name, password),
            "token": token,
            "gateway token": Credentials({"Grpc-Metadata-Token": header}),
        }


class EtcdUsers(ClusterWithUsers):
    """Nodes that run as ``hraftd-etcd``. A revocation yields when it is prepared."""

    client_options = {"tls": False}

    def tls_context(self, kind, credentials):
        return None

    def set_up(self):
        self.boot()
        self.elect("a")
        for role in "open", "secret":
            self.manage("role/add", name=role)
            self.permit(role, "READWRITE", **prefix(role))
        self.add_user("bystander", "root")
        self.bystander = with_password("bystander", "password")
        self.credentials = enable_authentication(self)

    def manage(self, method, **fields):
        self.succeed(*etcd(f"auth/{method}", **fields))

    def permit(self, role, access, **keys):
        self.manage("role/grant", name=role, perm={"permType": access, **keys})

    def add_user(self, name, *roles, password="password"):
        self.manage("user/add", name=name, password=password)
        for role in roles:
            self.manage("user/grant", user=name, role=role)

    def add_subject(self, role):
        self.add_user("subject", "open", role)
        self.use_password("subject", "password")

    def revoke_root(self):
        yield self.add_subject("root")
        self.manage("user/revoke", name="subject", role="root")

    def revoke_role(self):
        yield self.add_subject("secret")
        self.manage("user/revoke", name="subject", role="secret")

    def revoke_permission(self):
        yield self.add_subject("secret")
        self.manage("role/revoke", role="secret", **prefix("secret"))

    def allow_only_writes(self):
        yield self.add_subject("secret")
        self.permit("secret", "WRITE", **prefix("secret"))

    def delete_role(self):
        yield self.add_subject("secret")
        self.manage("role/delete", role="secret")

    def replace_user(self):
        yield self.add_subject("root")
        self.manage("user/delete", name="subject")
        self.add_user("subject", "root", password="another")

    def change_password(self):
        yield self.add_subject("root")
        self.manage("user/changepw", name="subject", password="another")

    def revoke_tokens(self):
        self.add_subject("root")
        del self.subject["password"]
        self._login = None
        yield
        self.manage("tokens/revoke")
        self.credentials = with_password("root", "secret").headers

    def enable(self):
        self.manage("disable")
        self.credentials = {}
        self.subject["nothing"] = Credentials({})
        yield
        self.manage("enable")
        self.credentials = with_password("root", "secret").headers

    NARROWINGS = (
        revoke_root,
        revoke_role,
        revoke_permission,
        allow_only_writes,
        delete_role,
    )
    REVOCATIONS = (*NARROWINGS, replace_user, change_password, revoke_tokens, enable)


class FileUsers(ClusterWithUsers):
    """Nodes that run with ``--secure``. A revocation yields when it is prepared."""

    def __init__(self, directory, names="ab"):
        super().__init__(directory, names)
        self.secure = directory / "secure"
        make_directory(self.secure)
        self.client_options = {"ca": self.secure / "ca.pem"}

    def _run(self, settings, reactor, system):
        name = settings.me.id
        host = host_of(name)
        secure = Settings(
            Server(name, f"{host}:2380", f"{host}:2379"),
            *(f"tcp:{port}:interface={host}" for port in (2380, 2379)),
            data_dir=settings.data_dir,
            join=() if name == "a" else (f"{host_of('a')}:2379",),
            secure=self.directory_of(name),
        )
        super()._run(secure, reactor, system)

    def directory_of(self, name):
        return self.secure

    def tls_context(self, kind, credentials):
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.load_verify_locations(self.secure / "ca.pem")
        context.set_alpn_protocols(["http/1.1" if kind is HttpWire else "h2"])
        if credentials.certificate:
            context.load_cert_chain(*credentials.certificate)
        return context

    def set_up(self):
        password = files.add_user(self.secure, "bystander", ["write", "call"])
        self.bystander = with_password("bystander", password)
        self._admin = (self.secure / "admin.password").read_text().strip()
        self.credentials = with_password("admin", self._admin).headers
        self.boot()

    def reload(self):
        """Wait until the nodes have seen the same files twice."""
        self.wait(2 * POLL_SECONDS + 0.5)

    def add_certificate(self, stem):
        paths = tuple(self.directory / f"{stem}.{it}" for it in ("crt", "key"))
        files.add_certificate(self.secure, "subject", *paths)
        return Credentials({}, paths)

    def add_subject(self, *rights):
        password = files.add_user(self.secure, "subject", rights)
        self.subject["certificate"] = self.add_certificate("first")
        self.subject["bearer"] = Credentials({"Authorization": f"Bearer {password}"})
        self.reload()
        self.use_password("subject", password)

    def narrow_rights(self):
        yield self.add_subject("write", "call")
        files.change_rights(self.secure, "subject", ["write:etcd/key/open"])
        self.reload()

    def drop_one_prefix(self):
        kept = "write:etcd/key/open", "write:etcd/lease/"
        yield self.add_subject("read:etcd/key/secret", *kept)
        files.change_rights(self.secure, "subject", kept)
        self.reload()

    def replace_user(self):
        yield self.add_subject("write", "call")
        files.remove_user(self.secure, "subject")
        files.add_user(self.secure, "subject", ["write", "call"])
        self.reload()

    def remove_old_credentials(self):
        self.add_subject("write", "call")
        files.add_user(self.secure, "subject", ["write", "call"])
        self.add_certificate("second")
        yield self.reload()
        files.remove_user(self.secure, "subject", but_newest=True)
        self.reload()

    def close_to_anyone(self):
        files.add_user(self.secure, "anyone", ["write", "call"])
        self.subject["nothing"] = Credentials({})
        yield self.reload()
        files.remove_user(self.secure, "anyone")
        self.reload()

    def change_admin_password(self):
        path, new = self.secure / "admin.password", "a long enough new password"
        path.write_text(f"{self._admin}\n{new}\n")
        self.reload()
        self.credentials = with_password("admin", new).headers
        yield self.use_password("admin", self._admin)
        path.write_text(f"{new}\n")
        self.reload()

    NARROWINGS = narrow_rights, drop_one_prefix
    REVOCATIONS = (
        *(*NARROWINGS, replace_user, remove_old_credentials),
        *(close_to_anyone, change_admin_password),
    )


class ReplicatedUsers(FileUsers):
    """The same, but each node keeps its first file, and changes go through the log."""

    def directory_of(self, name):
        own = self.directory / f"secure-{name}"
        if not own.exists():
            shutil.copytree(self.secure, own)
        return own

    def reload(self):
        version = self.call("GET /users")["version"]
        text = (self.secure / "users").read_text()
        assert self.call("PUT /users", {"version": version, "text": text})
        self.wait(0.2)

    REVOCATIONS = FileUsers.REVOCATIONS[:-1]
