"""
Keeps a new cluster from accepting commands until it has its expected voters.

The founder (:mod:`hraftd.server.identity.bootstrap`) creates a cluster in which it is
the only voter, and the other nodes join one at a time (dissertation 4.4). A command
that was committed in the meantime would depend on fewer disks than the operator asked
for. So the cluster is *forming*, and its leader refuses commands, until its log
contains a configuration with the expected number of voters. Every command comes after
that configuration, and cannot be committed without it. From then on the cluster has
*formed*, however its membership changes.

Any leader can tell whether the cluster has formed, whatever its own options are:

- The expected number of voters is part of the cluster id. Every member stores the id,
  and all releases treat it as an opaque string. A cluster whose id has no such number
  never waits.
- No server takes a snapshot of a cluster that is forming, because the snapshot would
  discard the earlier configurations. So a server that has a snapshot, including one
  written by a recovery, knows that the cluster has formed.

The dissertation has no such rule. A leader that runs a release before 0.5 does not
follow it. If such a leader has accepted a command, the cluster has data to keep, and
counts as formed.

The cluster id records the number (it ends in ``-expect3``), so every leader applies
this rule, whatever its own options are.
"""

from __future__ import annotations

import re
import uuid
from typing import TYPE_CHECKING

from attrs import frozen

if TYPE_CHECKING:
    from random import Random

    from hraftd.raft.consensus import ConsensusModule
    from hraftd.server.identity.cluster import ClusterIdentity

_EXPECTED = re.compile(r"-expect([0-9]{1,9})\Z")


def new_cluster_id(rng: Random, expected: int) -> str:
    """Return a random id for a cluster that must wait for ``expected`` voters."""
    unique = uuid.UUID(int=rng.getrandbits(128), version=4)
    return f"{unique}-expect{expected}" if expected > 1 else str(unique)


@frozen
class Forming:
    """The progress of a cluster that has not had its expected voters yet."""

    expected: int
    #: The ids of the current voters.
    voters: tuple[str, ...]

    @property
    def waits_for(self) -> str:
        """What the cluster is waiting for, as a phrase that follows "waits for"."""
        so_far = ", ".join(self.voters) or "none known to this node"
        return f"{self.expected} voters (so far: {so_far})"

    @property
    def reason(self) -> str:
        """The reason for refusing a request."""
        return f"the cluster is still forming, and waits for {self.waits_for}"


@frozen(eq=False)
class Formation:
    """Determines from a server's own log whether its cluster has formed."""

    _core: ConsensusModule
    _identity: ClusterIdentity

    def forming_at(self, index: int) -> Forming | None:
        """Return the cluster's progress at a log index; ``None`` if it had formed."""
        log = self._core.log
        if log.snapshot is not None:
            return None
        suffix = _EXPECTED.search(self._identity.cluster_id or "")
        if suffix is None:
            return None
        expected = int(suffix[1])
        history = log.configurations_until(index)
        if any(len(configuration.voters) >= expected for configuration in history):
            return None
        entries = log.between(log.memory_index + 1, index)
        if any(isinstance(entry.payload, bytes) for entry in entries):
            return None
        return Forming(expected, tuple(voter.id for voter in history[-1].voters))
