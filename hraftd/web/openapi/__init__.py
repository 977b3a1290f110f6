"""
The machine-readable description of the HTTP API, served at ``/openapi.json``.

:mod:`~hraftd.web.openapi.document` describes each route, and
:mod:`~hraftd.web.openapi.schemas` the JSON objects.
"""
