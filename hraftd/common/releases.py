"""
Decides whether a peer is new enough for a feature.

A peer describes itself in each handshake (:mod:`hraftd.peers.hello`), and its latest
description holds while it is down. There is one rule: **a peer supports only what it
has shown**. So a peer that has never been reached supports nothing, and one that names
no release, as before 0.7.0, supports nothing that needs one.

A feature that every member must honour, even after an outage, asks about all members.
A fallback that is harmful in itself asks only about the peers that have been reached.

Commands need a wire version instead of a :class:`Feature`, and the log records it
(:mod:`hraftd.gateway.writes.version_gate`).
"""

from __future__ import annotations

import re
from enum import Enum
from typing import NamedTuple

from hraftd import __version__

#: The first release of hraftd that speaks each wire version. Everything else derives
#: the newest version from this table.
RELEASES = {
    1: "0.1.0",
    2: "0.2.0",
    3: "0.3.0",
    4: "0.4.0",
    5: "0.8.0",
    6: "1.1.0",
    7: "1.1.0",
}


class PeerVersion(NamedTuple):
    """What a peer has shown of itself."""

    #: The negotiated wire version; 0 if the peer has never been reached.
    wire: int = 0
    release: str | None = None
    #: The flags that were set in its handshake.
    flags: frozenset[str] = frozenset()

    def supports(self, feature: Feature) -> bool:
        """Return whether the peer has shown all that a feature needs."""
        needed = feature.value
        if self.wire < needed.wire or not self.flags >= needed.flags:
            return False
        # A development version has the features of its release when it meets itself.
        return self.release == __version__ or (
            _order(self.release) >= _order(needed.release)
        )


class Feature(Enum):
    """The least that a peer must have shown, for each feature that needs its help."""

    #: It withholds its vote after responding to a leader, even across a restart.
    LEASE_READS = PeerVersion(wire=2)
    #: It keeps each user's idempotency keys separate, and supports indexes that are
    #: ahead of the log (:mod:`hraftd.kv.staged_backup`).
    USER_IDEMPOTENCY = PeerVersion(wire=3)
    #: It accepts :class:`hraftd.peers.hello.CheckFloor`.
    FLOORS = PeerVersion(flags=frozenset({"floors"}))
    #: It enforces :mod:`hraftd.gateway.etcd.roster`, and can take the place of an
    #: unstarted voter (:mod:`hraftd.node.joining.unstarted`).
    ETCD_MEMBERS = PeerVersion(release="0.9.0")
    #: It accepts :mod:`hraftd.security.tokens`.
    OPAQUE_TOKENS = PeerVersion(release="1.0.0")
    #: As the leader, it keeps locks across a restore (:mod:`hraftd.kv.locks`).
    LOCK_REPAIRS = PeerVersion(release="2.0.0")


#: A peer that has never been reached, and this node.
UNKNOWN = PeerVersion()
CURRENT = PeerVersion(
    max(RELEASES),
    __version__,
    frozenset(flag for feature in Feature for flag in feature.value.flags),
)


def _order(release: str | None) -> tuple[int, ...]:
    """Return a sort key, by which ``1.0.0.dev0`` comes just before ``1.0.0``."""
    parts = re.match(r"([0-9]{1,9})\.([0-9]{1,9})\.([0-9]{1,9})(.*)", release or "")
    if parts is None:
        return ()
    *numbers, suffix = parts.groups()
    # A suffix with a plus sign marks a packager's build of the release itself.
    return *map(int, numbers), suffix[:1] in ("", "+")
