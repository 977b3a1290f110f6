"""What type checkers and editors know about the blocking and asyncio clients."""

import subprocess
import sys
from inspect import signature
from typing import TYPE_CHECKING, get_args

import pytest

from hraftd.cli.node.options import Options
from hraftd.client import Client
from hraftd.client.messages.validation import Level
from hraftd.client.methods.decorators import ClientOptions
from hraftd.common.parsing import READ_LEVELS
from hraftd.replicated.runtime.options import MemberOptions
from tests.tools.processes import ROOT

if TYPE_CHECKING:
    from pathlib import Path

PROGRAM = """
from typing import assert_type

import hraftd
from hraftd.client import Client, Elected, Event, Item, VersionedValue, aio, blocking
from hraftd.replicated import Member


def wait(client: blocking.Client) -> None:
    assert_type(client.get("a"), VersionedValue | None)
    assert_type(client.value("a"), str | None)
    assert_type(client.value("a", "b"), str)
    assert_type(client.set("a", "1", ttl=5), int)
    assert_type(list(client.items()), list[Item])
    assert_type(next(client.watch()), Event)
    with client.lock("a", 10, holder="me") as lock:
        assert_type(lock.guard(lambda: "x"), str)
        assert_type(lock.token, int)
    assert_type(client.exclusive("a", 10)(len)("text"), int | None)
    assert_type(client.update("a", lambda old: old or "", ttl="30m"), VersionedValue)
    with client.mirror("a/") as keys:
        assert_type(keys["a/b"], str)
    assert_type(client.mirror("a/").start(), blocking.Mirror)
    assert_type(blocking.Client.from_env(level="weak"), blocking.Client)
    client.get("a", levle="none")  # type: ignore[call-arg]
    assert_type(aio.Client.from_env(timeout=5), aio.Client)
    blocking.Client.from_env(timeuot=5)  # type: ignore[call-arg]
    client.get("a", level="linearisable")  # type: ignore[arg-type]
    Member(dict, data=None, haddr="localhost:0", expect=3)
    Member(dict, data=None, hadr="localhost:0")  # type: ignore[call-arg]
    hraftd.Clients()  # type: ignore[attr-defined]
    client.get(7)  # type: ignore[arg-type]


async def loop(client: aio.Client) -> None:
    assert_type(await client.get("a"), VersionedValue | None)
    assert_type(await client.value("a", default="b", level="weak"), str)
    async for event in client.watch(after=0):
        assert_type(event, Event)
    async with client.mirror("a/") as keys:
        assert_type(keys["a/b"], str)
    async for leader in client.election("a", "b", 10).observe():
        assert_type(leader, Elected)
    await client.get("a", levle="none")  # type: ignore[call-arg]


async def react(client: Client) -> None:
    assert_type(await client.value("a", None), str | None)
    assert_type(await client.value("a", default="b"), str)
    assert_type(client, hraftd.TwistedClient)
    assert_type(client.watch(), hraftd.TwistedWatch)
    assert_type(hraftd.AsyncClient().lock("a", 5), hraftd.AsyncLock)
    assert_type(hraftd.Client().mirror(required=False), hraftd.Mirror)
    operations: list[hraftd.Operation] = [hraftd.Set("a", "1"), hraftd.Get("b")]
    assert_type(await client.transact([], operations), hraftd.TransactionResult)
"""


@pytest.mark.slow
@pytest.mark.skipif(sys.platform == "win32", reason="types are the same everywhere")
def test_type_checker_sees_argument_and_return_types_of_the_clients(
    tmp_path: Path,
) -> None:
    program = tmp_path / "program.py"
    program.write_text(PROGRAM, "utf-8")
    checked = subprocess.run(
        [sys.executable, "-m", "mypy", program],
        cwd=ROOT,
        capture_output=True,
        text=True,
        timeout=300,
    )
    assert checked.returncode == 0, checked.stdout


def test_type_of_level_lists_every_read_level() -> None:
    assert get_args(Level) == READ_LEVELS


def test_type_of_client_options_lists_every_argument() -> None:
    assert ClientOptions.__optional_keys__ == signature(Client).parameters.keys()


def test_type_of_member_options_lists_every_option() -> None:
    from_command_line = {it.rstrip("=").replace("-", "_") for it in Options().longOpt}
    only_for_commands = {"help", "version", "inmem", "log_level", "log_format"}
    assert MemberOptions.__optional_keys__ == from_command_line - only_for_commands
