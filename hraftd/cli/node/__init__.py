"""
Runs a node from the command line.

:mod:`.usage` declares its options, :mod:`.options` validates them, and
:mod:`.foreground` runs the plugin :mod:`hraftd.cli.tap` without ``twistd``.
"""
