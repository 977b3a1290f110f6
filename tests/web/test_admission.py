"""How a body is classified without being parsed."""

import json

import pytest

from hraftd.node.web.admission import MAX_CHEAP_BYTES, is_bulk_body

#: A renewal has fewer strings than this.
MANY = 32


@pytest.mark.parametrize("names", [["if", "ttl"], ["if"], ["ttl"], []])
@pytest.mark.parametrize("strings", [MANY - 1, MANY])
@pytest.mark.parametrize("size", [MAX_CHEAP_BYTES, MAX_CHEAP_BYTES + 1])
def test_large_body_is_bulk_unless_it_has_every_mark_of_a_renewal(names, strings, size):
    others = ['"quoted"'] * (strings - len(names))
    body = json.dumps([*names, *others]).ljust(size).encode()
    may_be_renewal = names == ["if", "ttl"] and strings < MANY
    assert is_bulk_body(body) == (size > MAX_CHEAP_BYTES and not may_be_renewal)
