"""
TLS for a node's HTTP and Raft ports, and users with access rights.

Both are configured by the files in the security directory.

Read the modules in this order:

- :mod:`hraftd.security.directory`: the files and their requirements.
- :mod:`hraftd.security.users`: users, their passwords and their access rights.
  :mod:`~hraftd.security.grammar` parses those rights, :mod:`~hraftd.security.rights`
  evaluates them, and :mod:`~hraftd.security.edits` and :mod:`~hraftd.security.roles`
  change them. :mod:`~hraftd.security.adoption` covers their move into the cluster.
- :mod:`hraftd.security.certificates`: the cluster's certificate authority and the
  certificates that it issues.
- :mod:`hraftd.security.tls`: TLS between a connection and its protocol.
- :mod:`hraftd.security.credentials`: all of the above for one node, reloaded when the
  files change.
- :mod:`hraftd.security.access`: what a client needs to talk to a secure cluster.

:mod:`~hraftd.security.contexts` has the TLS settings,
:mod:`~hraftd.security.closing` closes connections,
:mod:`~hraftd.security.private_files` reads and writes secrets, and
:mod:`~hraftd.security.errors` has the package's exception.
:mod:`~hraftd.security.own_certificates`, :mod:`~hraftd.security.diagnosis` and
:mod:`~hraftd.security.foreign_certificates` deal with certificates that come from
elsewhere. :mod:`~hraftd.security.passwords` and :mod:`~hraftd.security.key_ranges`
serve etcd's users.

Nothing here depends on Raft or HTTP.
"""
