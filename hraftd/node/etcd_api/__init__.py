"""
Serves etcd's API on every node's HTTP port, as JSON and over gRPC.

What a request does to the state is defined in :mod:`hraftd.node.kv.etcd`. This package
has everything else:

1. :mod:`.api` routes each request to a service: :mod:`.keys`, :mod:`.leases`,
   :mod:`.watches`, :mod:`.locks` or :mod:`.cluster`. These check limits and
   :mod:`.rights`, and share a :mod:`.backend`.
2. :mod:`.execution` evaluates reads and submits writes to the log, and :mod:`.renewals`
   renews many leases with few entries. :mod:`.grants` lets those renewals go first.
3. :mod:`.wire` reads and writes the JSON, and :mod:`.watching` streams changes.
4. :mod:`.grpc` translates gRPC calls into the same requests.
5. :mod:`.snapshots` writes and reads the files of etcd's backup tools. Like
   :mod:`.grpc`, it uses the messages of :mod:`.protocol` and :mod:`.protobuf`.

:mod:`.auth` manages the users, and :mod:`.members` the membership. :mod:`.queues` and
:mod:`.waiters` implement locks and elections, and :mod:`.probes` serves ``/livez`` and
``/readyz``. :mod:`.hashing` lets operators compare the members' keys.
:mod:`.reading` and :mod:`.response_sizes` keep large reads within the output budget.
:mod:`.unsupported` explains what hraftd lacks, and :mod:`.old_data` repairs the data
of older releases.

A node imports most of this when it receives its first etcd request (:mod:`.loading`).
"""
