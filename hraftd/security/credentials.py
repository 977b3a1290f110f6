"""
The credentials of one node: its certificates, and the users that it knows.

:class:`NodeSecurity` reads them from the directory when the node starts, and again
every few seconds. It takes what has changed without a restart. Of what is wrong then,
it keeps what it had, and :attr:`NodeSecurity.outdated` says why.
"""

from __future__ import annotations

import re
from platform import node as machine_name
from typing import TYPE_CHECKING, Any

from attrs import evolve, frozen
from twisted.application.service import Service
from twisted.internet.threads import deferToThreadPool
from twisted.logger import Logger

from hraftd.common.periodic import Periodic
from hraftd.security import contexts
from hraftd.security.access import of_contents
from hraftd.security.directory import read_directory
from hraftd.security.errors import SecurityError
from hraftd.security.users import SHORTEST_PASSWORD, Users

if TYPE_CHECKING:
    import ssl
    from collections.abc import Callable, Iterable, Iterator, Sequence
    from pathlib import Path

    from twisted.internet.defer import Deferred
    from twisted.python.failure import Failure

    from hraftd.security.access import Access
    from hraftd.security.certificates import Certificate
    from hraftd.security.directory import Contents

#: Seconds between two looks at the directory. What has changed is taken when it has
#: stayed the same for that time, so that no file is read while it is being copied.
POLL_SECONDS = 5.0

#: In seconds.
_DAY = 86_400


@frozen
class Credentials:
    users: Users
    #: For requests to the HTTP ports of other nodes.
    access: Access
    certificates: Certificates

    @classmethod
    def of(cls, contents: Contents, names: Sequence[str]) -> Credentials:
        """Make them; ``names`` are the hosts in the node's own addresses."""
        made: Any = {part: make(contents, names) for part, (_, make) in _PARTS.items()}
        return cls(**made)


@frozen
class Certificates:
    #: For the HTTP port, for the Raft port, and for connections to other Raft ports.
    http: ssl.SSLContext
    peers_in: ssl.SSLContext
    peers_out: ssl.SSLContext
    of_node: Certificate
    #: ``None`` if the HTTP port has none of its own.
    of_http: Certificate | None
    #: Why ``http.pem`` or lines of ``names`` are not used; empty if all are.
    trouble: str = ""

    @property
    def seconds_left(self) -> float:
        """Seconds until the first of the node's certificates expires."""
        both = (self.of_node, self.of_http or self.of_node)
        return min(certificate.seconds_left for certificate in both)

    @property
    def is_old(self) -> bool:
        """Whether the node should make these anew, though no file has changed."""
        return self.of_node.is_old or bool(self.of_http and self.of_http.has_expired)


def _users(contents: Contents, _: Sequence[str]) -> Users:
    text = contents.text("users")
    if contents.get("users") is not None and not text.strip():
        raise SecurityError("users is empty; a file without users has a comment")
    return Users.parse(text, contents.lines("admin.password"))


def _certificates(contents: Contents, names: Sequence[str]) -> Certificates:
    # The library for certificates takes a while to import, and only secure nodes need
    # it.
    from hraftd.security.certificates import (
        certificate_of_node,
        is_certificate_name,
        new_certificate,
        read_certificate,
    )

    ca_pem = contents["ca.pem"]
    node_pem = contents.get("node.pem")
    troubles = []
    if node_pem is not None:
        of_node = certificate_of_node(node_pem, ca_pem)
    else:
        lines = contents.lines("names", errors="replace")
        valid = filter(is_certificate_name, lines)
        of_node = new_certificate(ca_pem, contents["ca.key"], [*names, *valid])
        if junk := [line for line in lines if not is_certificate_name(line)]:
            others = f" and {len(junk) - 1} more" if len(junk) > 1 else ""
            troubles.append(
                f"ignoring the line {junk[0][:80]!r}{others} of the file 'names'; "
                "write one host name or IP address on each line, without a port"
            )
    http_pem = contents.get("http.pem")
    of_http = None if http_pem is None else read_certificate(http_pem, "http.pem")
    if of_http is not None and of_http.has_expired:
        troubles.append(
            f"http.pem expired on {of_http.ends:%Y-%m-%d}; the HTTP port shows the "
            "certificate of the node in its place"
        )
        of_http = None
    http = contexts.for_http(of_node.pem)
    if of_http is not None:
        http = contexts.for_http(of_http.pem, for_nodes=http)
    return Certificates(
        http,
        contexts.for_peers_in(of_node.pem, ca_pem),
        contexts.for_peers_out(of_node.pem, ca_pem),
        of_node,
        of_http,
        "; ".join(troubles),
    )


#: The parts of :class:`Credentials`, each with its files and what makes it of them.
#: They are independent: when a certificate has expired, new users count all the same.
_PARTS: dict[str, tuple[tuple[str, ...], Callable[..., Any]]] = {
    "users": (("users", "admin.password"), _users),
    "access": (
        ("ca.pem", "admin.password", "http.pem"),
        lambda contents, _: of_contents(contents),
    ),
    "certificates": (
        ("ca.pem", "ca.key", "node.pem", "http.pem", "names"),
        _certificates,
    ),
}


def _is_short(password: str) -> bool:
    return len(password) < SHORTEST_PASSWORD


