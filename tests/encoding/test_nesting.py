"""The nesting limit is the same on every version of Python."""

import json

import pytest

from hraftd.common.encoding.nesting import MAX_NESTING, is_nested_too_deeply


@pytest.mark.parametrize(("opening", "closing"), [("[", "]"), ('{"a]":', "}")])
def test_nesting_is_accepted_up_to_the_limit_and_rejected_beyond_it(opening, closing):
    at_limit = opening * MAX_NESTING + "1" + closing * MAX_NESTING
    assert not is_nested_too_deeply(at_limit + at_limit)
    assert is_nested_too_deeply(f"[{at_limit}]")


@pytest.mark.parametrize("text", ["[" * 500, '\\"' + "{" * 500, "\\"])
def test_brackets_inside_strings_do_not_count_as_nesting(text):
    assert not is_nested_too_deeply(json.dumps([text, "[" * 500]))
    assert is_nested_too_deeply(f"[{json.dumps(text)}, " + "[" * MAX_NESTING)
