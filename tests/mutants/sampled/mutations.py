"""
Finds the possible slips in the source, and compiles some of them behind switches.

With switches, the tests are imported once for a whole sample, and each switch also
reveals which tests reach it. The files on disk are never modified.
"""

import ast
import re
import subprocess
from collections import Counter
from hashlib import sha256
from importlib.abc import MetaPathFinder
from importlib.machinery import PathFinder, SourceFileLoader
from pathlib import Path

from attrs import frozen

ROOT = Path(__file__).parents[3]

#: The code that keeps the guarantees, within the package.
SUBJECTS = (
    *("raft", "server", "storage", "node/kv", "node/gateway", "node/web/access"),
    *("node/etcd_api/auth", "node/etcd_api/rights.py", "security/rights.py"),
    *("security/key_ranges.py", "security/tokens.py"),
    *("client/locks.py", "client/exclusive.py", "client/locking", "client/failover"),
)

#: The parts of the package that only test the product.
_TOOLS = "hraftd/simulator/", "hraftd/testing/testbed/"

#: The global function that mutated code calls to learn whether a mutation is active.
SWITCH = "__is_mutated__"

_OFF_BY_ONE = {ast.Lt: ast.LtE, ast.LtE: ast.Lt, ast.Gt: ast.GtE, ast.GtE: ast.Gt}

#: Statements that do not affect what a node does.
_DIAGNOSTIC = re.compile(r"assert |assert_never\(|(self\.)?_?log\.(debug|info|warn)\(")

#: The header of a hunk in a diff, with the first of its new lines and their number.
_HUNK = re.compile(r"@@ -\S+ \+(\d+)(?:,(\d+))? @@")


@frozen
class Mutation:
    #: It stays the same while other statements are edited.
    id: str
    path: str
    line: int
    description: str


def _is_deletable(node, function):
    """Return whether omitting a statement does more than leave a name undefined."""
    match node:
        case ast.Expr(ast.Constant()):
            return False
        case ast.Assign([ast.Attribute() | ast.Subscript(), *_]):
            return function != "__init__"
        case ast.If(orelse=[]) | ast.Return(None):
            return True
    simple = ast.Expr, ast.AugAssign, ast.Delete, ast.Raise, ast.Break, ast.Continue
    return isinstance(node, simple)


def _replacements(node, function):
    """Yield what somebody might have written instead of a statement or expression."""
    match node:
        case ast.BoolOp(operator, operands):
            for dropped in operands:
                rest = [each for each in operands if each is not dropped]
                yield ast.BoolOp(operator, rest) if len(rest) > 1 else rest[0]
        case ast.BinOp(left, ast.Add() | ast.Sub()):
            yield left
        case ast.Call(ast.Name("min" | "max"), [first, second], []):
            if not any(isinstance(each, ast.Starred) for each in (first, second)):
                yield from (first, second)
        case ast.Compare(left, [operator], right) if type(operator) in _OFF_BY_ONE:
            yield ast.Compare(left, [_OFF_BY_ONE[type(operator)]()], right)
        case _ if _is_deletable(node, function):
            yield ast.Pass()


class _Mutator(ast.NodeTransformer):
    """Lists the mutations of a module's functions, and inserts the chosen ones."""

    def __init__(self, path, chosen=()):
        self.found = []
        self._path, self._chosen = path, chosen
        self._function = None
        self._occurrences = Counter()

    def visit(self, node):
        is_simple = isinstance(node, ast.Expr | ast.Assert)
        if is_simple and _DIAGNOSTIC.match(ast.unparse(node)):
            return node
        outer = self._function
        slips = list(_replacements(node, outer)) if outer else []
        ids = [self._record(node, slip) for slip in slips]
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
            self._function = node.name
        self.generic_visit(node)
        self._function = outer
        for id, slip in zip(ids, slips, strict=True):
            if id in self._chosen:
                node = _switched(id, slip, node)
        return node

    def _record(self, node, slip):
        right = ast.unparse(node).partition("\n")[0]
        description = f"{self._function}: {right} -> {ast.unparse(slip)}"
        self._occurrences[description] += 1
        id = _digest(self._path, description, self._occurrences[description])
        self.found.append(Mutation(id, self._path, node.lineno, description))
        return id


def _digest(*parts):
    return sha256(repr(parts).encode()).hexdigest()[:10]


def _switched(id, wrong, right):
    is_active = ast.Call(ast.Name(SWITCH, ast.Load()), [ast.Constant(id)], [])
    if isinstance(right, ast.stmt):
        return ast.copy_location(ast.If(is_active, [wrong], [right]), right)
    return ast.copy_location(ast.IfExp(is_active, wrong, right), right)


def find_mutations(source, path):
    """Return every mutation of one module."""
    mutator = _Mutator(path)
    mutator.visit(ast.parse(source))
    return mutator.found


def compile_with_switches(source, path, ids):
    """Compile a module that calls :data:`SWITCH` wherever these mutations are."""
    tree = ast.fix_missing_locations(_Mutator(path, ids).visit(ast.parse(source)))
    return compile(tree, ROOT / path, "exec", dont_inherit=True)


def shuffled_mutations(seed, subjects):
    """Return all mutations, in an order that edits of the source do not disturb."""
    mutations = []
    for subject in subjects:
        place = ROOT / "hraftd" / subject
        for file in place.rglob("*.py") if place.is_dir() else [place]:
            path = file.relative_to(ROOT).as_posix()
            mutations += find_mutations(file.read_text("utf-8"), path)
    return sorted(mutations, key=lambda mutation: _digest(seed, mutation.id))


def changed_lines(commit, root=ROOT):
    """Return the path and number of each line of the product that ``commit`` lacks."""
    options = "--unified=0", "--find-renames", "--no-prefix", "--no-ext-diff"
    command = "git", "diff", *options, "--no-color", commit, "--", "hraftd/*.py"
    lines, path = set(), ""
    for line in subprocess.check_output(command, cwd=root, encoding="utf-8").split(
        "\n"
    ):
        if line.startswith("+++ "):
            path = line.removeprefix("+++ ")
        elif (hunk := _HUNK.match(line)) and not path.startswith(_TOOLS):
            first, count = int(hunk[1]), int(hunk[2] or 1)
            lines.update((path, number) for number in range(first, first + count))
    return lines


class Switches(MetaPathFinder):
    """Imports modules with switches for some mutations, and operates those."""

    def __init__(self, mutations):
        self.ids = {each.id for each in mutations}
        self._files = {str(ROOT / each.path) for each in mutations}
        #: The id of the mutation that is switched on.
        self.active = None
        #: The ids of the mutations whose code has run.
        self.reached = set()

    def is_active(self, id):
        self.reached.add(id)
        return id == self.active

    def find_spec(self, fullname, path, target=None):
        spec = PathFinder.find_spec(fullname, path, target)
        if spec is None or spec.origin not in self._files:
            return None
        spec.loader = _Loader(fullname, spec.origin, self)
        return spec


class _Loader(SourceFileLoader):
    def __init__(self, name, path, switches):
        super().__init__(name, path)
        self._switches = switches

    def exec_module(self, module):
        file, switches = Path(self.path), self._switches
        path = file.relative_to(ROOT).as_posix()
        code = compile_with_switches(file.read_text("utf-8"), path, switches.ids)
        vars(module)[SWITCH] = switches.is_active
        exec(code, vars(module))
