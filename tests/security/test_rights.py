"""Roles, ``deny`` and ``admin``, and the evaluation of rights against a judge."""

from itertools import pairwise, product
from random import Random

import pytest

from hraftd.node.etcd_api.rights import allows
from hraftd.node.kv.etcd.layout import KEYS, name_of
from hraftd.node.kv.etcd.leases import _end_of
from hraftd.security.errors import SecurityError
from hraftd.security.key_ranges import just_before
from hraftd.security.roles import (
    listed_roles,
    members_of,
    needs_roles,
    with_role,
    without_role,
)
from hraftd.security.tokens import Tokens
from hraftd.security.users import Users, digest_in, user_line

LAST = "\U0010ffff"
OLD_KINDS = "read", "write"
KINDS = *OLD_KINDS, "deny"


def words(alphabet, longest):
    return [
        "".join(it) for n in range(longest + 1) for it in product(alphabet, repeat=n)
    ]


def judge(rights, key, is_write):
    """Walk from the whole key to ever shorter prefixes, until a right decides."""
    for length in reversed(range(len(key) + 1)):
        kinds = {kind for kind, prefix in rights if prefix == key[:length]}
        if "deny" in kinds:
            return False
        if "write" in kinds or ("read" in kinds and not is_write):
            return True
    return False


def random_user(rng, kinds, prefixes):
    """Return random rights, and a user who has them partly through roles."""
    count = rng.randint(1, 6)
    rights = [(rng.choice(kinds), rng.choice(prefixes)) for _ in range(count)]
    rights = [it for it in rights if it != ("deny", "")]
    owners = [[], [], []]
    for kind, prefix in rights:
        owner = rng.choice(owners) if "deny" in kinds else owners[0]
        owner.append(f"{kind}:{prefix}" if prefix else kind)
    text = ""
    for number in 1, 2:
        if owners[number]:
            text = with_role(text, f"r{number}", owners[number])
            owners[0].append(f"role:r{number}")
    text = f"{user_line('u', 'x', owners[0])}\n{text}"
    return rights, Users.parse(text, ()).find(b"Bearer x")


@pytest.mark.parametrize("kinds", [OLD_KINDS, KINDS])
def test_keys_and_prefixes_follow_the_judge(kinds):
    rng = Random(1)
    alphabet = f"ab{LAST}"
    keys = words(alphabet, 4)
    for _ in range(150):
        rights, user = random_user(
            rng, kinds, words(alphabet, 3)[: rng.choice((7, 40))]
        )
        for is_write in False, True:
            may = user.may_write if is_write else user.may_read
            may_all = user.may_write_all if is_write else user.may_read_all
            refused = [key for key in keys if not judge(rights, key, is_write)]
            assert [key for key in keys if not may(key)] == refused, rights
            spoiled = {key[:length] for key in refused for length in range(5)}
            assert {key for key in keys if not may_all(key)} == spoiled, rights


@pytest.mark.parametrize("kinds", [OLD_KINDS, KINDS])
def test_ranges_and_leases_of_etcd_follow_the_judge(kinds):
    """As in 2.0.0, a single grant must also cover the whole range."""
    rng = Random(2)
    ends = [it.encode() for it in words("abc", 2)[1:]]
    # The outer letters stand for all bytes before and after those of the rights.
    keys = [it.encode("latin-1") for it in words("\0abc\xff", 3)[1:]]
    prefixes = ["", "etcd/", *(KEYS + it for it in words("abc", 2))]
    for _ in range(40):
        rights, user = random_user(rng, kinds, prefixes)
        for is_write in False, True:
            allowed = {key for key in keys if judge(rights, name_of(key), is_write)}
            scope = user.rights.scope(is_write=is_write)
            assert allowed == {
                key
                for key in keys
                if scope is None or any(_end_of(it, name_of(key)) for it in scope)
            }
            for first, end in product(ends, [*ends, b"\0"]):
                inside = [k for k in keys if first <= k and (k < end or end == b"\0")]
                if inside:
                    low, high = name_of(min(inside)), name_of(max(inside))
                    expected = allowed.issuperset(inside) and any(
                        high.startswith(low[:n]) and judge(rights, low[:n], is_write)
                        for n in range(len(low) + 1)
                    )
                    found = allows(user, first, end, is_write=is_write)
                    assert found == expected, (rights, first, end)


