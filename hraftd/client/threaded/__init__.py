"""Runs the client without the application's reactor; see :mod:`.threaded_base`."""
