"""
The two places where the users can be: a security directory's file, or the cluster.

``hraftd user DIR`` first asks the nodes. It edits the file only if no node could store
the change, as before the first start or during an upgrade. Otherwise it changes the
cluster, and replaces the file with a marker (:mod:`hraftd.security.adoption`), after
which it never falls back to the file.
"""

from __future__ import annotations

import time
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Protocol

import msgspec

from hraftd.cli.client.survey import endpoint_addresses
from hraftd.cli.dispatch import client_arguments, describe_error
from hraftd.cli.exit_codes import FAILED, UNAVAILABLE, USAGE, CommandError
from hraftd.client import HraftdError, PreconditionFailed
from hraftd.client.blocking import Client
from hraftd.client.failover.denials import DENIALS
from hraftd.client.failover.retry import Call
from hraftd.client.messages.request import Request, RequestKind
from hraftd.client.messages.validation import in_json
from hraftd.client.responses import read
from hraftd.node.status import NodeStatus, is_status
from hraftd.security.access import for_loaded_files
from hraftd.security.adoption import changed_names, digest_of, is_marker
from hraftd.security.directory import editing_users, mark_users, read_directory
from hraftd.security.edits import UserLines
from hraftd.security.errors import SecurityError
from hraftd.security.roles import needs_roles
from hraftd.server.identity.other_clusters import find_other_clusters

if TYPE_CHECKING:
    from argparse import Namespace
    from collections.abc import Callable, Iterator, Sequence

    from hraftd.cli.output import Screen

#: How many seconds a node has to respond before the command turns to the file.
_STATUS_SECONDS = 2.0

#: Seconds between two attempts, while the nodes have yet to read a changed file.
_POLL_SECONDS = 0.5

_UPGRADE = "requires every member to run hraftd 3.0.0; upgrade or start the others"


class Place(Protocol):
    """Holds the text of the users."""

    def read(self) -> UserLines:
        """Return the current users."""

    def change[T](self, edit: Callable[[UserLines], T]) -> T:
        """Store an edit and return its result. The edit may be called repeatedly."""


class _Stored(msgspec.Struct, frozen=True):
    """The response to ``GET /users``."""

    version: str
    revision: int
    text: str
    #: The digest of the file that the cluster has adopted, or that the node reads.
    file: str


def user_command(options: Namespace) -> str:
    """Return the beginning of a command line that edits the same users."""
    return f"hraftd user {'--cluster' if options.dir is None else options.dir}"


class _File:
    """The ``users`` file of a security directory."""

    def __init__(
        self, options: Namespace, screen: Screen, statuses: Sequence[NodeStatus] = ()
    ) -> None:
        """:param statuses: those of the nodes that have responded."""
        self._options = options
        self._screen = screen
        self._statuses = statuses

    def read(self) -> UserLines:
        text = read_directory(self._options.dir).text("users")
        return UserLines(text, user_command(self._options))

    def change[T](self, edit: Callable[[UserLines], T]) -> T:
        with editing_users(self._options.dir) as users:
            before = users.text
            result = edit(users)
            after = users.text
            is_new = needs_roles(after) and not needs_roles(before)
            if is_new and _is_outdated(self._statuses):
                raise CommandError(FAILED, f"a role, deny or admin {_UPGRADE}")
        self._screen.error(
            f"Only the file has changed, since {self._why()}. Copy "
            f"{self._options.dir / 'users'} to every node"
        )
        if not self._statuses:
            # An old copy of the directory looks like one that no node has used yet.
            self._screen.error(
                "If the cluster already keeps its users, the file gives no access; "
                "repeat this command once it can reach a node"
            )
        return result

    def _why(self) -> str:
        if _is_outdated(self._statuses):
            return "not every member is known to run hraftd 3.0.0"
        if self._statuses:
            return "the cluster has no leader"
        endpoints = ", ".join(self._options.endpoint)
        return f"no node of the cluster was reached at {endpoints} (see --endpoint)"


