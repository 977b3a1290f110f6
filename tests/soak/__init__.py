"""
A soak test: three real nodes under full load, for as long as you like.

::

    venv/bin/pip install -e ".[test,bench]"
    venv/bin/python -m tests.soak --seconds 3600

Writers create, overwrite and delete keys through hraftd's API and etcd's gRPC API, some
with TTLs or leases. Meanwhile the nodes, a cluster of :mod:`tests.faults`, are killed
and replaced, replaced members come back from their old disks, and snapshots are taken.
The first node is never restarted, so that a leak shows in its memory. It needs Linux.

The exit status is 1 if a write is lost, a node exits by itself or raises an unexpected
alarm, the replicas differ or the cluster does not recover; the nodes' data and logs are
then kept. Failed requests and slowness are only reported, because kills cause them too.
"""