def _without_new_short(contents: Contents, used: Contents) -> tuple[Contents, str]:
    """Return files without a new ``admin.password`` that can be guessed, and why."""
    name = "admin.password"
    try:
        new = {*contents.lines(name)} - {*used.lines(name)}
    except SecurityError:
        # Whoever needs the file says why it cannot be read.
        return contents, ""
    if not any(map(_is_short, new)):
        return contents, ""
    return (
        evolve(contents, files={**contents.files, name: used[name]}),
        f"a new password in {name} needs {SHORTEST_PASSWORD} or more characters",
    )


class NodeSecurity(Service):
    """
    The credentials of a node, always up to date.

    :ivar current: the latest that were right.
    :ivar insecure_too: whether clients and peers without TLS may do everything.
    :ivar outdated: why files of the directory are not in use; empty if all are.
    """

    _log = Logger()

    def __init__(
        self,
        directory: Path,
        hosts: Iterable[str],
        reactor: Any,
        *,
        insecure_too: bool = False,
    ) -> None:
        """
        Read the directory. This blocks.

        :param hosts: those of the node's own addresses.
        :param insecure_too: whether the node also serves clients and peers that speak
            without TLS, and lets them do everything, as a node without security does.
        :raises SecurityError: if something there is wrong or missing.
        """
        self.insecure_too = insecure_too
        self._directory = directory
        self._reactor = reactor
        self._names = [*hosts, "localhost", "127.0.0.1", "::1"]
        if re.fullmatch(r"[\w-]{1,63}(\.[\w-]{1,63})*", machine_name()):
            # People can give a machine names that no host can have.
            self._names.append(machine_name())
        self._seen = read_directory(directory)
        #: The files of which each part of :attr:`current` was made.
        self._used = {
            part: self._seen.only(files) for part, (files, _) in _PARTS.items()
        }
        self.current = Credentials.of(self._seen, self._names)
        self.outdated = self.current.certificates.trouble
        self._listeners: list[Callable[[], object]] = []
        self._looking = Periodic(reactor, POLL_SECONDS, self._poll)

    def access(self) -> Access:
        """Return how the node asks the HTTP ports of others now."""
        return self.current.access

    @property
    def weaknesses(self) -> Iterator[str]:
        """What an administrator should mend, each in a sentence."""
        if self.outdated:
            yield f"the node cannot use all of {self._directory}: {self.outdated}"
        if self.short_password:
            yield self.short_password
        days = self.current.certificates.seconds_left / _DAY
        if days < 30:
            yield (
                f"a certificate in {self._directory} expires in {max(days, 0):.0f} "
                "days; put a new one in its place"
            )

    @property
    def short_password(self) -> str:
        """Why anybody can become the administrator; empty if nobody can."""
        if not any(map(_is_short, self._used["users"].lines("admin.password"))):
            return ""
        return (
            f"{self._directory / 'admin.password'} holds a password that can be "
            f"guessed: it has fewer than {SHORTEST_PASSWORD} characters"
        )

    def on_change(self, tell: Callable[[], object]) -> None:
        """Have a function called whenever :attr:`current` is new."""
        self._listeners.append(tell)

    def startService(self) -> None:
        Service.startService(self)
        self._looking.startService()

    def stopService(self) -> None:
        Service.stopService(self)
        self._looking.stopService()

    def _poll(self) -> Deferred[None]:
        # In a thread, as a disk may hang, and making a certificate takes a while.
        looked: Deferred[tuple[Credentials, str]] = deferToThreadPool(
            self._reactor, self._reactor.getThreadPool(), self._read
        )
        # Also after an error of a listener: otherwise this would be the last look.
        return looked.addCallback(self._take).addErrback(self._failed)

    def _read(self) -> tuple[Credentials, str]:
        """Return the credentials to use, and why some of the files are not in them."""
        try:
            contents = read_directory(self._directory)
        except SecurityError as error:
            return self.current, str(error)
        seen, self._seen = self._seen, contents
        if contents != seen:
            # Somebody may still be copying.
            return self.current, self.outdated
        contents, refused = _without_new_short(contents, self._used["users"])
        found, errors = self.current, [refused]
        for part, (files, make) in _PARTS.items():
            wanted = contents.only(files)
            is_old = part == "certificates" and self.current.certificates.is_old
            if wanted == self._used[part] and not is_old:
                continue
            try:
                found = evolve(found, **{part: make(contents, self._names)})
            except SecurityError as error:
                errors.append(str(error))
            else:
                self._used[part] = wanted
        errors.append(found.certificates.trouble)
        return found, "; ".join(dict.fromkeys(filter(None, errors)))

    def _take(self, found: tuple[Credentials, str]) -> None:
        credentials, outdated = found
        if outdated and outdated != self.outdated:
            self._log.warn(
                "the node cannot use all of {directory}: {reason}",
                directory=str(self._directory),
                reason=outdated,
            )
        self.outdated = outdated
        if credentials is not self.current:
            self.current = credentials
            self._log.info(
                "the node uses new certificates or users from {directory}",
                directory=str(self._directory),
            )
            for tell in self._listeners:
                tell()

    def _failed(self, failure: Failure) -> None:
        self._log.failure(
            "cannot look at the directory of the secure cluster", failure=failure
        )
