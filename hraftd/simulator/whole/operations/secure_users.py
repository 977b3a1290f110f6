"""
An operator of a secure cluster, who keeps adding, narrowing and removing users.

The nodes begin with a ``users`` file, and later get outdated copies of it. Each change
is repeated at random nodes until one of them shows it, and
:mod:`hraftd.simulator.whole.checks.removals` is told when it began and ended.
"""

from __future__ import annotations

from hashlib import sha256
from itertools import count, permutations
from typing import TYPE_CHECKING

from hraftd.client.messages.request import Request, RequestKind
from hraftd.client.messages.validation import in_json
from hraftd.security.adoption import MARKER
from hraftd.simulator.whole.checks.removals import Removals, Right
from hraftd.simulator.whole.operations.upkeep import Upkeep
from hraftd.simulator.whole.security import (
    ADMIN_PASSWORD,
    directory_of,
    make_directories,
)
from hraftd.simulator.whole.users.former_users import KEYS, FormerUser, ask_as

if TYPE_CHECKING:
    from collections.abc import Sequence

    from hraftd.simulator.whole.users.user import User

#: How many users there are at a time, and how many former passwords stay in use.
_USERS = 2
_FORMER = 1

#: The chance that a member is cut off from the others just before a change.
_CUT_OFF_CHANCE = 0.3

#: The access of each password to each key.
type _Users = dict[str, dict[str, str]]


def _text_of(users: _Users) -> str:
    """Return the text of a ``users`` file. A password is also its user's name."""
    text = "# users\n"
    for name, keys in users.items():
        rights = " ".join(f"{access}:{key}" for key, access in keys.items())
        text += f"{name} {sha256(name.encode()).hexdigest()} {rights}\n"
    return text


def _rights_of(users: _Users) -> set[Right]:
    return {
        Right(name, each, key)
        for name, keys in users.items()
        for key, access in keys.items()
        for each in ("read", access)
    }


class SecureOperator:
    """Runs such a cluster from the machine of a user."""

    def __init__(self, user: User) -> None:
        self._user = user
        self._cluster = cluster = user.cluster
        self._rng = user.rng
        self._upkeep = Upkeep(user, expects=False)
        self._removals = Removals(cluster.world, cluster.history.timeline, user.verdict)
        self._numbers = count()
        self._users: _Users = {}
        for _ in range(_USERS):
            self._users |= self._new_user()
        #: What the clients use, and the texts that a node's file may get.
        self._passwords = [*self._users]
        self._files = [MARKER, _text_of(self._users)]
        #: The host of a member that clients can reach, but its peers cannot.
        self._cut_off: str | None = None

    def _new_user(self) -> _Users:
        return {f"user{next(self._numbers)}": dict.fromkeys(KEYS, "write")}

    async def run(self, clients: Sequence[User]) -> None:
        """Create the cluster, and change its users until the user is done."""
        user = self._user
        machines = [self._cluster.new_machine() for _ in range(self._cluster.size)]
        directories = [directory_of(it.data_dir) for it in machines]
        make_directories(directories, _text_of(self._users))
        await self._upkeep.create(machines)
        self._removals.end_change(_rights_of(self._users), ())
        for client in clients:
            running = FormerUser(client, self._removals, self._passwords).run()
            client.start(client.name, running)
        while not user.is_done:
            await user.sleep(self._rng.uniform(0, 0.5))
            if self._cut_off is None and self._rng.random() < _CUT_OFF_CHANCE:
                self._cut_off_member()
                await user.sleep(self._rng.uniform(0, 0.1))
            await self._change(self._next_users())
            if self._rng.random() < 0.2:
                file = self._rng.choice(directories) / "users"
                file.write_text(self._rng.choice(self._files), "ascii")
        await self._upkeep.until_whole()

    def _cut_off_member(self) -> None:
        """Let a member miss the next changes."""
        network = self._cluster.network
        hosts = [it.host for it in self._cluster.members]
        host = self._cut_off = self._rng.choice(hosts)
        links = [it for it in permutations(hosts, 2) if host in it]
        self._user.say("ops", f"isolates {host}")
        for link in links:
            network.block(link)

        def reconnect() -> None:
            self._cut_off = None
            for link in links:
                network.unblock(link)

        self._cluster.world.after(self._rng.choice((0.15, 0.3, 2.5)), None, reconnect)

    def _next_users(self) -> _Users:
        """Narrow one of a user's rights, or replace the user with a new one."""
        users = dict(self._users)
        name = self._rng.choice([*users])
        if users[name] and self._rng.random() < 0.4:
            keys = users[name] = dict(users[name])
            if keys.pop(key := self._rng.choice([*keys])) == "write":
                keys |= self._rng.choice(({}, {key: "read"}))
            return users
        del users[name]
        return users | self._new_user()

    async def _change(self, users: _Users) -> None:
        before, after = _rights_of(self._users), _rights_of(users)
        self._removals.begin_removal(before - after)
        text = _text_of(users)
        while not await self._has_stored(text):
            await self._user.sleep(0.05)
        self._removals.end_change(after - before, before - after)
        self._user.say("ops", f"the users are now {users}")
        self._cluster.transcript.seen["change of users: done"] += 1
        former = [it for it in self._passwords if it not in users]
        self._passwords[:] = [*former[-_FORMER:], *users]
        self._files.append(_text_of(self._users))
        self._users = users

    async def _has_stored(self, text: str) -> bool:
        """Make one attempt, and return whether the cluster surely has the text."""
        hosts = [it.host for it in self._cluster.members if it.host != self._cut_off]
        host = self._rng.choice(hosts)
        get = Request(RequestKind.LOCAL, "GET", "/users", {"level": "linearizable"})
        stored = await ask_as(self._user, host, ADMIN_PASSWORD, get)
        if stored is None or stored.status != 200:
            return False
        if stored.content["text"] == text:
            return True
        body = in_json({"version": stored.content["version"], "text": text})
        put = Request(RequestKind.LOCAL, "PUT", "/users", body=body)
        response = await ask_as(self._user, host, ADMIN_PASSWORD, put)
        return response is not None and response.status == 200
