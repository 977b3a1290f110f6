"""Error codes in clusters that include nodes of released versions."""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING

import pytest

from hraftd.client.blocking import Client
from hraftd.client.errors import Refused
from tests.integration.releases import BEFORE_0_5, transfer_leadership_to, upgrade
from tests.tools.processes import DEADLINE, until

if TYPE_CHECKING:
    from pathlib import Path

    from tests.tools.nodes import ProcessCluster

pytestmark = pytest.mark.release


@pytest.mark.parametrize("released", BEFORE_0_5, indirect=True)
def test_new_follower_adds_codes_to_the_errors_of_an_old_leader(
    processes: ProcessCluster, released: Path
) -> None:
    nodes = old, new = processes.cluster(2, prefix=[sys.executable, str(released)])
    with Client(old.http, timeout=DEADLINE) as client, pytest.raises(Refused) as raised:
        client.remove("nobody")
    assert (raised.value.status, raised.value.code) == (404, None)
    upgrade(new)

    def check(code: str, method: str, path: str, body: object = None) -> None:
        def has_code() -> bool:
            # A busy machine may cause an election at any time.
            transfer_leadership_to(old, nodes)
            return new.ask(method, path, body).content.get("code") == code

        until(has_code, f"{method} {path} fails with {code}")

    check("not_leader", "DELETE", "/key/a")
    check("member_not_found", "DELETE", "/nodes/nobody?forward")
    check("key_not_found", "GET", "/key/a?level=linearizable")
    check("membership_conflict", "POST", "/join?forward", {"id": "x", "addr": old.raft})
