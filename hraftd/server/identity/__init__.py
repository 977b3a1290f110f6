"""
Which cluster a server belongs to, and whether a peer is the member it claims to be.

:mod:`.cluster` decides which peers a server accepts, by the rules of
:mod:`.cluster_ids`. :mod:`.bootstrap` and :mod:`.formation` create a cluster, and
:mod:`.pending_recovery` completes a recovery. :mod:`.other_clusters` explains a second
cluster. :mod:`.floors` and :mod:`.floor_raising` recognise an old data directory, and
:mod:`.lineage` a restored history; :mod:`.floor_table` stores what they need.
:mod:`.comparison` decides whose data an operator may safely give up.
"""
