"""etcd's JSON, with text instead of base64 and integers instead of strings."""

from base64 import b64decode, b64encode
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from tests.tools.nodes import NodeProcess

#: A request, a response or a part of either.
type Message = dict[str, Any]

#: The fields that hold bytes.
_BYTES = {"key", "keys", "range_end", "value"}


def prefix(text: str) -> Message:
    """Return the fields that select all keys with a prefix."""
    return {"key": text, "range_end": text[:-1] + chr(ord(text[-1]) + 1)}


def encoded(content: Any, field: str = "") -> Any:
    """Return a request as it is sent."""
    if isinstance(content, dict):
        return {name: encoded(part, name) for name, part in content.items()}
    if isinstance(content, list):
        return [encoded(part, field) for part in content]
    if field in _BYTES and isinstance(content, str):
        return b64encode(content.encode()).decode()
    return content


def decoded(content: Any, field: str = "") -> Any:
    """Return a response with its bytes as text, and its numbers as integers."""
    if isinstance(content, dict):
        return {name: decoded(part, name) for name, part in content.items()}
    if isinstance(content, list):
        return [decoded(part, field) for part in content]
    if field in _BYTES:
        return b64decode(content).decode()
    is_number = isinstance(content, str) and content.removeprefix("-").isdecimal()
    return int(content) if is_number else content


def call(node: NodeProcess, method: str, request: Message) -> Message:
    """Make a request that has to succeed, and return the response."""
    answer = node.ask("POST", f"/v3/{method}", encoded(request))
    assert answer.status == 200, answer
    response: Message = decoded(answer.content)
    return response
