"""
The routes of the HTTP API: a class for each group, and a method for each route.

Each method parses the request with :mod:`hraftd.web.parsing`, calls
:mod:`hraftd.gateway`, and builds the response with :mod:`hraftd.web.responses`. Start
with :mod:`~hraftd.web.routes.keys`.
"""
