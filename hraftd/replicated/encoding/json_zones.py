"""
Carries the zones and folds of a remote call's datetimes, which RFC 3339 lacks.

The arguments and the result are the same JSON as in release 0.5.0. If that would lose
something, a *zone tree* goes with it. The tree has the structure of that JSON, with
:func:`hraftd.replicated.encoding.zones.to_text` for each datetime and time, and
``null`` for each other scalar. A reader takes a value from the tree only where its own
annotations have produced a datetime or a time, so text always stays text.

A response has the tree in its field ``zones``. Release 0.5.0 refuses unknown fields in
a request, and a retry must have the same body at every member. So a request has the
tree in a repetition of its first field, of which that release reads only the last::

    {"at":"zones <the tree in Base64>","at":"2027-03-27T08:00:00Z"}
"""

from __future__ import annotations

import gc
import re
from base64 import b64decode, b64encode
from datetime import datetime, time
from functools import partial
from itertools import compress
from typing import TYPE_CHECKING, Any

from msgspec import Raw, json, to_builtins
from msgspec.msgpack import decode, encode

from hraftd.replicated.encoding.integers import reread
from hraftd.replicated.encoding.values import encoder_for
from hraftd.replicated.encoding.zones import (
    MOMENTS,
    Moment,
    from_text,
    is_plain,
    to_text,
)

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from hraftd.replicated.encoding.integers import Readers

_PREFIX = re.compile(rb'\{("[^"]++":)"zones ([\w+/=]++)",(?=\1)')
_CONTAINERS = frozenset({dict, list, tuple})

_to_builtins = partial(
    to_builtins,
    builtin_types=(datetime, time, bytes, bytearray),
    # JSON has already accepted the value, so this can only be a Raw.
    enc_hook=lambda _: None,
)


def tree_writer(classes: Iterable[type] | None) -> Callable[[Any], bytes | None]:
    """
    Return a function that gives the JSON of a value's zone tree, if it needs one.

    :param classes: see :func:`hraftd.replicated.encoding.values.encoder_for`.
    """
    flatten = encoder_for(classes, _to_builtins)

    def write(value: Any) -> bytes | None:
        builtins = flatten(value)
        return None if _is_plain(builtins) else json.encode(_tree(builtins))

    return write


def _is_plain(builtins: Any) -> bool:
    """
    Return whether JSON keeps the zone and fold of every moment in a value.

    The search goes one level at a time, which keeps most of the loop in C.
    """
    level = [builtins]
    while level:
        moments = compress(level, map(MOMENTS.__contains__, map(type, level)))
        if not all(map(is_plain, moments)):
            return False
        containers = map(_CONTAINERS.__contains__, map(type, level))
        level = gc.get_referents(*compress(level, containers))
    return True


def _tree(value: Any) -> Any:
    cls = type(value)
    if cls is dict:
        return {_tree(key) or key: _tree(item) for key, item in value.items()}
    if cls in _CONTAINERS:
        return [*map(_tree, value)]
    return to_text(value) if cls in MOMENTS else None


def _read_moment(cls: type[Moment], data: bytes | Raw) -> Moment:
    return from_text(cls, decode(data, type=str))


def with_zones(value: Any, tree: object) -> Any:
    """
    Replace the moments in a decoded value with those of a parsed zone tree.

    The value is returned, and may have been changed in place.

    This raises an exception if the tree does not fit, or has an unknown zone.
    """
    readers: Readers = {cls: partial(_read_moment, cls) for cls in (datetime, time)}
    return reread(readers, value, encode(tree))


def attach_tree(body: bytes, tree: bytes) -> bytes:
    """Add a zone tree to the body of a request."""
    name = body[1 : body.index(b":") + 1]
    return b'{%b"zones %b",%b' % (name, b64encode(tree), body[1:])


def detach_tree(body: bytes) -> tuple[bytes, bytes | None]:
    """
    Return the body of a request without its zone tree, and the tree if there is one.

    :raises TypeError: if the tree is not in Base64.
    """
    if (found := _PREFIX.match(body)) is None:
        return body, None
    try:
        return b"{" + body[found.end() :], b64decode(found[2], validate=True)
    except ValueError as error:
        raise TypeError(f"invalid time zones: {error}") from None
