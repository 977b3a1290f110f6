"""
A running node: its services, its log, joining and recovery.

A good order in which to read the modules:

1. :mod:`~hraftd.node.settings` holds the configuration, which
   :mod:`hraftd.cli.node.options` builds from the command line.
2. :mod:`~hraftd.node.node` assembles the parts of a node, and starts and stops them.
   :mod:`~hraftd.node.listening` opens its ports, :mod:`~hraftd.node.fd_limits` limits
   their connections, and :mod:`~hraftd.node.disk_space` monitors the disk.
3. :mod:`~hraftd.node.joining` makes a node a member of a cluster, and diagnoses why it
   has no leader.
4. :mod:`~hraftd.node.log_writer`, :mod:`~hraftd.node.log_lines`,
   :mod:`~hraftd.node.log_files` and :mod:`~hraftd.node.audit_file` write the logs
   without blocking the reactor. :mod:`~hraftd.node.signals` and
   :mod:`~hraftd.node.pid_file` handle signals and stale pid files.
5. :mod:`~hraftd.node.secure_setup` and :mod:`~hraftd.node.secure_agent` implement
   ``--secure``.
6. :mod:`~hraftd.node.recovery` replaces the membership of a stopped node whose cluster
   has lost its majority; :mod:`hraftd.cli.offline.recover` is the command-line
   interface for it. :mod:`~hraftd.node.recovery_source` refuses an older copy.

:mod:`~hraftd.node.memory` and :mod:`~hraftd.node.budgets` adapt a node to its memory,
and :mod:`~hraftd.node.system` is what it takes from the operating system.
:mod:`~hraftd.node.quota_monitor` and :mod:`~hraftd.node.replica_monitor` warn about a
full quota and differing replicas. :mod:`~hraftd.node.etcd_ports`,
:mod:`~hraftd.node.data_directory`, :mod:`~hraftd.node.etcd_import` and
:mod:`~hraftd.node.undone_restore` let a node start with etcd's flags and data.

``hraftd/README.rst`` explains how to add an option.
"""

from hraftd.node.node import CannotStart, Node
from hraftd.node.settings import Settings

__all__ = ["CannotStart", "Node", "Settings"]
