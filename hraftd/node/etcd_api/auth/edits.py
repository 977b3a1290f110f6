"""What each of etcd's calls reads or changes in the accounts, and how it can fail."""

from __future__ import annotations

from typing import TYPE_CHECKING, cast

from hraftd.node.etcd_api.wire import failed_precondition
from hraftd.node.kv.accounts import ACCESS_TYPES, ROOT, Account, Accounts, RangeGrant
from hraftd.node.kv.etcd.errors import EtcdError
from hraftd.node.kv.etcd.layout import omit_defaults
from hraftd.node.kv.etcd.requests import Fields, Keys, name_in

if TYPE_CHECKING:
    from collections.abc import Callable

    from hraftd.node.kv.accounts import AccessType
    from hraftd.node.kv.etcd.layout import Response

#: The longest name of a user or a role.
MAX_NAME_BYTES = 1024


class UserOptions(Fields):
    no_password: bool = False


class GrantedPermission(Keys):
    permType: str | int = "READ"

    def __post_init__(self) -> None:
        self.permType = name_in(self.permType, *ACCESS_TYPES)


class AuthFields(Keys):
    """The fields of all the calls. Which of them names the user or the role varies."""

    name: str = ""
    user: str = ""
    role: str = ""
    password: str = ""
    #: In Base64 as it arrives; the service replaces it with the hash to store.
    hashedPassword: str = ""
    options: UserOptions | None = None
    perm: GrantedPermission | None = None

    def __repr__(self) -> str:
        return "<fields of an auth call>"

    @property
    def has_password(self) -> bool:
        return self.options is None or not self.options.no_password


def _invalid_management() -> EtcdError:
    return EtcdError(400, "invalid auth management")


def _user(accounts: Accounts, name: str) -> Account:
    if name not in accounts.users:
        raise failed_precondition("user name not found")
    return accounts.users[name]


def _role(accounts: Accounts, name: str) -> list[RangeGrant]:
    if name not in accounts.roles:
        raise failed_precondition("role name not found")
    return accounts.roles[name]


def _check_new_name(kind: str, name: str, is_taken: bool) -> None:
    if not name:
        raise EtcdError(400, f"{kind} name is empty")
    if is_taken:
        raise failed_precondition(f"{kind} name already exists")
    if len(name.encode()) > MAX_NAME_BYTES:
        raise EtcdError(400, f"{kind} name is longer than {MAX_NAME_BYTES} bytes")


def _enable(accounts: Accounts, _: AuthFields) -> None:
    if ROOT not in accounts.users:
        raise failed_precondition("root user does not exist")
    if ROOT not in accounts.users[ROOT].roles:
        raise failed_precondition("root user does not have root role")
    accounts.is_enabled = True


def _disable(accounts: Accounts, _: AuthFields) -> None:
    # From now on any node can join, and must not receive a key that is used again.
    accounts.is_enabled = False
    accounts.token_key = b""


def _revoke_tokens(accounts: Accounts, _: AuthFields) -> None:
    accounts.token_key = b""


def _add_user(accounts: Accounts, fields: AuthFields) -> None:
    _check_new_name("user", fields.name, fields.name in accounts.users)
    password_hash = fields.hashedPassword if fields.has_password else None
    accounts.users[fields.name] = Account(password_hash)


def _delete_user(accounts: Accounts, fields: AuthFields) -> None:
    if accounts.is_enabled and fields.name == ROOT:
        raise _invalid_management()
    _user(accounts, fields.name)
    del accounts.users[fields.name]


def _change_password(accounts: Accounts, fields: AuthFields) -> None:
    user = _user(accounts, fields.name)
    if user.password_hash is not None:
        user.password_hash = fields.hashedPassword


def _grant_role(accounts: Accounts, fields: AuthFields) -> None:
    user = _user(accounts, fields.user)
    if fields.role != ROOT:
        _role(accounts, fields.role)
    user.roles = sorted({*user.roles, fields.role})


def _revoke_role(accounts: Accounts, fields: AuthFields) -> None:
    if accounts.is_enabled and fields.name == fields.role == ROOT:
        raise _invalid_management()
    user = _user(accounts, fields.name)
    if fields.role not in user.roles:
        raise failed_precondition("role is not granted to the user")
    user.roles = [role for role in user.roles if role != fields.role]


def _add_role(accounts: Accounts, fields: AuthFields) -> None:
    _check_new_name("role", fields.name, fields.name in accounts.roles)
    accounts.roles[fields.name] = []


def _delete_role(accounts: Accounts, fields: AuthFields) -> None:
    if accounts.is_enabled and fields.role == ROOT:
        raise _invalid_management()
    _role(accounts, fields.role)
    del accounts.roles[fields.role]
    for user in accounts.users.values():
        user.roles = [role for role in user.roles if role != fields.role]


def _without(permissions: list[RangeGrant], keys: Keys) -> list[RangeGrant]:
    unwanted = keys.key, keys.range_end
    return [it for it in permissions if (it.key, it.range_end) != unwanted]


def _grant_permission(accounts: Accounts, fields: AuthFields) -> None:
    granted = fields.perm
    if granted is None:
        raise EtcdError(400, "permission not given")
    key = granted.key
    end = granted.range_end
    if not key or (end not in (b"", b"\0") and end <= key):
        raise _invalid_management()
    others = _without(_role(accounts, fields.name), granted)
    added = RangeGrant(key, end, cast("AccessType", granted.permType))
    accounts.roles[fields.name] = sorted([*others, added])


def _revoke_permission(accounts: Accounts, fields: AuthFields) -> None:
    permissions = _role(accounts, fields.role)
    others = _without(permissions, fields)
    if others == permissions:
        raise failed_precondition("permission is not granted to the role")
    accounts.roles[fields.role] = others


def _get_user(accounts: Accounts, fields: AuthFields) -> Response:
    return omit_defaults(roles=_user(accounts, fields.name).roles)


def _get_role(accounts: Accounts, fields: AuthFields) -> Response:
    permissions = [
        omit_defaults(
            permType=None if it.access == "READ" else it.access,
            key=it.key,
            range_end=it.range_end,
        )
        for it in _role(accounts, fields.role)
    ]
    return omit_defaults(perm=permissions)


#: The calls that change the accounts, by their paths after ``/v3/auth/``.
EDITS: dict[str, Callable[[Accounts, AuthFields], None]] = {
    "enable": _enable,
    "disable": _disable,
    # etcd has no such call, so it exists only in JSON.
    "tokens/revoke": _revoke_tokens,
    "user/add": _add_user,
    "user/delete": _delete_user,
    "user/changepw": _change_password,
    "user/grant": _grant_role,
    "user/revoke": _revoke_role,
    "role/add": _add_role,
    "role/delete": _delete_role,
    "role/grant": _grant_permission,
    "role/revoke": _revoke_permission,
}

#: The calls that only read them.
QUERIES: dict[str, Callable[[Accounts, AuthFields], Response]] = {
    "user/get": _get_user,
    "user/list": lambda accounts, _: omit_defaults(users=sorted(accounts.users)),
    "role/get": _get_role,
    "role/list": lambda accounts, _: omit_defaults(roles=sorted(accounts.roles)),
}
