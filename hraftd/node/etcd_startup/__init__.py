"""
Lets a node start with etcd's flags and data.

:mod:`.data_directory` decides what becomes of etcd's files, :mod:`.etcd_import` imports
them, and :mod:`.undone_restore` warns if the cluster replaces that data.
:mod:`.etcd_ports` opens the ports, :mod:`.self_signed` makes certificates for them, and
:mod:`.peer_addresses` checks the peers'. :mod:`.removal` notices the node's removal.
"""
