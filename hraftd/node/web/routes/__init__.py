"""
The routes of the HTTP API, one method each, with related routes grouped in classes.

Each method parses the request with :mod:`hraftd.node.web.parsing`, calls
:mod:`hraftd.node.gateway`, and builds the response with
:mod:`hraftd.node.web.responses`. If you are new to this package, read
:mod:`~hraftd.node.web.routes.keys` first.
"""
