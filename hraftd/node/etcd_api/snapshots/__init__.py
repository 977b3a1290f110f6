"""
Converts between the store and the files of ``etcdctl snapshot save`` and ``restore``.

A snapshot is etcd's database (:mod:`.schema`, :mod:`.bbolt`), followed by its SHA-256
digest; :mod:`.saving` produces one. Restoring it checks and removes the digest, and
adds a write-ahead log (:mod:`.wal`) that lists the new members. :mod:`.restoring` reads
the restored database, and :mod:`hraftd.node.etcd_startup.etcd_import` stores the
result.
"""
