"""The exception raised by this package."""


class SecurityError(ValueError):
    """The secure directory has a problem; the message says what, and how to fix it."""
