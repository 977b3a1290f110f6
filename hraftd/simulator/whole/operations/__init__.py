"""
What the operator does, following ``docs/operations.rst`` and ``docs/recovery.rst``.

The :mod:`.operator` chooses among the procedures in :mod:`.members`, :mod:`.backups`
and :mod:`.disasters`, which are built from the steps in :mod:`.upkeep`. Each procedure
returns whether it was carried out.
"""
