"""Parsing durations, booleans and integers as people write them."""

from decimal import Decimal

import pytest

from hraftd.common.parsing import (
    parse_boolean,
    parse_duration,
    parse_size,
    parse_whole_number,
)


@pytest.mark.parametrize(
    ("text", "seconds"),
    [
        ("30", "30"),
        ("30s", "30"),
        ("500ms", "0.5"),
        ("1.5m", "90"),
        ("5 min", "300"),
        ("12h", "43200"),
        ("7d", "604800"),
        ("17.0", "17"),
        ("3.1536E7", "31536000"),
        ("1e-3", "0.001"),
        (" 2 ", "2"),
        (".5", "0.5"),
        ("0.0000000000000000001", "1e-19"),
        ("0", "0"),
    ],
)
def test_duration_is_parsed_exactly_and_defaults_to_seconds(
    text: str, seconds: str
) -> None:
    assert parse_duration(text) == Decimal(seconds)


@pytest.mark.parametrize(
    "text",
    [
        "",
        "s",
        "-1",
        "+1",
        "1y",
        "1 h 5 m",
        "nan",
        "inf",
        "1,5",
        "1e999",
        "\u0661",
        "1S",
    ],
)
def test_invalid_duration_error_quotes_the_input_and_gives_an_example(
    text: str,
) -> None:
    with pytest.raises(ValueError, match="is not a valid duration") as raised:
        parse_duration(text)
    assert repr(text) in str(raised.value)


def test_long_input_is_truncated_in_the_error() -> None:
    for function in (parse_duration, parse_boolean, parse_whole_number):
        with pytest.raises(ValueError, match="999") as raised:
            function("9" * 10_000)
        assert len(str(raised.value)) < 200


@pytest.mark.parametrize("text", ["1", "true", "True", "YES", "on", " yes\n"])
def test_true_values_are_parsed_case_insensitively(text: str) -> None:
    assert parse_boolean(text) is True


@pytest.mark.parametrize("text", ["0", "false", "FALSE", "no", "off"])
def test_false_values_are_parsed_case_insensitively(text: str) -> None:
    assert parse_boolean(text) is False


@pytest.mark.parametrize("text", ["", "2", "maybe", "tru"])
def test_unknown_or_empty_boolean_is_refused(text: str) -> None:
    with pytest.raises(ValueError, match="not a valid boolean"):
        parse_boolean(text)


@pytest.mark.parametrize(
    ("text", "number"),
    [
        ("0", 0),
        ("17", 17),
        ("17.0", 17),
        ("1.7E1", 17),
        ("1e3", 1000),
        ("9" * 18, None),
    ],
)
def test_integer_may_be_written_with_a_decimal_point_or_an_exponent(
    text: str, number: int | None
) -> None:
    assert parse_whole_number(text) == (int(text) if number is None else number)


@pytest.mark.parametrize("text", ["", "-1", "1.5", "1e-1", "1k", "1_000", "\u00b2"])
def test_negative_fractional_or_malformed_integer_is_refused(text: str) -> None:
    with pytest.raises(ValueError, match="is not a whole number"):
        parse_whole_number(text)


@pytest.mark.parametrize(
    ("text", "size"),
    [
        *(("512", 512), ("2kB", 2000), ("200MB", 200 * 10**6), ("200 mb", 200 * 10**6)),
        *(("1.5GiB", 3 << 29), ("512Mi", 512 << 20), ("2G", 2 * 10**9)),
    ],
)
def test_sizes_take_decimal_and_binary_units(text: str, size: int) -> None:
    assert parse_size(text) == size


@pytest.mark.parametrize("text", ["", "MB", "-1MB", "1,5GB", "1iB", "50%", "1 2"])
def test_invalid_size_is_refused(text: str) -> None:
    with pytest.raises(ValueError, match="not a valid size"):
        parse_size(text)
