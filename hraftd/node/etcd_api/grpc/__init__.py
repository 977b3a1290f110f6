"""
etcd's gRPC API, served on the HTTP port.

Each message is translated into a request of :mod:`hraftd.node.etcd_api`, so etcd's
behaviour is implemented once, and rights, limits, the audit log and metrics are those
of the JSON API.

1. :mod:`.http2` and :mod:`.headers` implement HTTP/2, :mod:`.connection` adds limits,
   and :mod:`.streams` frames gRPC's messages.
2. :mod:`.messages` converts between protocol buffers and the JSON API's fields.
3. :mod:`.service` chooses the class for a call, from :mod:`.calls`, :mod:`.watching` or
   :mod:`.renewals`.
4. :mod:`.shortcuts` serves the most common calls more quickly.

:mod:`.health` and :mod:`.saving` serve health checks and snapshots. :mod:`.deadlines`
reads a call's timeout, :mod:`.leaders` ends the streams that require a leader, and
:mod:`.status` lists the ways in which a call can end.

``docs/reference/etcd.rst`` describes what clients can rely on, and
``docs/reference/limits.rst`` has the limits that protect the node.
"""
