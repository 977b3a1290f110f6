"""
Runs mypy on every Python example in the documentation.

The examples leave out annotations to stay short, and mypy would then accept anything.
So this test first gives their parameters the types that a reader would pass, and checks
an example that takes a client once for each of the three clients.
"""

import ast
import re
import subprocess
import sys
from symtable import symtable
from typing import TYPE_CHECKING

import pytest

from hraftd.node.kv import declarations
from tests.project.pages import PAGES, ROOT, as_blocking, blocks, text_of

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

#: For each client, the modules that define its ``Client``, ``Lock`` and ``Mirror``.
CLIENTS = {
    "twisted": "hraftd.client",
    "asyncio": "hraftd.client.aio",
    "blocking": "hraftd.client.blocking",
}

#: The types of the examples' parameters, by name, or by function and name.
PARAMETERS = {
    "client": "api.Client",
    "lock": "api.Lock",
    "flags": "api.Mirror",
    "config": "Mapping[str, str]",
    "hraftd_client": "hraftd.client.blocking.Client",
    "work_in_steps.client": "hraftd.client.blocking.Client",
    "try_job.client": "hraftd.client.blocking.Client",
    "work_on_jobs.client": "hraftd.client.blocking.Client",
    "work_on_partitions.client": "hraftd.client.blocking.Client",
    "is_allowed.client": "hraftd.client.blocking.Client",
    "try_job.key": "str",
    "member": "hraftd.replicated.MemberProtocol[Queue]",
    "producer.member": "hraftd.replicated.testing.SimulatedMember[Queue]",
    "program.member": "hraftd.replicated.testing.SimulatedMember[Queue]",
    "queue": "Queue",
    "haddr": "str",
}

#: Parameters whose attributes an example may use unchecked, since they are not ours.
FOREIGN = {"self", "reactor"}

#: For a page that quotes lines of a module, that module.
QUOTED = {"hraftd/README.rst": declarations}

#: The examples on this page are tests, whose tools need no type annotations.
UNTYPED = "tests/README.rst"

HEADER = """\
# mypy: allow-untyped-defs, allow-incomplete-defs, allow-untyped-calls
# mypy: no-warn-return-any
from collections.abc import Mapping
import hraftd.client.blocking, hraftd.replicated.testing
import {client} as api
"""

_EVEN_IF_NOT_EXPORTED = "  # type: ignore[attr-defined, unused-ignore]"


def annotate(tree: ast.Module) -> None:
    """Add types to the parameters that lack them."""
    for function in ast.walk(tree):
        if not isinstance(function, ast.FunctionDef | ast.AsyncFunctionDef):
            continue
        for parameter in function.args.args + function.args.kwonlyargs:
            name = parameter.arg
            if parameter.annotation or name in FOREIGN:
                continue
            if kind := PARAMETERS.get(f"{function.name}.{name}", PARAMETERS.get(name)):
                parameter.annotation = ast.Constant(kind)
            else:
                is_object = re.search(rf"(?<![\w.]){name}\.\w", ast.unparse(function))
                assert not is_object, f"add the type of {name!r} to PARAMETERS"


def variants(source: str) -> Iterator[tuple[str, str]]:
    """Yield the name of each client that an example is for, and the typed example."""
    tree = ast.parse(source)
    annotate(tree)
    typed = ast.unparse(tree)
    yield "twisted", typed
    if "'api." in typed:
        yield "asyncio", typed
        yield "blocking", as_blocking(typed)


def modules_of(page: str) -> Iterator[tuple[str, str]]:
    """
    Yield the name and source of a module for each example on a page.

    An example may use the names that an earlier one on its page has defined.
    """
    origins: dict[str, str] = {}
    if quoted := QUOTED.get(page):
        origins = dict.fromkeys(vars(quoted), quoted.__name__)
    for number, source in enumerate(blocks(text_of(page), "python"), 1):
        stem = re.sub(r"\W", "_", f"{page.removesuffix('.rst')}_{number}")
        symbols = symtable(source, page, "exec").get_symbols()
        defined = {symbol.get_name() for symbol in symbols if symbol.is_local()}
        imports = "".join(
            f"from {module} import {name}{_EVEN_IF_NOT_EXPORTED}\n"
            for name, module in origins.items()
            if name not in defined and name.isidentifier() and not name.startswith("__")
        )
        for client, typed in variants(source):
            header = HEADER.format(client=CLIENTS[client])
            yield f"{stem}_{client}", header + imports + typed
        origins |= dict.fromkeys(defined, f"{stem}_twisted")


def example_modules() -> dict[str, str]:
    """Return the source of all examples, by module name."""
    pages = [page for page in PAGES if page != UNTYPED]
    modules = {name: source for page in pages for name, source in modules_of(page)}
    for path in (ROOT / "docs" / "examples").glob("*.py"):
        [(client, typed)] = variants(path.read_text("utf-8"))
        header = HEADER.format(client=CLIENTS[client])
        modules[path.stem] = header + typed
    return modules


@pytest.mark.slow
@pytest.mark.skipif(sys.platform == "win32", reason="types are the same everywhere")
def test_every_example_passes_mypy(tmp_path: Path) -> None:
    """A mistake that is planted for each client shows that mypy checks the bodies."""
    for package in "fastapi", "pydantic_settings":
        pytest.importorskip(package, reason='pip install ".[slow]"')
    modules = example_modules()
    mistake = "async def wrong(client):\n    print((await client.value('a')).split())"
    for client, typed in variants(mistake):
        modules[f"planted_{client}"] = HEADER.format(client=CLIENTS[client]) + typed
    for name, source in modules.items():
        (tmp_path / f"{name}.py").write_text(source, "utf-8")
    checked = subprocess.run(
        [sys.executable, "-m", "mypy", "--pretty", tmp_path],
        cwd=ROOT,
        capture_output=True,
        text=True,
        timeout=300,
    )
    failed = re.findall(r"(\w+)\.py:\d+: error", checked.stdout)
    planted = [f"planted_{client}" for client in CLIENTS]
    assert sorted(failed) == sorted(planted), checked.stdout + checked.stderr


def test_no_python_example_is_overlooked() -> None:
    """An example with options, or with another name for the language, would be."""
    for page in PAGES:
        text = text_of(page)
        directives = re.findall(r"\.\. (?:code|code-block|sourcecode):: *py", text)
        assert len(directives) == len(blocks(text, "python")), page
