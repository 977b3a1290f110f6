"""
The fast path: dispatches simple key requests to their routes without twisted.web.

Nearly all requests read or write keys, and use the simplest form that HTTP allows.
twisted.web and Klein create a dozen objects for each one, which costs more than serving
the request itself. So a connection (:mod:`hraftd.node.web.connections.channel`) offers
incoming bytes to the fast path first:

1. :mod:`~hraftd.node.web.fast_path.reading` finds a complete request in those bytes.
2. :mod:`~hraftd.node.web.fast_path.dispatch` looks up the request's route in a table
   built from Klein's URL map, and calls the matching method of
   :class:`hraftd.node.web.routes.keys.KeyAPI`.
3. :mod:`~hraftd.node.web.fast_path.request` stands in for twisted.web's request, and
   builds the response.

The fast path also caches the response to a read for up to a second, as long as the key
does not change. Its parser skips the headers that no route reads, such as cookies and
trace ids, so requests from proxies and browsers are fast too.

The fast path knows nothing about what requests do, so a new ``KeyAPI`` route is fast
without any change here, unless it reads a new header. Anything unusual, and any request
that is refused, is passed to twisted.web untouched. A request that the fast path does
not recognise is therefore slower, but still handled correctly.

``tests/web/test_fast_path_equivalence.py`` sends the same bytes to two identical nodes,
one of them without a fast path (``SiteOptions(..., fast_path=False)``), and compares
all responses byte for byte.
"""
