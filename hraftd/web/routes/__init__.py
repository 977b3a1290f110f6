"""
The routes of the HTTP API, one method each, with related routes grouped in classes.

Each method parses the request with :mod:`hraftd.web.parsing`, calls
:mod:`hraftd.gateway`, and builds the response with :mod:`hraftd.web.responses`. If you
are new to this package, read :mod:`~hraftd.web.routes.keys` first.
"""
