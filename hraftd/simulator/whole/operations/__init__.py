"""
What the operator does, following the manual's pages on operations and recovery.

The :mod:`.operator` chooses among the procedures in :mod:`.members`, :mod:`.backups`
and :mod:`.disasters`, which are built from the steps in :mod:`.upkeep`. Each procedure
returns whether it was carried out.
"""