def test_range_that_begins_inside_a_denied_prefix_is_refused():
    line = user_line("u", "x", ["read", f"deny:{KEYS}a"])
    user = Users.parse(f"{line}\n", ()).find(b"Bearer x")
    assert not allows(user, b"ab", b"d", is_write=False)
    assert allows(user, b"b", b"d", is_write=False)


def test_scope_without_deny_is_plain_prefixes_as_2_0_0_expects():
    line = user_line("u", "x", [f"write:{KEYS}a", "write:other/"])
    user = Users.parse(f"{line}\n", ()).find(b"Bearer x")
    assert user.rights.scope(is_write=True) == (f"{KEYS}a",)


def test_listing_after_the_text_just_before_a_key_begins_at_that_key():
    keys = sorted(words("\0ab\ud7ff\ue000", 3))
    for previous, key in pairwise(keys):
        assert previous.encode() <= just_before(key).encode() < key.encode()


@pytest.mark.parametrize(
    ("denied", "is_hidden"),
    [("e", True), ("etcd/key/", True), ("etcd/key/a", True), ("etcd/other", False)],
)
def test_denying_any_etcd_key_hides_the_names_of_leased_keys(denied, is_hidden):
    rights = ["read", "read:etcd/", f"deny:{denied}"]
    user = Users.parse(f"{user_line('u', 'x', rights)}\n", ()).find(b"Bearer x")
    assert user.may_read("etcd/leased/7/a") != is_hidden


@pytest.mark.parametrize("prefix", ["é", "é".encode().decode("latin-1"), "日"])
def test_etcd_prefix_matches_as_typed_or_as_stored(prefix):
    rights = [f"write:{KEYS}{prefix}", f"deny:{KEYS}{prefix}/"]
    user = Users.parse(f"{user_line('u', 'x', rights)}\n", ()).find(b"Bearer x")
    key = ("日" if prefix == "日" else "é").encode()
    assert user.may_write(name_of(key))
    assert not user.may_read(name_of(key + b"/a"))


def test_user_may_call_their_own_methods_and_those_of_their_roles():
    line = user_line("u", "x", ["call:own", "role:dev"])
    text = f"{with_role('', 'dev', ['call:shared'])}{line}\n"
    user = Users.parse(text, ()).find(b"Bearer x")
    assert [*filter(user.may_call, ("own", "shared", "other"))] == ["own", "shared"]


def test_operator_has_all_rights_but_is_no_source_of_tokens():
    """The operator's digest is in backups, unlike that of ``admin.password``."""
    text = with_role("", "ops", ["admin"]) + user_line("ops1", "x", ["role:ops"]) + "\n"
    users = Users.parse(text, ["p" * 16])
    operator = users.find(b"Bearer x")
    assert operator.is_admin
    assert operator.may_write_all("")
    assert operator.may_call("anything")
    assert users.admin_passwords == 1
    digest = digest_in(b"Bearer x")
    tokens = Tokens(lambda: users, lambda: "salt")
    assert tokens.find(tokens.issue(digest)) == operator
    without_secret = Tokens(lambda: Users.parse(text, ["q" * 16]), lambda: "salt")
    assert tokens.find(without_secret.issue(digest)) is None


