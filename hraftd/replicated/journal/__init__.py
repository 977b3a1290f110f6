"""Builds a member's copy from the journal; start with :mod:`.replica`."""
