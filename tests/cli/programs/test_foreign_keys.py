"""What ``run`` and ``render`` make of the keys that come from Consul and etcd."""

import json
from pathlib import Path

import pytest

from hraftd.cli.exit_codes import NOT_RUN
from hraftd.cli.programs.etcd_keys import real_name, real_value
from hraftd.node.kv.etcd.layout import name_of, written
from tests.cli.programs.world import world

__all__ = ["world"]

pytestmark = pytest.mark.medium

RENDER = "render all.j2 all --prefix"


@pytest.fixture(autouse=True)
def directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    text = "{% for name, value in keys.items() %}{{ name }}={{ value }};{% endfor %}"
    Path("all.j2").write_text(text)


def put(world, key, value):
    """Store a key as etcd's API does."""
    store(world, name_of(key.encode()), written(value, 0, 1, 0))


def store(world, key, value):
    Path("key.json").write_text(json.dumps({key: value}))
    world.type("import key.json")


def test_folders_are_not_settings(world):
    world.type("set app/ ''", "set app/db/ ''")
    assert "there are no keys" in world.shell.run(f"{RENDER} app").err
    world.type("set app/db/host ''", "set app/kept/ 1", f"{RENDER} app")
    assert Path("all").read_text() == "db/host=;kept/=1;"
    world.begin("run --env app/")
    assert world.programs[0].environment["KEPT_"] == "1"
    assert "DB_" not in world.programs[0].environment
    world.end_program()
    world.running.clear()


@pytest.mark.parametrize("prefix", ["etcd/key//caf\xe9", "etcd/key//caf\xc3\xa9"])
def test_etcd_keys_have_their_real_names_and_values(world, prefix):
    put(world, "/caf\xe9/\u20ac", "0 1 0 text\n\xe9".encode())
    put(world, "/caf\xe9/folder/", b"")
    world.type(f"{RENDER} {prefix}")
    assert Path("all").read_text("utf-8") == "\u20ac=0 1 0 text\n\xe9;"


def test_only_the_values_of_etcd_keys_lose_their_header(world):
    put(world, "/app/port", b"80")
    store(world, "app/other", "0 1 0 text\n80")
    world.begin("run --env etcd/key//app/ --env app/ --restart")
    found = world.programs[0].environment
    assert (found["PORT"], found["OTHER"]) == ("80", "0 1 0 text\n80")


def test_binary_value_is_refused(world):
    put(world, "/app/blob", b"\xff")
    ran = world.shell.run(f"{RENDER} etcd/key//app/")
    assert ran.status == NOT_RUN
    assert "'etcd/key//app/blob' is binary" in ran.err


def test_name_that_etcd_could_not_have_stored_is_an_ordinary_key():
    name = "etcd/key/\u20ac"
    assert (real_name(name), real_value(name, "text")) == (name, "text")
