"""
The limit on how deeply JSON from users may be nested.

The depth at which Python's parser fails depends on the Python version and the stack
size, so hraftd enforces its own limit first.
"""

import re
from itertools import accumulate

#: Levels of lists and objects. No valid request or file comes close.
MAX_NESTING = 100

#: Matches a string, even an unterminated one, or a run of other non-bracket characters.
_NOT_BRACKETS = re.compile(r'"(?:[^"\\]++|\\.)*+"?|[^"\[\]{}]++', re.DOTALL)


def is_nested_too_deeply(text: str) -> bool:
    """Return whether JSON, valid or not, has more than :data:`MAX_NESTING` levels."""
    if text.count("[") + text.count("{") <= MAX_NESTING:
        return False
    brackets = _NOT_BRACKETS.sub("", text)
    depths = accumulate(1 if bracket in "[{" else -1 for bracket in brackets)
    return any(depth > MAX_NESTING for depth in depths)
