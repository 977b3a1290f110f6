"""Turns etcd's flags into the options of a node, with etcd's defaults."""

from __future__ import annotations

import os
import re
from functools import partial
from hashlib import sha256
from typing import TYPE_CHECKING, NamedTuple

from attrs import evolve
from twisted.logger import Logger

from hraftd.cli.etcd.flags import FlagError
from hraftd.cli.etcd.tls import certificates_of
from hraftd.cli.etcd.tuning import limits_of, options_of
from hraftd.cli.node.options import Exit, Options
from hraftd.common.addresses import (
    advertised_address,
    is_loopback,
    listening_endpoint,
    parse_address,
)
from hraftd.common.environment import SECURE
from hraftd.common.spelling import ETCD
from hraftd.node.etcd_startup.data_directory import has_data
from hraftd.node.options.conversion import parse_path
from hraftd.node.settings import EtcdSettings, Port
from hraftd.raft.configuration import (
    Configuration,
    MembershipConflict,
    Server,
    check_server_id,
)
from hraftd.storage.database_file import stored_node_id

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping, Sequence
    from pathlib import Path


_log = Logger()

_DEFAULTS = {
    "name": "default",
    "listen-client-urls": "http://localhost:2379",
    "listen-peer-urls": "http://localhost:2380",
    "initial-cluster-state": "new",
    "initial-cluster-token": "etcd-cluster",
    "election-timeout": "1000",
    "max-request-bytes": "1572864",
}


class _Url(NamedTuple):
    scheme: str
    #: ``host:port``, which may be a wildcard address or have port 0.
    address: str

    @classmethod
    def parse(cls, text: str, flag: str) -> _Url:
        parts = re.fullmatch(r"(https?)://((\[.*\]|[^:/]*):\d+)/?", text.strip())
        if parts is None:
            raise FlagError(f"--{flag}: expected http[s]://HOST:PORT, not {text!r}")
        try:
            listening_endpoint(parts[2])
        except ValueError as error:
            raise FlagError(f"--{flag}: {error}") from error
        return cls(parts[1], parts[2])


def _hosts(urls: Iterable[_Url]) -> list[str]:
    """Return each host at which these URLs can be reached, once."""
    addresses = filter(None, (advertised_address(url.address) for url in urls))
    return [*dict.fromkeys(parse_address(address).host for address in addresses)]


def _advertised(urls: Sequence[_Url], host: str, port: int) -> _Url:
    """
    Choose the URL that others can most likely reach, since a member has only one.

    ``host`` replaces a wildcard address, and ``port`` replaces port 0.
    """

    def dialled(url: _Url) -> _Url:
        instead = f"{host}:{int(url.address.rpartition(':')[2]) or port}"
        return _Url(url.scheme, advertised_address(url.address) or instead)

    chosen = min(map(dialled, urls), key=lambda url: is_loopback(url.address))
    if list(urls) != [chosen]:
        given = ",".join(map("://".join, urls))
        _log.info("advertising {url} for {given}", url="://".join(chosen), given=given)
    return chosen


def _name_in(data_dir: Path, given: str) -> str:
    """Return the member's name: the one in its database, or else the given one."""
    stored = stored_node_id(data_dir)
    if stored not in (None, given):
        _log.warn(
            "{data_dir} belongs to the member {stored}, so --name {given} is ignored",
            data_dir=data_dir,
            stored=stored,
            given=given,
        )
    return stored or given


def _check_founders(members: Mapping[str, list[_Url]]) -> None:
    """Raise :exc:`FlagError` unless the list can be a cluster's first configuration."""
    configuration = Configuration()
    try:
        for name, urls in members.items():
            check_server_id(name)
            configuration = configuration.with_server(Server(name, urls[0].address))
    except (ValueError, MembershipConflict) as error:
        raise FlagError(f"--initial-cluster: {error}") from error


