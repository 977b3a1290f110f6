"""
TLS on both ports of a node, and users with permissions, from one directory.

Read the modules in this order:

- :mod:`hraftd.security.directory`: the files, and what they must be like.
- :mod:`hraftd.security.users`: who may do what, and passwords.
- :mod:`hraftd.security.certificates`: the cluster's authority, and what it signs.
- :mod:`hraftd.security.tls`: TLS between a connection and its protocol.
- :mod:`hraftd.security.credentials`: all of that for one node, which takes changes
  of the files while it runs.
- :mod:`hraftd.security.access`: what a client needs to talk to a secure cluster.
- :mod:`hraftd.security.fairness`: what keeps a crowd of clients from harming a node.

Nothing here knows Raft or HTTP.
"""
