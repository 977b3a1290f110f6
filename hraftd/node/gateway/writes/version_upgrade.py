"""
Raises the cluster's wire version as soon as every member speaks the newest one.

So a new cluster begins with that version, and an upgraded cluster gets it without a
step that an operator could forget. Older releases cannot apply the entry, so it ends
the rollback to them.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from attrs import define, field

from hraftd.node.kv.codec import encode_command
from hraftd.node.kv.commands import NEWEST_VERSION, RequireVersion

if TYPE_CHECKING:
    from hraftd.node.gateway.writes.version_gate import VersionGate
    from hraftd.node.kv.store import KeyValueStore
    from hraftd.server.raft_server import RaftServer


@define(eq=False)
class VersionUpgrade:
    """One node's part in this, for whenever it leads."""

    _server: RaftServer
    _store: KeyValueStore
    _gate: VersionGate
    _is_proposing: bool = field(default=False, init=False)

    def poll(self) -> None:
        """Propose the newest version if that is due. After a failure, poll again."""
        if self._store.version == NEWEST_VERSION or self._is_proposing:
            return
        if self._server.leads and self._gate.allows(NEWEST_VERSION):
            self._is_proposing = True
            command = encode_command(RequireVersion(NEWEST_VERSION))
            self._server.propose(command).addBoth(self._done)

    def _done(self, _: object) -> None:
        self._is_proposing = False
