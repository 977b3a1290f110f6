"""Calls of the replicated class that must be refused, or end with an exception."""

from __future__ import annotations

import errno
from contextlib import suppress
from typing import TYPE_CHECKING, Any

import attrs

from hraftd.replicated.exceptions import RemoteError
from hraftd.simulator.whole.checks.promises import Promise
from hraftd.simulator.whole.users.guestbook import (
    Guestbook,
    Overbooked,
    Second,
    arrival_for,
    stay_for,
)

if TYPE_CHECKING:
    from hraftd.replicated.remote.caller import TwistedRemote
    from hraftd.simulator.whole.users.member import HostedMember
    from hraftd.simulator.whole.users.user import User


async def call_wrongly(
    user: User, book: HostedMember | TwistedRemote[Guestbook]
) -> None:
    """Make calls that could not run as they were meant, and must never be sent."""
    stay = stay_for("wrong 2", arrival_for("wrong 2"))
    mistakes: tuple[tuple[Any, ...], ...] = (
        (book.call, Guestbook.sign, 1),
        (book.call, Guestbook.sign, object()),
        (book.call, Guestbook.sign, "wrong 0", None, None),
        (book.call, Guestbook.arrive, "wrong 0", "2027-10-31T02:30:00"),
        (book.call, Guestbook.reserve, "wrong 2", attrs.asdict(stay, recurse=False)),
        (book.call, Guestbook.read),
        (book.call, Second.stamp, "wrong 0"),
        (book.read, Guestbook.sign, "wrong 0"),
    )
    for how, method, *arguments in user.rng.sample(mistakes, 3):
        with suppress(TypeError):
            await how(method, *arguments)
            _fail(user, f"{method.__name__} accepts {arguments}")


async def ask_oddly(user: User, book: TwistedRemote[Guestbook]) -> None:
    """Run a query whose outcome JSON cannot carry as it is."""
    what = user.rng.choice(("room", "file", "beds", "secret", "object", "view"))
    outcome: object
    try:
        if what == "view":
            outcome = await book.read(Guestbook.prices)
        else:
            outcome = await book.read(Guestbook.ask_for, what)
    except (KeyError, FileNotFoundError, Overbooked, RemoteError, TypeError) as error:
        outcome = error
    match what, outcome:
        case (
            ("room", KeyError(args=("nobody",)))
            | ("file", FileNotFoundError(errno=errno.ENOENT, filename="menu"))
            | ("beds", Overbooked(beds={"single": 0}))
            | ("secret", RemoteError(type="Secret"))
            | ("object", TypeError())
            | ("view", [("single", 40), ("double", 60)])
        ):
            pass
        case _:
            _fail(user, f"asking for {what!r} has ended with {outcome!r}")


def _fail(user: User, details: str) -> None:
    user.verdict.fail(Promise.REPLICATED, details)
