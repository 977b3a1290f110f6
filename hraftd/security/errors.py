"""The exception raised by this package."""

from hraftd.common.redaction import redact_setting


class SecurityError(ValueError):
    """The security directory has a problem; the message says what to do about it."""

    def __init__(self, message: str) -> None:
        """Redact the message, which may quote a line of a file."""
        super().__init__(redact_setting(message))
