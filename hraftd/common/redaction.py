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

#: A URL that was read as a path has only one slash, which is a backslash on Windows.
_AFTER_SCHEME = r"(?:(?<=://)|(?<=http:[/\\])|(?<=https:[/\\]))"

_SECRETS = (
    # The name of a backup may look the same, but has an extension.
    rf"{GENERATED_PASSWORD}(?![\w-]*\.\w)",
    # The user and the password in a URL.
    rf"{_AFTER_SCHEME}[^\s/:@\[]*:(?!\d{{1,5}}[/\\,])\S{{0,512}}(?=@)",
    # The text of a key file, as it is or in Base64.
    r"-----BEGIN (?s:.*-----END [A-Z ]+-----|.*)",
    r"LS0tLS1CRUdJTi[\w+/=]*",
)

#: An administrator's own password: made as the manual suggests, or after the name.
#: Ordinary keys have these forms too.
_POSSIBLE_SECRETS = (
    r"\b[0-9a-f]{48}\b",
    rf"(?<=admin:)(?<![\w-]admin:)(?!{_PORT}|\s)[^\n'\"]{{16,}}",
)


def redact(text: str) -> str:
    """Replace secrets with asterisks, in a message that may also quote keys."""
    return re.sub("|".join(_SECRETS), "***", text)


def redact_setting(text: str) -> str:
    """Replace whatever may be a secret, in a message about an invalid setting."""
    return re.sub("|".join((*_SECRETS, *_POSSIBLE_SECRETS)), "***", text)


def may_be_secret(value: str) -> bool:
    """
    Return whether an error must not quote any part of a rejected value.

    Unlike :func:`redact_setting`, this covers an administrator's password of any form.
    """
    has_admin = re.search(f"admin:(?!{_PORT})", value) is not None
    return has_admin or redact_setting(value) != value
