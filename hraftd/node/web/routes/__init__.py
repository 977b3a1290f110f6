"""
The routes of the HTTP API, one method each, with related routes grouped in classes.

Each method parses the request with :mod:`hraftd.node.web.parsing`, calls
:mod:`hraftd.node.gateway`, and builds the response with
:mod:`hraftd.node.web.responses`. If you are new to this package, read
:mod:`~hraftd.node.web.routes.keys` first.

A route with a parameter in its path needs an entry in ``PARAMETERS``
(:mod:`~hraftd.node.web.parsing.target`). A route that takes a large body also belongs
in :meth:`~hraftd.node.web.root.Root.check_early`, with all of its query parameters, so
that a request is rejected or redirected before its body is sent. Work that only the
leader can do belongs in :mod:`hraftd.node.gateway`.
"""
