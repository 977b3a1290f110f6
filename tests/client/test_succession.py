"""The variable that makes a client follow any replacement of its cluster."""

import pytest

from hraftd.client import blocking

VARIABLE = "HRAFTD_FOLLOW_REPLACEMENT"


@pytest.mark.parametrize(
    ("value", "options", "follows"),
    [
        ("", {}, False),
        ("on", {}, True),
        ("0", {}, False),
        ("on", {"follow_replacement": False}, False),
    ],
)
def test_variable_is_the_default_of_the_option(monkeypatch, value, options, follows):
    monkeypatch.setenv(VARIABLE, value)
    with blocking.Client.from_env(**options) as client:
        assert client._twisted()._session.succession._follows_replacement is follows


def test_misspelled_value_is_an_error(monkeypatch):
    monkeypatch.setenv(VARIABLE, "always")
    with pytest.raises(ValueError, match=f"{VARIABLE} must be on or off"):
        blocking.Client.from_env()
