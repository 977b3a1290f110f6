"""Size limits for client requests."""

from __future__ import annotations

from math import inf

from attrs import frozen


@frozen
class Limits:
    """A node's request size limits. Lengths are measured in UTF-8 bytes."""

    max_key_bytes: int = 1024
    max_value_bytes: int = 1024 * 1024
    #: The whole body of a request, as it arrives.
    max_body_bytes: int = 8 * 1024 * 1024
    #: The number of keys in one body. Later writes wait until all of them are set.
    max_pairs: int = 100_000
    #: The number of conditions and operations in one transaction, limited for the same
    #: reason. Each costs more than setting a key.
    max_operations: int = 10_000
    #: The length of each list in an etcd transaction, if ``--max-txn-ops`` is given.
    max_etcd_list: float = inf
    #: All keys and values in an etcd write, if ``--max-request-bytes`` is given.
    max_etcd_write_bytes: float = inf
    #: Shortens the interval at which an idle watcher is sent the current index.
    max_idle_seconds: float = inf
    #: Raises the cost at which the passwords of etcd's users are hashed.
    min_bcrypt_cost: int = 0
