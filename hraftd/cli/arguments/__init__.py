"""
Parses the arguments of a command, or prints its help.

:mod:`.parsing` builds the parsers, with :mod:`.option_values`, :mod:`.config_options`
and :mod:`.dev_options`. :mod:`.environment` fills in what the command line leaves out.
"""
