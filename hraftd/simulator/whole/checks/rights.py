"""
A plain model of etcd's users, which judges whether a request had to be refused.

It shares no code with the product: a right is a pair of an access and a single key.
The operator makes one change at a time. So the rights are a series of states, each of
which may hold from the first attempt to create it until the next one is acknowledged.
"""

from __future__ import annotations

from math import inf
from typing import TYPE_CHECKING, NamedTuple

from attrs import define, evolve, field, frozen

from hraftd.simulator.whole.checks.promises import Promise

if TYPE_CHECKING:
    from collections.abc import Mapping

    from hraftd.simulator.whole.checks.promises import Verdict
    from hraftd.testing.testbed.clock import World

#: The access that only root has, such as making a backup.
ADMIN = "admin", ""


class Credentials(NamedTuple):
    """What a request presents."""

    name: str
    password: str
    #: For a token, the :attr:`Rights.period` values in which it may have been issued.
    periods: frozenset[int] | None = None


@frozen
class Rights:
    """Who may do what at one time."""

    is_enabled: bool = False
    #: How often authentication has been disabled, which ends all tokens.
    period: int = 0
    passwords: Mapping[str, str] = field(factory=dict)
    #: Each user's name, with ``"read"`` or ``"write"`` and a key.
    granted: frozenset[tuple[str, str, str]] = frozenset()

    def allow(self, credentials: Credentials | None, need: tuple[str, str]) -> bool:
        if not self.is_enabled:
            return True
        if credentials is None:
            return False
        name, password, periods = credentials
        if self.passwords.get(name) != password:
            return False
        if periods is not None and self.period not in periods:
            return False
        return name == "root" or (name, *need) in self.granted


@define
class _Era:
    rights: Rights
    earliest: float
    latest: float = inf


class RightsHistory:
    """The rights of one cluster over time."""

    def __init__(self, world: World, verdict: Verdict) -> None:
        self._world = world
        self._verdict = verdict
        self._eras = [_Era(Rights(), -inf)]

    @property
    def newest(self) -> Rights:
        return self._eras[-1].rights

    def begin_change(self, **changes: object) -> None:
        """Record that the operator is about to ask for a change."""
        rights = evolve(self.newest, **changes)  # type: ignore[arg-type]
        self._eras.append(_Era(rights, self._world.now))

    def end_change(self) -> None:
        """Record that the change has been acknowledged."""
        self._eras[-2].latest = self._world.now

    def possible_since(self, time: float) -> list[Rights]:
        """Return the rights that may have held at some point from then until now."""
        return [era.rights for era in self._eras if era.latest >= time]

    def judge(
        self,
        what: str,
        began: float,
        credentials: Credentials | None,
        need: tuple[str, str],
        *,
        is_served: bool,
    ) -> None:
        """Fail the schedule unless some rights explain what a request has just got."""
        possible = self.possible_since(began)
        candidates = [credentials]
        if credentials and credentials.periods:
            # A token is from just one of its periods.
            periods = [frozenset({period}) for period in credentials.periods]
            candidates = [credentials._replace(periods=it) for it in periods]
        outcomes = {rights.allow(it, need) for rights in possible for it in candidates}
        if is_served not in outcomes:
            outcome = "served" if is_served else "denied"
            details = f"{what} from {began:.4f} with {credentials} was {outcome}"
            self._verdict.fail(Promise.RIGHTS, f"{details}, despite {possible}")
