"""
The path of a write, from a client's request to a command for the server.

:mod:`.batching` decides which writes share a log entry, :mod:`.batches` sends them, and
:mod:`.outcomes` converts their results. The leader refuses a command that a member
could not apply (:mod:`.version_gate`), that has no room (:mod:`.quota`), that is a
late retry (:mod:`.attempts`), or whose user may have been removed (:mod:`.user_check`).
"""
