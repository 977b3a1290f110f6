"""
The daemon: all that turns a Raft server into a node of the key-value store.

Start with :func:`hraftd.node.wiring.build_node`, which builds every part of a node.
:mod:`.node` starts and stops those parts.

A request passes through four layers, of which each imports only those below it:

- :mod:`.etcd_api` serves etcd's API, as JSON and over gRPC.
- :mod:`.web` serves HTTP and hraftd's own API. :mod:`.status` is what it returns for
  ``/status``.
- :mod:`.gateway` carries out reads and writes, whichever protocol they came by.
- :mod:`.kv` is the state machine.

The other modules run the node around those layers:

- **Configuration.** :mod:`.options` turns options into :mod:`.settings`, and
  :mod:`.system` is what a node takes from the operating system.
- **Ports.** :mod:`.listening` opens the ports that :mod:`.native_ports` describes.
  :mod:`.secure_setup` and :mod:`.secure_agent` implement ``--secure``, and
  :mod:`.etcd_startup` lets a node start with etcd's flags and data.
- **Membership.** :mod:`.joining` makes a node a member of a cluster. :mod:`.survey`
  asks other nodes for their statuses, from which :mod:`.diagnosis` concludes why there
  is no leader. :mod:`.member_queries` asks other members on behalf of the APIs.
- **Health.** :mod:`.resources` keeps a node within its memory, disk and file
  descriptors, :mod:`.replica_monitor` notices differing replicas, and :mod:`.warnings`
  collects what they report.
- **The process.** :mod:`.logs` writes the logs, :mod:`.signals` and :mod:`.pid_file`
  handle signals and stale pid files, and :mod:`.graceful_stop` lets clients move to
  other nodes.
- **Recovery.** :mod:`.recovery` replaces the membership of a stopped node whose cluster
  has lost its majority, for :mod:`hraftd.cli.offline.recover`. :mod:`.recovery_source`
  refuses to recover from an older copy.
"""

# Importing a package inside this one, as the commands do, must not load a whole node.
__lazy_modules__ = ["hraftd.node.node", "hraftd.node.settings"]

from hraftd.node.node import CannotStart, Node
from hraftd.node.settings import Settings

__all__ = ["CannotStart", "Node", "Settings"]
