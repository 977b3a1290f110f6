"""
Reads what clients send: path and query, headers, bodies.

:mod:`~hraftd.web.parsing.target` is path and query. Everything unknown or unclear is
refused with a :exc:`~hraftd.web.responses.Refusal`, so that a client never gets
something else than it has asked for.
"""
