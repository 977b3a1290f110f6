"""The soak test tells a leak from histories that fill, and from brief peaks."""

import pytest

from tests.soak.monitor import check_levels_off

MINUTES = range(60)


def test_memory_that_fills_early_and_has_peaks_is_level() -> None:
    check_levels_off([min(70 + 8 * it, 250) + 90 * (it % 7 == 3) for it in MINUTES])


def test_leak_of_a_megabyte_a_minute_fails() -> None:
    with pytest.raises(AssertionError, match="still rising, from 287 to 302 MB"):
        check_levels_off([250 + it for it in MINUTES])
