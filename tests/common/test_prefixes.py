"""A prefix stops at a boundary between names, unless it is meant literally."""

import pytest

from hraftd.common.prefixes import complete_prefix


@pytest.mark.parametrize(
    ("typed", "meant"), [("app", "app/"), ("app/", "app/"), ("app:", "app:"), ("", "")]
)
def test_only_a_prefix_that_ends_within_a_name_is_completed(typed, meant):
    assert complete_prefix(typed, is_literal=False) == meant
    assert complete_prefix(typed, is_literal=True) == typed
