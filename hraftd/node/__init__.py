"""
A running node: its services, its log, joining and recovery.

A good order in which to read the modules:

1. :mod:`~hraftd.node.settings` holds the configuration, which
   :mod:`hraftd.node.options` builds from the command line.
2. :mod:`~hraftd.node.node` assembles the parts of a node, and starts and stops them.
   :mod:`~hraftd.node.listening` opens its ports, and :mod:`~hraftd.node.system` is what
   it takes from the operating system.
3. :mod:`~hraftd.node.joining` makes a node a member of a cluster.
   :mod:`~hraftd.node.survey` asks other nodes for their statuses, from which
   :mod:`~hraftd.node.diagnosis` concludes why the node has no leader.
4. :mod:`~hraftd.node.resources` keeps it within its memory, disk and file descriptors.
   :mod:`~hraftd.node.replica_monitor` warns about differing replicas.
5. :mod:`~hraftd.node.logs` writes the logs. :mod:`~hraftd.node.signals` and
   :mod:`~hraftd.node.pid_file` handle signals and stale pid files, and
   :mod:`~hraftd.node.graceful_stop` lets clients move to other nodes.
6. :mod:`~hraftd.node.secure_setup` and :mod:`~hraftd.node.secure_agent` implement
   ``--secure``.
7. :mod:`~hraftd.node.recovery` replaces the membership of a stopped node whose cluster
   has lost its majority; :mod:`hraftd.cli.offline.recover` is the command-line
   interface for it. :mod:`~hraftd.node.recovery_source` refuses an older copy.
8. :mod:`~hraftd.node.etcd_startup` lets a node start with etcd's flags and data.

``hraftd/README.rst`` explains how to add an option.
"""

# Importing a package inside this one, as the commands do, must not load a whole node.
__lazy_modules__ = ["hraftd.node.node", "hraftd.node.settings"]

from hraftd.node.node import CannotStart, Node
from hraftd.node.settings import Settings

__all__ = ["CannotStart", "Node", "Settings"]
