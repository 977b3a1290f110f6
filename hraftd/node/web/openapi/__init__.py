"""
The machine-readable description of the HTTP API, served at ``/openapi.json``.

:mod:`~hraftd.node.web.openapi.document` describes each route, and
:mod:`~hraftd.node.web.openapi.schemas` the JSON objects.

The document is written by hand, because Klein's routes have no types to generate it
from, and because it deliberately promises less than the code does.
"""
