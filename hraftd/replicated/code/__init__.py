"""Notices edits of a command's code; start with :mod:`.fingerprints`."""
