"""
Describes all commands, as shell completions and as a manual page.

:mod:`.reference` has the two commands. :mod:`.completion` and :mod:`.manual` render
what :mod:`.help_data` collects.
"""
