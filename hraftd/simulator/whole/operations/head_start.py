"""
A founder that starts as if its cluster had been running for years.

While the log is short, a log index, a client's index and the offset between them are
all close to each other or to 0. Code that confuses them then seems to work.
"""

from __future__ import annotations

from contextlib import closing
from typing import TYPE_CHECKING

from hraftd.node.kv.commands import ETCD_BATCH_VERSION
from hraftd.node.kv.snapshot import encode_chunks
from hraftd.node.kv.snapshot_header import Header
from hraftd.node.recovery import write_chunks
from hraftd.raft.configuration import Configuration
from hraftd.raft.messages import HardState, Snapshot
from hraftd.server.identity.formation import new_cluster_id
from hraftd.simulator.whole.checks.states import State
from hraftd.storage.database import Database

if TYPE_CHECKING:
    from hraftd.simulator.whole.cluster import Cluster
    from hraftd.simulator.whole.machines import Machine

#: Where the log begins.
_LOG_INDEX = 2 * 10**12
#: How far shared entries have put clients' indexes ahead of the log. Both numbers
#: exceed the jump of a restore, and their sum is still behind the clock.
_DRIFT = 9 * 10**11


def give_head_start(cluster: Cluster, founder: Machine) -> None:
    """Write the data of an old cluster of one, without keys, to an empty machine."""
    header = Header(0, version=ETCD_BATCH_VERSION, batch_offset=_DRIFT)
    chunks = [*encode_chunks(header, (), (), ())]
    with closing(Database(founder.data_dir, founder.id)) as database:
        database.open()
        content = write_chunks(database, chunks)
        members = Configuration((founder.as_member,))
        snapshot = Snapshot(_LOG_INDEX, 1, members, content.size, content.digest)
        cluster_id = new_cluster_id(cluster.rng, expected=1)
        database.write(HardState(1), [], cluster_id, snapshot=snapshot)
    founder.volume.sync_all()
    cluster.history.timeline.begin_with(State.of_snapshot(chunks))
