"""
Only the core changes the core's state.

Other modules read the state, and call the methods of ``ConsensusModule``. This is
checked in their source, where the core is always called ``core`` or ``consensus``.
"""

import ast
from pathlib import Path

import pytest

import hraftd

PACKAGE = Path(hraftd.__file__).parent

#: The puzzles break the rules of Raft on purpose.
EXEMPT = ("raft/", "simulator/puzzles.py")

CORE_NAMES = {"core", "_core", "consensus"}

#: Methods that return a part of the core itself, rather than a new object.
ACCESSORS = {"check_leader", "get", "items", "values"}

#: The methods that change a container, the log, the leader or a follower's progress.
MUTATORS = {
    *("add", "append", "clear", "discard", "extend", "insert", "pop", "popitem"),
    *("remove", "reverse", "setdefault", "sort", "update"),
    *("compact", "install", "truncate"),
    *("add_server", "advance_commit_index", "begin", "propose", "remove_server"),
    *("replicate", "send_timeout_now", "take_vote", "tick", "transfer_to"),
    *("confirm", "take_confirmed", "want"),
    *("accepted", "answered", "begin_pass", "failed", "rejected"),
}


def is_core(node: ast.AST) -> bool:
    match node:
        case ast.Name(id=name) | ast.Attribute(attr=name):
            return name in CORE_NAMES
    return False


def is_part(node: ast.AST, aliases: set[str]) -> bool:
    """Whether an expression refers to something that the core owns."""
    match node:
        case ast.Name(id=name):
            return name in aliases
        case ast.Attribute(value=owner) | ast.Subscript(value=owner):
            return is_core(owner) or is_part(owner, aliases)
        case ast.Call(func=ast.Attribute(attr=method) as function):
            return method in ACCESSORS and is_part(function, aliases)
    return False


def aliases_in(function: ast.AST) -> set[str]:
    """Return the variables of a function that refer to parts of the core."""
    aliases: set[str] = set()
    for node in ast.walk(function):
        match node:
            case ast.arg(arg=name, annotation=ast.Name(id="Leader" | "Progress")):
                aliases.add(name)
            case ast.Assign([ast.Tuple(targets)], ast.Tuple(values)):
                aliases.update(
                    ast.unparse(target)
                    for target, value in zip(targets, values, strict=False)
                    if is_part(value, aliases)
                )
            case ast.Assign([target], value) | ast.For(target, value) if is_part(
                value, aliases
            ):
                names = target.elts if isinstance(target, ast.Tuple) else [target]
                aliases.update(map(ast.unparse, names))
    return aliases


def changes_in(source: str) -> list[str]:
    """Return the expressions that change the core without calling its methods."""
    found = []
    for function in ast.walk(ast.parse(source)):
        if not isinstance(function, ast.FunctionDef | ast.AsyncFunctionDef):
            continue
        aliases = aliases_in(function)
        for node in ast.walk(function):
            match node:
                case ast.Attribute(ctx=context) | ast.Subscript(ctx=context):
                    is_change = not isinstance(context, ast.Load) and is_part(
                        node, aliases
                    )
                case ast.Call(func=ast.Attribute(value=owner, attr=method)):
                    is_change = method in MUTATORS and is_part(owner, aliases)
                case _:
                    is_change = False
            if is_change:
                found.append(ast.unparse(node))
    return found


@pytest.mark.parametrize(
    "statement",
    [
        "core.distant = frozenset()",
        "self._core.now += 1",
        "del server.consensus.rolled_back['a']",
        "core.rolled_back.popitem()",
        "core.check_leader().reads.want()",
        "leader = core.check_leader(); leader.progress['a'].is_stuck = True",
        "log, term = core.log, 1; log.truncate(1)",
        "for progress in core.role.progress.values(): progress.heard = False",
    ],
)
def test_changes_to_the_core_are_detected(statement: str) -> None:
    assert len(changes_in(f"def function():\n    {statement}")) == 1


@pytest.mark.medium
def test_no_module_outside_the_core_changes_its_state() -> None:
    checked, changes = [], []
    for file in sorted(PACKAGE.rglob("*.py")):
        name, source = file.relative_to(PACKAGE).as_posix(), file.read_text("utf-8")
        may_use_core = any(word in source for word in ("core.", "consensus", "raft.le"))
        if may_use_core and not name.startswith(EXEMPT):
            checked.append(name)
            changes += [f"{name}: {change}" for change in changes_in(source)]
    assert "server/driver.py" in checked
    assert changes == []
