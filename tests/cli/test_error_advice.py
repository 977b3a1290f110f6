"""What a command says after an error or Ctrl-C, given its options and environment."""

import signal

import pytest

from hraftd.cli.arguments.parsing import read_options
from hraftd.cli.dispatch import describe_error
from hraftd.cli.exit_codes import INTERRUPTED, CommandError
from hraftd.cli.process import _interrupted
from hraftd.cli.unix import fatal_ctrl_c
from hraftd.client import Refused, Unavailable


def advice(error, line="get a"):
    name, *arguments = line.split()
    return describe_error(error, read_options(name, arguments))[1]


def test_level_is_named_as_an_option_only_if_the_command_has_one():
    error = Unavailable("use level=none")
    assert advice(error).startswith("use --level none")
    assert advice(error, "nodes").startswith("use level=none")


@pytest.mark.parametrize("user", ["", "ann:secret"])
def test_password_is_mentioned_if_it_is_why_tls_was_expected(user, monkeypatch):
    monkeypatch.setenv("HRAFTD_USER", user)
    monkeypatch.setattr("hraftd.cli.dispatch.lacks_tls", lambda _: True)
    assert ("Unset HRAFTD_USER too" in advice(Unavailable(""))) == bool(user)


@pytest.mark.parametrize(
    ("ca", "endpoint", "is_plain"),
    [("", "a:1", True), ("ca.pem", "a:1", False), ("", "https://a:1", False)],
)
def test_turning_tls_off_is_suggested_only_to_a_client_without_it(
    ca, endpoint, is_plain, monkeypatch
):
    monkeypatch.setenv("HRAFTD_CA", ca)
    said = advice(Refused("", 401), f"get a --endpoint {endpoint}")
    assert ("HRAFTD_TLS=off" in said) == is_plain


@pytest.mark.parametrize(
    ("line", "is_suggested"),
    [("list app", True), ("get app", False), ("history app --drop", False)],
)
def test_slash_is_suggested_only_for_a_prefix_that_needs_no_administrator(
    line, is_suggested
):
    assert ("write 'app/'" in advice(Refused("", 403), line)) == is_suggested


def test_only_an_interrupted_write_has_an_unknown_outcome():
    assert _interrupted("get", read_options("get", ["a"])) == INTERRUPTED
    with pytest.raises(CommandError, match="the outcome is unknown"):
        _interrupted("set", read_options("set", ["a", "b"]))


def test_ctrl_c_is_fatal_only_during_a_prompt():
    handler = signal.getsignal(signal.SIGINT)
    with fatal_ctrl_c():
        assert signal.getsignal(signal.SIGINT) is signal.SIG_DFL
    assert signal.getsignal(signal.SIGINT) is handler
