"""Follows changes for watches and mirrors; start with :mod:`.feed`."""
