"""
The dialect of Jinja2 that ``hraftd render`` uses.

A template gets the result that plain Jinja2 would give for the imported file, or fails.
:mod:`.values` enforces that for a single value, and :mod:`.keys` for lookups.
:mod:`.printing` decides what may become text, and :mod:`.filters` has the conversions.
:mod:`.environment` connects them to Jinja2.
"""
