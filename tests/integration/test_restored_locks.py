"""Restores and backups in a cluster with members whose release does not keep locks."""

import sys

import pytest

from hraftd import Client, Get, PreconditionFailed
from tests.integration.releases import transfer_leadership_to, upgrade
from tests.replicated.members import hraftd
from tests.tools.nodes import until_caught_up, until_compared

pytestmark = pytest.mark.release


def test_older_members_keep_the_lock_too_and_restore_newer_backups(
    processes, released, tmp_path
):
    nodes = old, new, _ = processes.cluster(3, prefix=(sys.executable, str(released)))
    upgrade(new)
    backup = tmp_path / "backup"

    def restore(node):
        return hraftd("restore", backup, "--yes", "--endpoint", node.http)

    with Client(new.http) as client:
        client.set("secret", "old value")
        with pytest.raises(PreconditionFailed):
            client.set("secret", "", if_absent=True)
        client.set("secret", "new value")
        backup.write_bytes(new.ask("GET", "/backup?level=linearizable").body)
        assert b"old value" not in backup.read_bytes()
        with client.lock("job", ttl=60) as lock:
            transfer_leadership_to(old, nodes)
            refusal = new.ask("POST", "/restore?forward", backup.read_bytes())
            assert f"run `hraftd transfer {new.id}`" in refusal.content["error"]
            assert hraftd("transfer", new.id, "--endpoint", new.http).returncode == 0
            for receiver in new, old:
                answer = receiver.ask("POST", "/restore?forward", backup.read_bytes())
                assert answer.status == 200
                assert client.transact([lock.condition], [Get("job")]).succeeded
            until_caught_up(nodes)
            assert {node.get("job") for node in nodes} == {lock.condition.value}
    transfer_leadership_to(old, nodes)
    assert restore(new).returncode == 0
    new.stop()
    new.prefix = old.prefix
    new.start()
    until_compared([new])
    assert new.get("secret") == "new value"
    processes.assert_no_alarm()
