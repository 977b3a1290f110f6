"""The arguments that ``from_env`` passes on to a client, for type checkers."""

from __future__ import annotations

from typing import TYPE_CHECKING, TypedDict

if TYPE_CHECKING:
    from collections.abc import Iterable
    from pathlib import Path
    from random import Random

    from twisted.internet.interfaces import IReactorTime
    from twisted.web.iweb import IAgent

    from hraftd.client.messages.validation import Duration, Level
    from hraftd.security.access import Latest


class ClientOptions(TypedDict, total=False):
    """See :class:`hraftd.client.Client`."""

    endpoints: Iterable[str] | str
    timeout: Duration
    level: Level | None
    wait_for_nodes: bool
    ca: str | Path | None
    user: str | None
    secure: str | Path | Latest | None
    tls: bool
    # Only the Twisted client takes these.
    reactor: IReactorTime | None
    agent: IAgent | None
    rng: Random | None
