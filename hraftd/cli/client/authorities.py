"""
Compares the nodes' certificate authority with the operator's security directory.

Nodes that have all missed a step in replacing the authority agree with each other, so
only the directory in which the step was made can show that.
"""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from hraftd.node.status import NodeStatus


def missed_steps(secure: str | None, statuses: Sequence[NodeStatus]) -> Iterator[str]:
    """
    Yield a warning for each file on which all nodes disagree with the directory.

    A directory without a usable ``ca.key`` is a client's, and need not match.
    """
    if secure is None:
        return
    # Imported here because they are slow to import, and only secure clusters need them.
    from hraftd.security.certificates import digest_of_issuer, digest_of_trusted
    from hraftd.security.directory import read_directory
    from hraftd.security.errors import SecurityError

    try:
        contents = read_directory(Path(secure).expanduser())
        issuer = digest_of_issuer(contents["ca.pem"], contents["ca.key"])
        trusted = digest_of_trusted(contents["ca.pem"])
    except SecurityError:
        return
    files = (
        ("ca.pem", trusted, {status.trusted_cas for status in statuses}),
        ("ca.key", issuer, {status.issuing_ca for status in statuses}),
    )
    for name, own, digests in files:
        reported = digests - {None}
        if reported and own not in reported:
            yield (
                f"no node uses the {name} in {secure}; copy the latest {name} to every "
                "node and to that directory"
            )
