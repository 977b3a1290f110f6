"""
The exit statuses of a command.

Scripts rely on them to learn what has become of a request, so these numbers never
change. A command that succeeds returns :data:`DONE`; any other end is a
:class:`CommandError`. One more status is :data:`hraftd.cli.closed_pipe.BROKEN_PIPE`.
"""

from __future__ import annotations

#: The command has succeeded.
DONE = 0
#: It was refused, or has failed; nothing was changed.
FAILED = 1
#: The command line is wrong; no node was asked.
USAGE = 2
#: There is no such key, or the condition does not hold; nothing was changed.
NOT_MET = 3
#: It may have happened, may still happen, or may never.
UNKNOWN = 4
#: No node was reached, or the cluster cannot do it now; nothing was changed.
UNAVAILABLE = 5

# Commands that run a program pass on its status. Their own statuses are high numbers,
# which few programs use; 125 to 127 mean the same for env, timeout and docker run.

#: The lock was lost, or could not be renewed, and the program was stopped.
LOCK_LOST = 123
#: Another holder kept the lock for longer than ``--wait``; the program was not started.
NOT_ACQUIRED = 124
#: hraftd itself has failed, for example because it cannot reach the cluster.
NOT_RUN = 125
#: The program exists, but cannot be executed.
NOT_EXECUTABLE = 126
#: There is no such program.
NOT_FOUND = 127

#: Ctrl-C, as shells report it: 128 plus the number of the signal.
INTERRUPTED = 130


class CommandError(Exception):
    """The end of a command that has not succeeded, with a line for the user."""

    def __init__(self, status: int, line: str) -> None:
        """Keep the status and the line; an empty line is not printed."""
        super().__init__(line)
        self.status = status
        self.line = line
