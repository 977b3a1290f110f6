"""
One node as a process: its options, its services, joining and recovery.

A good order to read the modules in:

1. :mod:`~hraftd.cli.node_options` turns the command line into
   :class:`~hraftd.node.settings.Settings`.
2. :mod:`~hraftd.node.node` puts all parts of a node together, and starts and stops
   them.
3. :mod:`~hraftd.cli.tap` is the ``twistd`` plugin, and :mod:`~hraftd.cli.run_node` the
   ``hraftd`` command that runs it in the foreground.
4. :mod:`~hraftd.node.log_writer`, :mod:`~hraftd.node.log_lines`,
   :mod:`~hraftd.node.signals` and :mod:`~hraftd.node.pid_file` keep what is outside of
   the process from holding up or ending the node.
5. :mod:`~hraftd.node.joining` makes a node a member of an existing cluster.
   :mod:`~hraftd.node.secure_setup` and :mod:`~hraftd.node.secure_agent` have what
   ``--secure`` changes.
6. :mod:`~hraftd.node.recovery` gives a stopped node other members, for a cluster that
   has lost its majority; :mod:`~hraftd.cli.recover` is its command.

To add an option, add it to ``optParameters`` or ``optFlags`` in ``options``, a field
for it to ``Settings``, and what ``--help`` cannot say to ``docs/reference.rst``.
"""

from hraftd.node.node import CannotStart, Node
from hraftd.node.settings import Settings

__all__ = ["CannotStart", "Node", "Settings"]
