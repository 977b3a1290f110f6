"""What to tell a client that calls one of etcd's methods which hraftd lacks."""

from __future__ import annotations

from typing import TYPE_CHECKING

from hraftd.node.web.parsing.target import quote_briefly

if TYPE_CHECKING:
    from hraftd.node.web.context import SiteContext

_ENABLE = "Auth/AuthEnable", "auth/enable"

#: What to do instead, by the start of the method's name in gRPC and in JSON.
_ALTERNATIVES = {
    ("maintenance/snapshot",): "use etcdctl snapshot save, or hraftd backup",
    (*_ENABLE, "Auth/AuthDisable", "auth/disable"): "use hraftd secure",
    ("Auth/User", "auth/user/", "Auth/Role", "auth/role/"): "use hraftd user",
}


def unsupported(name: str, context: SiteContext) -> str:
    """
    Return the error message for a method, with hraftd's alternative if any.

    Some installers ignore a failure to enable authentication, so the node's log and
    status then warn that it is off.
    """
    advice = next(
        (text for starts, text in _ALTERNATIVES.items() if name.startswith(starts)), ""
    )
    if name in _ENABLE and not context.requires_users:
        if context.access.permissions is not None:
            advice = "restart the node without --insecure-too"
        context.warn(
            "authentication is off, and no password is checked, although a client has "
            f"asked to enable it through etcd's API; {advice}"
        )
    message = f"hraftd does not support the etcd API call {quote_briefly(name)}"
    return f"{message}; {advice}" if advice else message
