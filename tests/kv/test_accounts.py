"""The limits on etcd's users and roles."""

import pytest

from hraftd.node.kv.accounts import MAX_BYTES, MAX_ROLES, MAX_USERS, Account, Accounts


@pytest.mark.parametrize(
    ("field", "value", "limit"),
    [("users", Account(None), MAX_USERS), ("roles", [], MAX_ROLES)],
)
def test_users_and_roles_are_each_limited_in_number_and_size(field, value, limit):
    def exceeded(names):
        return Accounts(**{field: dict.fromkeys(map(str, names), value)}).exceeded_limit

    assert exceeded(range(limit)) is None
    assert f"{limit} {field}" in exceeded(range(limit + 1))
    assert exceeded(["x" * (MAX_BYTES - 50)]) is None
    assert "KiB" in exceeded(["x" * MAX_BYTES])