class _Cluster:
    """The users in the replicated state."""

    def __init__(
        self, client: Client, options: Namespace, screen: Screen, own_text: str | None
    ) -> None:
        """:param own_text: the text in the directory, if the command names one."""
        self._client = client
        self._options = options
        self._screen = screen
        self._own_text = own_text

    def read(self) -> UserLines:
        return UserLines(self._get({}).text, user_command(self._options))

    def change[T](self, edit: Callable[[UserLines], T]) -> T:
        deadline = time.monotonic() + self._options.timeout
        stored = self._get_latest(deadline)
        while True:
            users = UserLines(stored.text, user_command(self._options))
            result = edit(users)
            before, text = stored, users.text
            if text == before.text:
                break
            with suppress(PreconditionFailed):
                self._put(before.version, text)
                break
            stored = self._get_latest(deadline)
            # The conflict may be with an earlier attempt, whose response was lost.
            if _has_change(stored.text, before.text, text):
                break
            if time.monotonic() > deadline:
                reason = "the users keep changing; nothing was changed, so try again"
                raise CommandError(UNAVAILABLE, reason)
        if before.revision or text != before.text:
            self._mark(before)
        return result

    def _get(self, query: dict[str, str]) -> _Stored:
        request = Request(RequestKind.READ, "GET", "/users", query)
        call = Call(request, lambda reply: read(reply.content, _Stored), None)
        stored: _Stored = self._client._request(lambda _: call)
        return stored

    def _put(self, version: str, text: str) -> None:
        body = in_json({"version": version, "text": text})
        # The version makes the request safe to repeat.
        request = Request(RequestKind.WRITE, "PUT", "/users", body=body)
        self._client._request(lambda _: Call(request, lambda _: None, None))

    def _get_latest(self, deadline: float) -> _Stored:
        """Return the users. If they are still in files, those must be the own one."""
        own = self._own_text
        while True:
            is_last = time.monotonic() > deadline
            stored = self._get({"level": "linearizable"})
            if stored.revision or own is None:
                return stored
            if stored.text == ("" if is_marker(own) else own):
                return stored
            if is_last or is_marker(own):
                path = self._options.dir / "users"
                # The own file may be the outdated one, and would revive users.
                compare = "compare them and copy the right one to every node, or "
                advice = "" if is_marker(own) else compare
                raise CommandError(
                    FAILED,
                    f"a node reads a users file that differs from {path}, so nothing "
                    f"was changed; {advice}use --cluster in place of the directory to "
                    "change the users that the nodes have",
                )
            time.sleep(_POLL_SECONDS)

    def _mark(self, stored: _Stored) -> None:
        """Replace the file of any directory in use, unless that would hide an edit."""
        if self._options.secure is None:
            return
        directory = Path(self._options.secure).expanduser()
        own = self._own_text
        if own is None:
            with suppress(SecurityError):
                own = read_directory(directory).text("users") or None
        if own is None or is_marker(own):
            return
        path = directory / "users"
        if own and digest_of(own) != stored.file and own != stored.text:
            self._screen.error(
                f"warning: {path} differs from the file that the cluster has taken its "
                "users from; repeat any intended change with this command, and then "
                "delete the file"
            )
            return
        # In a read-only directory, the file stays as the nodes expect it.
        with suppress(SecurityError):
            mark_users(directory, own)
            if self._screen.err.isatty():
                self._screen.error("The cluster keeps its users now; copy no file")


def _has_change(text: str, before: str, after: str) -> bool:
    """Return whether a text has the edited users and roles as the edit left them."""
    pairs = zip(changed_names(before, after), changed_names(after, text), strict=True)
    return all({*edited}.isdisjoint(differing) for edited, differing in pairs)


@contextmanager
def open_place(options: Namespace, screen: Screen) -> Iterator[Place]:
    """Yield the place of a command's users, and turn errors into ``CommandError``."""
    try:
        own_text = None
        if options.dir is not None:
            contents = read_directory(options.dir)
            own_text = contents.text("users")
            if not is_marker(own_text) and not _has_access(options.dir):
                yield _File(options, screen)
                return
        try:
            client = Client(**client_arguments(options))
        except ValueError as error:
            raise CommandError(USAGE, str(error)) from error
        with client:
            yield _choose(client, options, screen, own_text)
    except SecurityError as error:
        raise CommandError(FAILED, str(error)) from error
    except HraftdError as error:
        raise CommandError(*describe_error(error, options)) from error


def _has_access(directory: Path) -> bool:
    try:
        for_loaded_files(read_directory(directory))
    except SecurityError:
        return False
    return True


def _choose(
    client: Client, options: Namespace, screen: Screen, own_text: str | None
) -> Place:
    statuses = _statuses(client, options)
    if own_text is None or is_marker(own_text):
        if _is_outdated(statuses):
            raise CommandError(FAILED, f"keeping users in the cluster {_UPGRADE}")
    elif not any(map(_can_store_users, statuses)):
        return _File(options, screen, statuses)
    return _Cluster(client, options, screen, own_text)


def _can_store_users(status: NodeStatus) -> bool:
    """Return whether a node's cluster keeps its users, or could begin to do so now."""
    if status.users_revision == 0:
        return status.leader is not None
    return status.users_revision is not None


def _is_outdated(statuses: Sequence[NodeStatus]) -> bool:
    """Return whether these are secure nodes whose cluster may have a node of 2.0.0."""
    return bool(statuses) and all(
        it.users is not None and it.users_revision is None for it in statuses
    )


def _statuses(client: Client, options: Namespace) -> list[NodeStatus]:
    """
    Ask each endpoint once, and return the statuses of those that respond.

    :raises HraftdError: if a node of this cluster denies access, and none responds.
    """
    statuses = {}
    denial = None
    for address in endpoint_addresses(options):
        try:
            document = client.status(
                address, timeout=min(options.timeout, _STATUS_SECONDS)
            )
        except HraftdError as error:
            if error.code in DENIALS:
                denial = error
        else:
            if is_status(document):
                statuses[address] = NodeStatus.parse(document)
    if denial is not None and not statuses:
        raise denial
    clusters = {address: status.cluster for address, status in statuses.items()}
    if any(find_other_clusters(it, clusters) for it in clusters.values() if it):
        raise CommandError(
            FAILED,
            "the endpoints belong to different clusters, so nothing was done; see "
            "hraftd status, and list only one cluster's nodes in --endpoint",
        )
    return [*statuses.values()]
