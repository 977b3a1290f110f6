"""
The command lines of the original hraftd, a Go program, keep their meaning.

The expected settings follow from the original's options and from the rules of Go's
``flag`` package. There are three deliberate differences: ``:port`` means localhost and
not every interface, a bare word without any option is a command, and ``-inmem 1`` is
refused, because ``1`` was probably meant as a value and not as the directory.
"""

from __future__ import annotations

import gc
import sys
from itertools import cycle, product
from pathlib import Path
from typing import TYPE_CHECKING

import pytest
from attrs import frozen
from twisted.scripts import twistd

from hraftd.__main__ import main
from tests.tools.nodes import ProcessCluster, write
from tests.tools.processes import command, until

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Mapping

#: The options with values: those of the original's README, and some of them alone.
OPTIONS = (
    {},
    {"id": "node0"},
    {"id": "node0", "haddr": ":11000"},
    {"haddr": "127.0.0.1:11001", "raddr": "127.0.0.1:12001", "join": "localhost:11000"},
    {"id": "1", "haddr": ":11001", "raddr": ":12001", "join": "127.0.0.1:11000"},
    {
        "id": "node1",
        "haddr": "localhost:11001",
        "raddr": "localhost:12001",
        "join": ":11000",
    },
)

#: Go accepts one dash or two, and a value after a space or an equals sign.
FORMS = "-{} {}", "--{} {}", "-{}={}", "--{}={}"

#: Each way to write ``-inmem``, and whether it turns the option on.
INMEM = {
    **{"": False, "-inmem": True, "--inmem": True, "--inmem=true": True},
    **{f"-inmem={word}": True for word in ("true", "True", "TRUE", "t", "T", "1")},
    **{f"-inmem={word}": False for word in ("false", "False", "FALSE", "f", "F", "0")},
}

#: The ends of a command line. None of these directories exists, and ``backup`` is also
#: the name of a command.
DIRECTORIES = (
    *("data", "node0", "backup", "1", "raft.d", "./data", "data/", "raft/node0"),
    *("../node0", "/home/anna/node0", "-- data"),
)

PROGRAMS = "hraftd", "twistd -n hraftd"


@frozen
class Meaning:
    """What a command line asks for."""

    id: str
    http: str
    raft: str
    join: tuple[str, ...]
    #: ``None`` if the data is kept in memory.
    directory: Path | None


def meaning_of(options: Mapping[str, str], inmem: str, directory: str) -> Meaning:
    def address(name: str, default: str = "") -> str:
        typed = options.get(name, default)
        return f"localhost{typed}" if typed.startswith(":") else typed

    raft = address("raddr", ":12000")
    return Meaning(
        id=options.get("id", raft),
        http=address("haddr", ":11000"),
        raft=raft,
        join=(address("join"),) if "join" in options else (),
        directory=None if INMEM[inmem] else Path(directory.removeprefix("-- ")),
    )


def command_lines(options: Mapping[str, str]) -> Iterator[tuple[str, Meaning]]:
    """
    Yield the spellings of some options, with what they mean.

    Each option comes first and last, in every form and with every directory. The
    spellings and positions of ``-inmem`` take turns, to keep the product small.
    """
    # All options have the same form, or each has another.
    styles = [*([form] for form in FORMS), FORMS]
    flags = cycle(product(range(len(options) + 1), INMEM))
    names = list(options)
    orders = [names[first:] + names[:first] for first in range(len(names) or 1)]
    for order, style, directory in product(orders, styles, DIRECTORIES):
        spelled = [
            form.format(name, options[name]) for name, form in zip(order, cycle(style))
        ]
        for position, inmem in ((0, ""), next(flags)):
            words = [*spelled[:position], inmem, *spelled[position:]]
            line = " ".join(filter(None, [*words, directory]))
            if any(words) and not line.endswith("-inmem 1"):
                yield line, meaning_of(options, inmem, directory)


@pytest.fixture
def parse(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Callable[[str], object]:
    """Return a function that runs a command line until the node would be created."""
    parsed: list[twistd.ServerOptions] = []
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(twistd, "runApp", parsed.append)
    # Keep the entry point from changing this process for later tests.
    monkeypatch.setattr(gc, "set_threshold", lambda *_: None)
    monkeypatch.setattr("hraftd.__main__._skip_pyopenssl_import", lambda: None)
    # twistd searches for plugins whenever this property is read, which is slow.
    options = twistd.ServerOptions()
    monkeypatch.setattr(twistd.ServerOptions, "subCommands", list(options.subCommands))
    plugins = options.loadedPlugins
    monkeypatch.setattr(twistd.ServerOptions, "loadedPlugins", plugins, raising=False)

    def parse(line: str) -> Meaning | str:
        monkeypatch.setattr(sys, "argv", line.split())
        try:
            twistd.run() if line.startswith("twistd") else main()
        except SystemExit as error:
            return f"exit: {error.code}"
        settings = parsed.pop().subOptions.settings
        me = settings.me
        for endpoint, address in (
            (settings.http_endpoint, me.http),
            (settings.raft_endpoint, me.raft),
        ):
            port = address.partition(":")[2]
            assert endpoint.startswith(f"tcp:{port}:interface=127.0.0.1"), line
        return Meaning(me.id, me.http, me.raft, settings.join, settings.data_dir)

    return parse


@pytest.mark.slow
@pytest.mark.parametrize("program", PROGRAMS)
@pytest.mark.parametrize("options", OPTIONS, ids="-".join)
def test_every_spelling_gives_the_settings_that_the_original_would_use(
    parse: Callable[[str], object], program: str, options: Mapping[str, str]
) -> None:
    for line, meaning in command_lines(options):
        assert parse(f"{program} {line}") == meaning, f"{program} {line}"


@pytest.mark.slow
def test_nodes_that_are_started_in_different_spellings_form_a_cluster(
    tmp_path: Path,
) -> None:
    processes = ProcessCluster(tmp_path)
    nodes = first, second, third = [processes.prepare(f"node{n}") for n in range(3)]
    lines = (
        f"hraftd -id node0 -haddr :{first.http_port} -raddr :{first.raft_port} data",
        f"twistd -n hraftd -join=:{first.http_port} -raddr={second.raft} "
        f"-haddr={second.http} -inmem=false --id=node1 raft/node1",
        f"hraftd -inmem=true -id node2 -haddr {third.http} -raddr {third.raft} "
        f"--join {first.http} ./data",
    )
    try:
        for node, line in zip(nodes, lines, strict=True):
            program, *arguments = line.split()
            node.line = [command(program), *arguments]
            until(node.start().is_voter, f"{node.id} is a voter")
        write(nodes, user1="batman")
        for node in nodes:
            node.learns("user1", "batman")
    finally:
        processes.end()
        print(*(node.log for node in nodes))
    databases = {file.parent for file in tmp_path.rglob("hraftd.sqlite3")}
    assert databases == {tmp_path / "node0/data", tmp_path / "node1/raft/node1"}
