"""
Runs a node from the command line.

:mod:`.usage` prints its help, :mod:`.options` parses the command line, and
:mod:`.foreground` runs the plugin :mod:`hraftd.cli.tap` without ``twistd``.
"""
