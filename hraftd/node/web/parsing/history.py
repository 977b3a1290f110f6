"""Parses the queries of the routes for the lasting history."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING

from hraftd.common.parsing import parse_duration, quote_briefly
from hraftd.node.kv.scopes import Scope
from hraftd.node.web.parsing.target import FRESH, check_key
from hraftd.server.requests.refusals import invalid

if TYPE_CHECKING:
    from collections.abc import Mapping

    from hraftd.node.gateway.limits import Limits

#: The query parameters of ``GET /history`` and ``GET /export``.
CHANGES = (*FRESH, "after", "key", "prefix", "since")
VALUES = (*FRESH, "after", "at", "prefix")

#: etcd's keys have their own revisions, and leases instead of TTLs.
_ETCD = Scope("etcd/")

_WRITE = re.compile(r"([1-9][0-9]{0,17})(\.[1-9][0-9]{0,5})?")


def scopes(parameters: Mapping[str, str], limits: Limits) -> tuple[Scope, ...]:
    """Return the keys that the parameters ``key`` and ``prefix`` select together."""
    found = tuple(
        Scope(parameters[name], is_prefix=name == "prefix")
        for name in ("key", "prefix")
        if name in parameters
    )
    if not found:
        raise invalid("name the keys in the query, as in ?prefix=app/")
    for scope in found:
        if scope.overlaps(_ETCD):
            raise invalid(
                f"{quote_briefly(scope.text)} covers keys under 'etcd/', which have no "
                "lasting history; use a prefix such as app/"
            )
        check_key(scope.text, limits)
    return found


def age(parameters: Mapping[str, str]) -> float | None:
    """Return the parameter ``since`` in seconds; ``None`` if it is absent."""
    if "since" not in parameters:
        return None
    try:
        return float(parse_duration(parameters["since"]))
    except ValueError as error:
        raise invalid(f"invalid since: {error}") from None


def write_name(parameters: Mapping[str, str]) -> tuple[str, int]:
    """Return the parameter ``write``, and the index in it."""
    name = parameters.get("write", "")
    if (parsed := _WRITE.fullmatch(name)) is None:
        raise invalid(
            f"a write is named by its index, such as 318 or 318.2, not "
            f"{quote_briefly(name)}"
        )
    return name, int(parsed[1])
