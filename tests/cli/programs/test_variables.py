"""How keys become environment variables."""

import os
import subprocess

import pytest

from hraftd.cli.programs.settings import UnusableKeys
from hraftd.cli.programs.variables import check_total_size, to_variables

from . import linux_only, posix_only


def test_keys_become_upper_case_variable_names_with_underscores() -> None:
    values = {"app/db/host": "$(a)\n", "app/log-level": "", "app/tls.cert": "c"}
    expected = {"DB_HOST": "$(a)\n", "LOG_LEVEL": "", "TLS_CERT": "c"}
    assert to_variables(values, "app/") == expected


@pytest.mark.parametrize(
    ("values", "message"),
    [
        (
            {"a/db/x": "", "a/DB_X": ""},
            "'a/DB_X' and 'a/db/x' both map to the environment variable DB_X",
        ),
        ({"a/": "x"}, "not a valid variable name"),
        ({"a/2fa": ""}, "not a valid variable name"),
        ({"a/x=y": ""}, "not a valid variable name"),
        ({"a/straße": ""}, "not a valid variable name"),
        ({"a/x": "secret\0"}, "'a/x' contains a NUL"),
        ({"a/path": ""}, "--allow PATH"),
        ({"a/ld/preload": ""}, "--allow LD_PRELOAD"),
        ({"a/hraftd/user": "secret"}, "--allow HRAFTD_USER"),
    ],
)
def test_error_lists_invalid_keys_without_revealing_their_values(
    values: dict[str, str], message: str
) -> None:
    with pytest.raises(UnusableKeys, match=message) as refused:
        to_variables(values, "a/")
    assert "secret" not in str(refused.value)


def test_protected_variable_is_set_if_explicitly_allowed() -> None:
    assert to_variables({"a/path": "/bin"}, "a/", ["PATH"]) == {"PATH": "/bin"}


@linux_only
def test_value_size_limit_matches_the_operating_system_limit() -> None:
    value = "x" * (131_071 - len("X="))
    subprocess.run(["/bin/true"], env=to_variables({"x": value}, ""), check=True)
    with pytest.raises(UnusableKeys, match="'x' is too large"):
        to_variables({"x": value + "x"}, "")


@posix_only
def test_environment_larger_than_arg_max_is_refused() -> None:
    count = os.sysconf("SC_ARG_MAX") // 100_000 + 1
    with pytest.raises(UnusableKeys, match="too large for the environment"):
        check_total_size(["true"], {f"V{n}": "x" * 100_000 for n in range(count)})
