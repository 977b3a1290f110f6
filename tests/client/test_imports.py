"""The client imports slow modules only when it needs them, and in a harmless place."""

import ast
from pathlib import Path
from pkgutil import resolve_name

import pytest

import hraftd
from hraftd import client
from hraftd.client import aio, blocking
from tests.client.concurrency import run

pytestmark = pytest.mark.slow

_HTTP_CLIENT = {"hyperlink", "treq", "twisted.web.client", "twisted.web.http"}
_REACTOR = {"OpenSSL", "cryptography", "twisted.internet.posixbase"}
_GRPC = {"google.protobuf", "hpack"}


def imported_by(program: str) -> set[str]:
    output, _ = run(f"{program}\nimport sys\nprint(*sys.modules)")
    return set(output.split())


@pytest.mark.parametrize("module", ["client", "client.blocking", "client.aio"])
def test_importing_a_client_loads_no_reactor_treq_or_grpc(module: str) -> None:
    imported = imported_by(f"import hraftd.{module}")
    assert f"hraftd.{module}" in imported
    assert not imported & (_HTTP_CLIENT | _REACTOR | _GRPC)


def test_package_offers_the_blocking_client_without_importing_it() -> None:
    assert hraftd.Client is blocking.Client
    assert not hasattr(hraftd, "Clients")
    assert imported_by("import hraftd") - imported_by("") == {"hraftd"}


def test_names_of_the_package_load_no_reactor_treq_or_grpc() -> None:
    imported = imported_by("from hraftd import *")
    assert not imported & (_HTTP_CLIENT | _REACTOR | _GRPC)


def test_programs_and_type_checkers_get_the_same_names_from_the_package() -> None:
    tree = ast.parse(Path(hraftd.__file__).read_text("utf-8"))
    [guarded] = [node for node in tree.body if isinstance(node, ast.If)]
    declared = {
        name.asname or name.name: resolve_name(f"{node.module}:{name.name}")
        for node in guarded.body
        for name in node.names
    }
    assert declared == {name: getattr(hraftd, name) for name in hraftd.__all__}


def test_package_offers_every_name_of_the_clients() -> None:
    offered = [getattr(hraftd, name) for name in hraftd.__all__]
    for module in (client, aio, blocking):
        assert [x for x in module.__all__ if getattr(module, x) not in offered] == []
    for name in blocking.__all__:
        assert getattr(hraftd, name) is getattr(blocking, name)
        assert getattr(hraftd, f"Async{name}") is getattr(aio, name)


def test_plain_requests_do_not_load_treq(address: str) -> None:
    imported = imported_by(f"""
from hraftd.client.blocking import Client

with Client("{address}", timeout=50) as client:
    client.set("a", "1")
    assert client.get("a").value == "1"
""")
    assert not imported & _HTTP_CLIENT


@pytest.mark.parametrize("call", ["watch('a')", "lock('a', ttl=5)"])
def test_treq_is_loaded_before_the_background_thread_needs_it(
    address: str, call: str
) -> None:
    """An import in that thread would delay the renewal of locks."""
    imported = imported_by(f"""
from hraftd.client.blocking import Client

Client("{address}").{call}
""")
    assert "treq" in imported
