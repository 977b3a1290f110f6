"""
Keeps secrets out of messages, even if a user has put them in the wrong place.

Errors quote the value that they reject, and any value may be a misplaced secret. So
secrets are recognized by their form, wherever they appear.
"""

from __future__ import annotations

import re

#: The form of the passwords that hraftd generates. Requiring a capital tells them from
#: the names of metrics.
GENERATED_PASSWORD = r"hraftd_(?=[a-z0-9_-]{0,31}[A-Z])[A-Za-z0-9_-]{32}"

#: What follows the colon if ``admin`` is the name of a host.
_PORT = r"\d{1,5}(?![\w-])"

_SECRETS = (
    GENERATED_PASSWORD,
    # An administrator's own password: made as the manual suggests, or after the name.
    r"\b[0-9a-f]{48}\b",
    rf"(?<=admin:)(?!{_PORT}|\s)[^\n'\"]{{16,}}",
    # The user and the password in a URL, which loses a slash if it is read as a path.
    r"(?:(?<=://)|(?<=http:/)|(?<=https:/))[^\s/:@\[]*:(?!\d{1,5}[/,])\S{0,512}(?=@)",
    # The text of a key file, as it is or in Base64.
    r"-----BEGIN (?s:.*-----END [A-Z ]+-----|.*)",
    r"LS0tLS1CRUdJTi[\w+/=]*",
)


def redact(text: str) -> str:
    """Replace everything that has the form of a secret with asterisks."""
    return re.sub("|".join(_SECRETS), "***", text)


def may_be_secret(value: str) -> bool:
    """
    Return whether an error must not quote any part of a rejected value.

    Unlike :func:`redact`, this covers an administrator's password of any form.
    """
    return redact(value) != value or re.search(f"admin:(?!{_PORT})", value) is not None
