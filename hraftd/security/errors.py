"""The exception raised by this package."""


class SecurityError(ValueError):
    """The security directory has a problem; the message says what to do about it."""