class EtcdOptions(Options):
    """The options of a node, taken from etcd's flags instead of a command line."""

    def __init__(self, flags: Mapping[str, str]) -> None:
        super().__init__()
        self._given_flags = flags
        self._flags = {**_DEFAULTS, **flags}
        self.spelling = ETCD
        if flags.get("initial-cluster") == "default=http://localhost:2380":
            # This is etcd's default, which it adapts to the member's name.
            del self._flags["initial-cluster"]

    def parseOptions(self, options: list[str] | None = None) -> None:
        """Set :attr:`settings` and :attr:`log_level`, or raise :exc:`FlagError`."""
        given = self._flags["name"]
        members = self._members()
        data_dir = self._flags.get("data-dir", f"{given}.etcd")
        directory = parse_path("--data-dir", data_dir)
        name = _name_in(directory, given)
        # A member may have been renamed in the list too.
        entry = name if name in members else given
        own = self._urls("initial-advertise-peer-urls") or members.get(entry)
        peer = _advertised(own or self._urls("listen-peer-urls"), "localhost", 2380)
        urls = self._urls("advertise-client-urls") or self._urls("listen-client-urls")
        client = _advertised(urls, peer.address.rpartition(":")[0], 2379)
        others = {it: urls[0] for it, urls in members.items() if it != entry}
        if any(url.scheme != peer.scheme for url in others.values()):
            raise FlagError("--initial-cluster: peers must all use http, or all https")
        # A proxy may add TLS for clients.
        direct = client if client.scheme == "http" else None
        clients = self._ports(direct, "listen-client-urls", "listen-client-http-urls")
        peers = self._ports(peer, "listen-peer-urls")
        metrics = self._ports(None, "listen-metrics-urls")
        is_new = self._flags["initial-cluster-state"] == "new"

        line = [f"--id={name}", f"--haddr={client.address}", f"--raddr={peer.address}"]
        if others:
            line.append(f"--join={','.join(url.address for url in others.values())}")
        if others and is_new:
            # Two majorities of the same members overlap, so only one cluster can form.
            line.append(f"--expect={len(members) // 2 + 1}")
        self._parse([*line, *options_of(self._flags)])
        assert self.settings is not None
        if self.settings.secure is not None:
            raise FlagError(f"{SECURE} cannot be used with etcd's flags; unset it")
        self._check_state(members, has_data=has_data(directory))
        founders = tuple(Server(it, url.address) for it, url in others.items())
        hosts = _hosts([client, peer, *urls, *self._urls("listen-client-urls")])
        files_for = partial(
            certificates_of, self._flags, data_dir=directory, hosts=hosts
        )
        etcd = EtcdSettings(
            clients,
            peers,
            metrics,
            client_files=files_for("", clients + metrics),
            peer_files=files_for("peer-", peers),
            client_scheme=client.scheme,
            peer_scheme=peer.scheme,
            has_peer_url=bool(own),
            token=self._token(members) if is_new else None,
            notify_socket=os.environ.get("NOTIFY_SOCKET"),
            founders=founders if is_new else (),
            listed=tuple((it, url.address) for it in members for url in members[it]),
        )
        self.settings = evolve(self.settings, data_dir=directory, etcd=etcd)

    def _parse(self, line: list[str]) -> None:
        try:
            super().parseOptions(line)
        except Exit as error:
            text = re.sub(r"^hraftd: | \(see hraftd --help\)$", "", str(error))
            raise FlagError(text) from error

    def postOptions(self) -> None:
        super().postOptions()
        assert self.settings is not None
        limits = limits_of(self._given_flags, self.settings.limits)
        self.settings = evolve(self.settings, limits=limits)

    def _urls(self, flag: str) -> list[_Url]:
        texts = self._flags[flag].split(",") if flag in self._flags else []
        return [_Url.parse(text, flag) for text in texts]

    def _ports(self, advertised: _Url | None, *flags: str) -> tuple[Port, ...]:
        # "localhost" and "127.0.0.1" are one endpoint.
        ports = {
            Port(listening_endpoint(url.address), url.scheme == "https", flag): None
            for flag in flags
            for url in self._urls(flag)
        }
        plain = {port.endpoint for port in ports if not port.has_tls}
        for flag in flags:
            for scheme, address in self._urls(flag):
                is_shared = listening_endpoint(address) in plain
                if scheme == "https" and is_shared and int(address.split(":")[-1]):
                    raise FlagError(
                        f"--{flag}: hraftd cannot serve both http and https at "
                        f"{address}; give each its own port"
                    )
        schemes = {"https" if port.has_tls else "http" for port in ports}
        if advertised is not None and advertised.scheme not in schemes:
            url = "://".join(advertised)
            raise FlagError(f"--{flags[0]} lacks the scheme of the advertised {url}")
        return tuple(ports)

    def _members(self) -> dict[str, list[_Url]]:
        members: dict[str, list[_Url]] = {}
        for entry in filter(None, self._flags.get("initial-cluster", "").split(",")):
            name, _, text = entry.strip().partition("=")
            url = _Url.parse(text or entry, "initial-cluster")
            members.setdefault(name, []).append(url)
        return members

    def _check_state(
        self, members: Mapping[str, list[_Url]], *, has_data: bool
    ) -> None:
        name = self._flags["name"]
        state = self._flags["initial-cluster-state"]
        if state not in ("new", "existing"):
            raise FlagError("--initial-cluster-state must be new or existing")
        if has_data:
            return
        if members and name not in members:
            raise FlagError(f"--initial-cluster does not list the --name {name}")
        if state == "new":
            _check_founders(members)
        elif len(members) < 2:
            raise FlagError(
                "--initial-cluster-state is existing, but the node has no data, and "
                "--initial-cluster lists no other member"
            )

    def _token(self, members: Mapping[str, list[_Url]]) -> str:
        """Digest the token and the members' URLs, as etcd does for its cluster id."""
        urls = sorted(url.address for urls in members.values() for url in urls)
        text = ascii([self._flags["initial-cluster-token"], *urls])
        return sha256(text.encode()).hexdigest()
