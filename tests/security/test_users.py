"""Users, their passwords and their rights."""

from base64 import b64encode

import pytest

from hraftd.security.errors import SecurityError
from hraftd.security.tokens import Tokens
from hraftd.security.users import (
    Users,
    basic_authorization,
    new_password,
    user_line,
)


def users(*lines: str, admin: tuple[str, ...] = ()) -> Users:
    return Users.parse("".join(f"{line}\n" for line in lines), admin)


def test_basic_and_bearer_auth_identify_the_same_user() -> None:
    """The forms are ``curl -u``, a bare token, and a token with an empty name."""
    password = new_password()
    known = users(user_line("app", password, ["write:app/"]))
    for header in (
        basic_authorization(f"app:{password}"),
        basic_authorization(f":{password}"),
        b"Bearer " + password.encode(),
        b"bearer  " + password.encode(),
    ):
        user = known.find(header)
        assert user is not None
        assert (user.name, user.is_known) == ("app", True)


def test_right_can_name_keys_with_an_asterisk() -> None:
    """A file may also have a bare asterisk, as earlier releases accepted it."""
    line = user_line("anyone", None, [r"read:certs/\*."])
    for each in line, "anyone - read:certs/*.":
        anyone = users(each).find(None)
        assert anyone is not None
        assert anyone.may_read("certs/*.example.com")
        assert not anyone.may_read("certs/www.example.com")


def test_wrong_or_malformed_credentials_match_no_user() -> None:
    password = new_password()
    known = users(user_line("app", password, []), user_line("web", new_password(), []))
    for header in (
        basic_authorization("app:wrong"),
        basic_authorization(f"web:{password}"),
        basic_authorization(f"app:{password}x"),
        b"Bearer",
        b"",
        b"Basic !",
        b"Basic \xff",
        b"Digest " + password.encode(),
        b"Bearer " + password.encode() + b"x" * 1000,
        b"Basic " + b64encode(b"app"),
    ):
        assert known.find(header) is None, header


def test_write_access_implies_read_and_each_right_covers_only_its_key_prefix() -> None:
    line = user_line("app", "x", ["write:app/", "read:conf/ä b"])
    user = users(line).find(b"Bearer x")
    assert user is not None
    assert "conf/%C3%A4%20b" in line
    assert user.may_read("app/")
    assert user.may_read("app/x")
    assert user.may_write("app/x")
    assert not user.may_read("app")
    assert not user.may_read("")
    assert user.may_read("conf/ä bc")
    assert not user.may_write("conf/ä bc")
    assert not user.is_admin


def test_admin_rights_and_rights_without_a_prefix_cover_all_keys() -> None:
    known = users(user_line("web", "x", ["read"]), admin=("old", "new"))
    web = known.find(b"Bearer x")
    assert web is not None
    assert web.may_read("")
    assert not web.may_write("")
    for password in (b"old", b"new"):
        admin = known.find(b"Bearer " + password)
        assert admin is not None
        assert (admin.name, admin.is_admin, admin.may_write("")) == (
            "admin",
            True,
            True,
        )


def test_anonymous_requests_have_no_rights_unless_granted() -> None:
    nobody = users().find(None)
    assert nobody is not None
    assert not nobody.is_known
    assert not nobody.may_read("public/x")
    anyone = users(user_line("anyone", None, ["read:public/"])).find(None)
    assert anyone is not None
    assert anyone.may_read("public/x")
    assert not anyone.is_known
    assert not anyone.may_read("x")


def test_user_can_have_two_passwords() -> None:
    """A password can then be rotated without downtime."""
    known = users(user_line("app", "x", ["read"]), user_line("app", "y", ["read"]))
    assert known.find(b"Bearer x") == known.find(b"Bearer y") != None  # noqa: E711


@pytest.mark.parametrize(
    ("line", "reason"),
    [
        ("app", "incomplete"),
        ("app x read", "SHA256"),
        (f"app {'0' * 64} reed", "invalid access right 'reed'"),
        (f"app {'0' * 64} read:", "invalid access right"),
        (f"app {'0' * 64} read:%FF", "not valid UTF-8"),
        (f"a:b {'0' * 64} read", "not a valid user name"),
        (f"admin {'0' * 64} read", "admin.password"),
        (f"anyone {'0' * 64} read", "SHA256"),
        (f"app {'0' * 64} admin:x", "invalid access right"),
    ],
)
def test_invalid_line_is_reported_without_revealing_the_password_digest(
    line: str, reason: str
) -> None:
    """The error gives the line number and the problem."""
    with pytest.raises(SecurityError, match=reason) as caught:
        users("# comment", "", line)
    assert "line 3" in str(caught.value)
    assert "0000" not in str(caught.value)


def test_adding_a_user_with_invalid_fields_fails_immediately() -> None:
    for name, password, rights in (
        ("admin", "x", []),
        ("a b", "x", []),
        ("", "x", []),
        ("app", "x", ["delete"]),
        ("app", "x", ["read:\udcff"]),
    ):
        with pytest.raises(SecurityError):
            user_line(name, password, rights)
    with pytest.raises(SecurityError) as caught:
        basic_authorization("secret")
    assert "secret" not in str(caught.value)
    assert "secret" not in repr(users(user_line("app", "secret", [])))


@pytest.mark.medium
@pytest.mark.parametrize(("old", "is_kept"), [("short", False), ("o" * 20, True)])
def test_token_outlasts_an_admin_password_unless_that_was_short(old, is_kept) -> None:
    text = user_line("app", "x", ["read"]) + "\n"
    current = Users.parse(text, [old])
    tokens = Tokens(lambda: current, lambda: "salt")
    token = tokens.issue(text.split()[1])
    current = Users.parse(text, ["n" * 20])
    assert (tokens.find(token) is not None) == is_kept
