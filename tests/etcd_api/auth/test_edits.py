"""Invalid changes to users and roles get etcd's errors, and have no effect."""

import pytest

from hraftd.node.etcd_api.auth.edits import MAX_NAME_BYTES
from tests.etcd_api import b64
from tests.etcd_api.auth import EtcdNode

pytestmark = pytest.mark.medium

NO_USER, NO_ROLE = "user name not found", "role name not found"
INVALID = "invalid auth management"
LONGEST = "n" * MAX_NAME_BYTES


def keys(key: str, end: str = "") -> dict[str, str]:
    return {"key": b64(key), "range_end": b64(end)}


#: For each method, a valid call, and the changes to it that cause each error.
CALLS = {
    "user/add": (
        {"name": LONGEST, "password": "pw"},
        ({"name": ""}, "user name is empty"),
        ({"name": "app"}, "user name already exists"),
        ({"name": LONGEST + "n"}, "user name is longer"),
    ),
    "user/delete": (
        {"name": "app"},
        ({"name": "other"}, NO_USER),
        ({"name": "root"}, INVALID),
    ),
    "user/changepw": ({"name": "app", "password": "pw"}, ({"name": "other"}, NO_USER)),
    "user/grant": (
        {"user": "root", "role": "app"},
        ({"user": "other"}, NO_USER),
        ({"role": "other"}, NO_ROLE),
    ),
    "user/revoke": (
        {"name": "app", "role": "app"},
        ({"name": "other"}, NO_USER),
        ({"name": "root"}, "role is not granted"),
        ({"role": "root"}, "role is not granted"),
        ({"name": "root", "role": "root"}, INVALID),
    ),
    "role/add": (
        {"name": LONGEST},
        ({"name": ""}, "role name is empty"),
        ({"name": "app"}, "role name already exists"),
        ({"name": LONGEST + "n"}, "role name is longer"),
    ),
    "role/delete": (
        {"role": "app"},
        ({"role": "other"}, NO_ROLE),
        ({"role": "root"}, INVALID),
    ),
    "role/grant": (
        {"name": "app", "perm": keys("k", "k\0")},
        ({"name": "other"}, NO_ROLE),
        ({"perm": None}, "permission not given"),
        ({"perm": keys("")}, INVALID),
        ({"perm": keys("k", "j")}, INVALID),
        ({"perm": keys("k", "k")}, INVALID),
    ),
    "role/revoke": (
        {"role": "app", **keys("a", "c")},
        ({"role": "other"}, NO_ROLE),
        (keys("a", "b"), "permission is not granted"),
        (keys("b", "c"), "permission is not granted"),
    ),
}


@pytest.mark.parametrize("method", CALLS)
def test_only_a_valid_change_takes_effect(method: str) -> None:
    node = EtcdNode()
    node.add_user("app", ("READ", "a", "c"))
    node.enable()
    before = node.store.accounts.encode()
    valid, *mistakes = CALLS[method]
    for mistake, error in mistakes:
        answer = node.call(node.root, f"auth/{method}", **valid | mistake)
        assert error in answer.json.get("message", ""), mistake
        assert node.store.accounts.encode() == before
    node.manage(method, **valid)
    assert node.store.accounts.encode() != before
