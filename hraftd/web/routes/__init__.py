"""
The routes of the HTTP API: a class for each group, and a method for each route.

A method reads the request with :mod:`hraftd.web.parsing`, has it served by
:mod:`hraftd.gateway`, and returns a response of :mod:`hraftd.web.responses`. Begin with
:mod:`~hraftd.web.routes.keys`.
"""
