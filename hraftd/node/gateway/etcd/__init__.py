"""
The parts of etcd's API that a node needs even if it never loads :mod:`.etcd_api`.

:mod:`.roster` is what that API records about members, and :mod:`.roster_keeper` stores
it and enforces it at a join. :mod:`.shared_entries` batches its writes,
:mod:`.lease_crowds` limits how many leases end together, and :mod:`.accounts_monitor`
knows whether there are users.
"""
