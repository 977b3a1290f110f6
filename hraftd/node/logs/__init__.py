"""
Writes a node's logs without blocking the reactor.

:mod:`.log_lines` and :mod:`.audit_file` format the lines, and the thread of
:mod:`.log_writer` writes them to :mod:`.log_files`.
"""
