"""
What the operator does, following the manual's pages on operations and recovery.

The :mod:`.operator` chooses among the procedures in :mod:`.members`, :mod:`.backups`
and :mod:`.disasters`, which are built from the steps in :mod:`.upkeep`. Each procedure
returns whether it was carried out.

:mod:`.old_disks` reuses names, and starts the disks that had them before.
:mod:`.restored_volumes` rolls back any number of disks at once.

:mod:`.drills`, :mod:`.quota` and :mod:`.divergence` fill disks, fill the quota and
damage a replica, and :mod:`.impairments` calls a node that has such a fault for long.
:mod:`.slips` and :mod:`.wrong_starts` are the operator's mistakes, after which
:mod:`.advice` follows the nodes' messages and :mod:`.inspection` checks their status.
:mod:`.releases` upgrades the nodes, :mod:`.upgrades` and :mod:`.edits` change the
replicated class, and :mod:`.monitoring` polls the nodes. :mod:`.addresses`,
:mod:`.clocks` and :mod:`.members_file` support moves and recoveries.
"""