DIGEST = "0" * 64


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        (f"u {DIGEST} role:dev", "line 1 .* u has the unknown role dev"),
        (f"u {DIGEST} role", "invalid access right"),
        (f"u {DIGEST} deny", "invalid access right 'deny'"),
        (f"u {DIGEST} deny:", "invalid access right"),
        (f"u {DIGEST} admin:", "invalid access right"),
        (f"u {DIGEST} admin123", "not shown"),
        (f"u {DIGEST} admin:hunter/2", "not shown"),
        (f"u {DIGEST} list:prod/", "invalid access right 'list:prod/'"),
        (f"u {DIGEST} read:%ff", "not valid UTF-8"),
        (f"u {DIGEST} role:a%1bb", "not a valid role name"),
        (f"role:dev deny:a\nu {DIGEST} admin role:dev", "u cannot have both"),
        ("role:dev admin deny:a", "the role dev cannot have both"),
        ("role:dev read\nrole:dev write", "line 2 .* defined twice"),
        ("role:a read\nrole:b role:a", "cannot include another role"),
        ("role: read", "not a valid role name"),
        ("anyone - admin", "anyone cannot have"),
        ("anyone - role:ops\nrole:ops admin", "anyone cannot have"),
    ],
)
def test_invalid_rights_reject_the_whole_text(text, reason):
    with pytest.raises(SecurityError, match=reason):
        Users.parse(f"{text}\n", ())


def test_earlier_users_never_change_the_result_of_parsing():
    rng = Random(1)
    rights = "read:a", "write:b", "deny:a/b", "admin"
    choices = [
        [f"role:dev {right}" for right in rights],
        [f"role:ops {right}" for right in rights],
        *(
            [
                f"{user} {right}"
                for right in (*rights, "role:%64ev", "role:ops role:dev")
            ]
            for user in (f"u {DIGEST}", f"v {DIGEST}", f"u {'1' * 64}", "anyone -")
        ),
    ]

    def outcome(text, earlier):
        try:
            return Users.parse(text, (), earlier)
        except SecurityError as error:
            return str(error)

    lines, earlier = [""] * len(choices), None
    for _ in range(1000):
        place = rng.randrange(len(choices))
        lines[place] = rng.choice(["", *choices[place]])
        text = "".join(f"{line}\n" for line in lines)
        found = outcome(text, earlier)
        assert found == outcome(text, None)
        if isinstance(found, Users):
            earlier = found


def test_unchanged_line_is_not_parsed_again():
    text = user_line("u", "x", ["read"]) + "\n"
    earlier = Users.parse(text, ())
    later = Users.parse(f"{text}anyone - read\n", (), earlier)
    assert later.find(b"Bearer x") is earlier.find(b"Bearer x")


def test_roles_are_added_replaced_and_removed_in_place():
    start = f"# a comment\nrole {DIGEST} read:role:x call:deny\n"
    assert not needs_roles(start)
    text = with_role(with_role(start, "a@b", ["read:ä b"]), "other", [])
    assert listed_roles(text) == {"a@b": ("read:ä b",), "other": ()}
    text = with_role(text, "a@b", ["write"])
    assert text == f"{start}role:a@b write\nrole:other\n"
    assert needs_roles(text)
    assert without_role(without_role(text, "a@b"), "other") == start
    with pytest.raises(SecurityError, match="unknown role c"):
        without_role(text, "c")
    text += user_line("u", "x", ["role:a@b"]) + "\n"
    assert members_of(text, "a@b") == ["u"]
    with pytest.raises(SecurityError, match="in use by u;"):
        without_role(text, "a@b")
    for password, name in enumerate("uvw"):
        text += user_line(name, str(password), ["role:a@b"]) + "\n"
    with pytest.raises(SecurityError, match="in use by u and 2 more;"):
        without_role(text, "a@b")


@pytest.mark.parametrize("name", ["a admin", "a\nrole:b"])
def test_role_name_cannot_hold_rights_or_other_lines(name):
    with pytest.raises(SecurityError, match="not a valid role name"):
        with_role("", name, ["read"])
    with pytest.raises(SecurityError, match="not a valid role name"):
        without_role("", name)


def test_role_cannot_get_rights_that_contradict_those_of_a_member():
    text = f"role:dev read\nu {DIGEST} admin role:dev\n"
    assert "role:dev write" in with_role(text, "dev", ["write"])
    with pytest.raises(SecurityError, match="u cannot have both"):
        with_role(text, "dev", ["deny:a"])


@pytest.mark.parametrize("right", ["deny:a", "admin"])
def test_deny_and_admin_are_new_too(right):
    assert needs_roles(f"u {DIGEST} {right}\n")
