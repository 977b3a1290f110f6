"""An outage harms neither a backup file nor a server that starts during it."""

import os
from functools import partial

import pytest

from hraftd import Client, Refused, Unavailable
from tests.client.real_world import RealWorld, leave, take

TTL = 3


def test_backup_replaces_its_file_only_when_complete(address, tmp_path):
    path = tmp_path / "daily.backup"
    with Client(address) as client:
        size = client.backup(path)
        good = path.read_bytes()
        assert len(good) == size
        with path.open("rb") as file:
            client.restore(file.read)
    assert os.name == "nt" or path.stat().st_mode & 0o777 == 0o600
    world = RealWorld(timeout=1)
    world.close_gate()
    with pytest.raises(Unavailable):
        world.result_of(world.client.backup(str(path)))
    assert [it.read_bytes() for it in tmp_path.iterdir()] == [good]


def test_backup_of_another_cluster_is_kept(address, tmp_path):
    path = tmp_path / "daily.backup"
    with Client(address) as client:
        client.backup(path)
        client.backup(path)
        ours = client.status()["cluster"].encode()
        path.write_bytes(old := path.read_bytes().replace(ours, b"lost", 1))
        with pytest.raises(Refused, match="is a backup of cluster lost"):
            client.backup(path)
    assert [it.read_bytes() for it in tmp_path.iterdir()] == [old]


@pytest.mark.skipif(os.name == "nt", reason="needs named pipes")
def test_backup_does_not_replace_a_pipe_with_a_file(tmp_path):
    os.mkfifo(pipe := tmp_path / "pipe")
    world = RealWorld()
    with pytest.raises(ValueError, match="cannot be used as a backup file"):
        world.result_of(world.client.backup(pipe))
    assert pipe.is_fifo()


def test_blocking_client_refuses_callbacks_that_it_would_never_run(address):
    async def callback(_):
        pass

    with Client(address) as client:
        for method in client.backup, client.restore, partial(client.update, "key"):
            with pytest.raises(TypeError, match="AsyncClient"):
                method(callback)


def test_presence_that_is_not_required_is_set_after_the_outage(caplog):
    world = RealWorld(timeout=1)
    world.result_of(world.other.set("server", "an old address"))
    world.close_gate()
    with pytest.raises(Unavailable):
        take(world, world.client.present("server", "a", TTL))
    leave(world, take(world, world.client.present("brief", "a", TTL, required=False)))
    presence = take(world, world.client.present("server", "a", TTL, required=False))
    world.pass_time(TTL)
    world.open_gate()
    world.pass_time(2 * TTL)
    assert world.get("server").value == "a"
    assert len(caplog.messages) == 2
    leave(world, presence)
    assert not world.result_of(world.other.list())
