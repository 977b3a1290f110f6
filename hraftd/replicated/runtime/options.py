"""The node options that a member's constructor accepts."""

from __future__ import annotations

from typing import TypedDict


class MemberOptions(TypedDict, total=False):
    """
    Lets type checkers find a misspelt option.

    A value is converted to text and parsed as on the command line. A list is joined
    with commas, ``True`` sets a flag, and ``None`` and ``False`` omit the option.
    """

    allow_origin: object
    audit_log: object
    clock_drift: object
    dead_after: object
    election_timeout: object
    etcd_version: object
    expect: object
    forget_after: object
    haddr: object
    hadv: object
    id: object
    insecure: object
    insecure_too: object
    join: object
    max_key_bytes: object
    max_value_bytes: object
    nonvoter: object
    on_follower: object
    quota: object
    raddr: object
    radv: object
    read_level: object
    secure: object
    snapshot_threshold: object
    snapshot_trailing: object
    trust_proxy: object
