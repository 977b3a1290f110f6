"""
The exit statuses of a command.

Scripts rely on these numbers to learn the outcome of a request, so they never change. A
command that succeeds returns :data:`DONE`; otherwise it raises :class:`CommandError`.
See also :data:`hraftd.cli.closed_pipe.BROKEN_PIPE`.
"""

from __future__ import annotations

#: The command succeeded.
DONE = 0
#: The command was refused or failed; nothing was changed.
FAILED = 1
#: The command line is invalid; no request was sent.
USAGE = 2
#: There is no such key, or the condition does not hold; nothing was changed.
CONDITION_FAILED = 3
#: The outcome is unknown: the change may have been applied, now or later, or not at
#: all.
UNKNOWN = 4
#: No node was reachable, or the cluster is temporarily unavailable; nothing was
#: changed.
UNAVAILABLE = 5
#: ``import --check`` has found that the store differs from the files.
DIFFERENT = 6

# Commands that run a program pass on its status. Their own statuses are high numbers,
# which few programs use; 125 to 127 mean the same for env, timeout and docker run.

#: The lock was lost, or could not be renewed, and the program was stopped.
LOCK_LOST = 123
#: Another holder kept the lock for longer than ``--wait``; the program was not started.
NOT_ACQUIRED = 124
#: hraftd itself failed, for example because it could not reach the cluster.
NOT_RUN = 125
#: The program exists, but cannot be executed.
NOT_EXECUTABLE = 126
#: There is no such program.
NOT_FOUND = 127

#: Ctrl-C, as shells report it: 128 plus the number of the signal. Where it can,
#: the process dies by that signal instead of exiting.
INTERRUPTED = 130


class CommandError(Exception):
    """A command failed; carries the exit status and a message for the user."""

    def __init__(self, status: int, line: str) -> None:
        """Store the status and the message; an empty message is not printed."""
        super().__init__(line)
        self.status = status
        self.line = line
