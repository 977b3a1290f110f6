"""Finds the project's modules, and what each of them imports."""

import ast
from configparser import ConfigParser
from functools import cache
from pathlib import Path

from attrs import frozen

ROOT = Path(__file__).parents[2]
IMPORTS = Path(__file__).with_name("imports.txt")


@frozen
class Import:
    """One name that a module imports, in full."""

    name: str
    line: int
    #: Whether only a type checker sees it.
    for_types: bool


@frozen
class Module:
    name: str
    tree: ast.Module
    imports: tuple[Import, ...]
    is_package: bool


def find_imports(node: ast.AST, for_types: bool = False) -> list[Import]:
    """Return all imports below a node, including those inside functions."""
    found: list[Import] = []
    for child in ast.iter_child_nodes(node):
        match child:
            case ast.If(test=ast.Name(id="TYPE_CHECKING"), body=body, orelse=orelse):
                found += find_imports(ast.Module(body, []), True)
                found += find_imports(ast.Module(orelse, []), for_types)
            case ast.Import(names=names):
                found += [Import(name.name, child.lineno, for_types) for name in names]
            case ast.ImportFrom(module=module, names=names, level=level):
                assert level == 0, f"a relative import in line {child.lineno}"
                found += [
                    Import(f"{module}.{name.name}", child.lineno, for_types)
                    for name in names
                    if module != "__future__"
                ]
            case _:
                found += find_imports(child, for_types)
    return found


@cache
def modules() -> dict[str, Module]:
    """Return all modules of hraftd by their names. This takes seconds."""
    found = {}
    for path in sorted((ROOT / "hraftd").rglob("*.py")):
        parts = path.relative_to(ROOT).with_suffix("").parts
        is_package = parts[-1] == "__init__"
        name = ".".join(parts[:-1] if is_package else parts)
        tree = ast.parse(path.read_text("utf-8"), str(path))
        found[name] = Module(name, tree, tuple(find_imports(tree)), is_package)
    return found


@cache
def lists() -> ConfigParser:
    """Return the parsed ``imports.txt``, whose rows look like ``name: one, two``."""
    found = ConfigParser(delimiters=":", interpolation=None)
    found.read_string(IMPORTS.read_text("utf-8"))
    return found


def section(name: str) -> dict[str, tuple[str, ...]]:
    """Return the rows of a section, in their order."""
    return {
        row: tuple(word.strip() for word in words.split(",") if words)
        for row, words in lists()[name].items()
    }


def code_modules() -> list[str]:
    """Return the names of all modules other than packages."""
    return sorted(name for name, module in modules().items() if not module.is_package)
