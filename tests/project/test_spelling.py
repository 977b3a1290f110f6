"""No message that ``hraftd-etcd`` can show names an option that it lacks."""

import ast
from collections.abc import Iterator
from pathlib import Path

import pytest

import hraftd
from hraftd.cli.etcd import flags
from hraftd.common.spelling import ETCD, Spelling
from tests.tools.spelling import NATIVE_ONLY, OPTION, native_options_in

pytestmark = pytest.mark.medium

ROOT = Path(hraftd.__file__).parent

#: The packages whose messages a running node logs or sends.
PACKAGES = ["node", "peers", "raft", "server", "storage"]

#: The definitions that may name hraftd's own options, by the reason.
EXEMPT = {
    "only a node with --secure gets there": """
        node/secure_setup.py:open_security node/survey.py:_WRONG_PASSWORD
        peers/inbound.py:_SPEAK_TLS peers/link.py:_opened
        node/web/access/file_users.py node/etcd_api/unsupported.py:unsupported
        node/secure_setup.py:OPENS_ETCD_USERS
    """,
    "etcd's flags have a message of their own": """
        node/secure_setup.py:remember_security node/secure_setup.py:weaknesses
        node/survey.py:_NOT_SECURE node/survey.py:_UNKNOWN_AUTHORITY
        server/advice.py:_already_voter node/joining/startup.py:_log_if_join_is_ignored
    """,
    "it follows from an option that hraftd-etcd lacks, or always sets": """
        node/logs/audit_file.py node/joining/startup.py:_create_cluster
        node/joining/startup.py:warn_if_settings_differ
    """,
    "hraftd-etcd has checked the values that it passes on as these options": """
        node/options/conversion.py node/options/declarations.py
    """,
}


def texts_in(node: ast.AST, owner: str = "") -> Iterator[tuple[str, str]]:
    """Yield each string but docstrings, with the function or constant that has it."""
    match node:
        case ast.Expr(value=ast.Constant()):
            return
        case ast.Constant(value=str() | bytes() as value):
            yield owner, str(value)
        case (
            ast.FunctionDef(name=name)
            | ast.AsyncFunctionDef(name=name)
            | ast.Assign(targets=[ast.Name(id=name)])
        ):
            owner = owner or name
    for child in ast.iter_child_nodes(node):
        yield from texts_in(child, owner)


def test_messages_take_the_names_of_options_from_the_spelling() -> None:
    exempt = set(" ".join(EXEMPT.values()).split())
    found = set()
    for path in (it for package in PACKAGES for it in (ROOT / package).rglob("*.py")):
        module = path.relative_to(ROOT).as_posix()
        for owner, text in texts_in(ast.parse(path.read_text("utf-8"))):
            if native_options_in(text):
                found.add(module if module in exempt else f"{module}:{owner}")
    assert found == exempt


def test_every_option_that_is_looked_up_exists_for_both_commands() -> None:
    asked = {
        call.args[0].value
        for path in ROOT.rglob("*.py")
        if "spelling" in (source := path.read_text("utf-8"))
        for call in ast.walk(ast.parse(source))
        if isinstance(call, ast.Call)
        and ast.unparse(call.func).endswith("spelling.option")
        and isinstance(call.args[0], ast.Constant)
    }
    assert asked
    assert asked <= NATIVE_ONLY
    assert {ETCD.option(name)[2:] for name in asked} <= set(flags.HONOURED)


@pytest.mark.parametrize(
    "name", [it for it in Spelling.__annotations__ if it[0] != "_"]
)
def test_phrases_for_etcd_name_only_honoured_flags(name: str) -> None:
    phrases = f"{getattr(ETCD, name)} {ETCD.joining('a:1')}"
    assert set(OPTION.findall(phrases)) <= set(flags.HONOURED)
