"""
The command ``hraftd-etcd``, which starts an ordinary node with etcd's flags.

- :mod:`.etcd.flags` says what becomes of each flag.
- :mod:`.etcd.sources` reads them from the command line, the environment or a file.
- :mod:`.etcd.translation` turns them into a node's options, with :mod:`.etcd.tls` and
  :mod:`.etcd.tuning`.
- :mod:`.etcd.command` is the entry point.
"""
