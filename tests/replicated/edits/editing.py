"""
Edits a generated program at random.

A *safe* edit is one that the manual promises to accept. A *blind* edit changes some of
the text without regard to its meaning, so only the judge can tell what it does.
"""

import ast
import re
from copy import deepcopy
from typing import NamedTuple

from tests.replicated.edits.programs import LEAVES, LOCALS, Program, declare, method

SAFE_SHARE = 0.25


class Edit(NamedTuple):
    name: str
    program: Program
    is_safe: bool
    #: The commands whose code, or anything that it names, is not written as before.
    touched: frozenset[str]


def edit(program, random):
    """Return a random edit, which may leave the module unchanged or invalid."""
    edited = deepcopy(program)
    is_safe = random.random() < SAFE_SHARE
    kinds = SAFE if is_safe else random.choice([OF_TYPES, OF_TYPES, OF_CODE])
    steps = random.choices(kinds, k=random.choice([1, 1, 1, 2]))
    for step in steps:
        step(edited, random)
    touched = frozenset(
        each.name
        for each in program.definitions
        if each.is_method and _code(program, each.name) != _code(edited, each.name)
    )
    name = " and ".join(step.__name__.replace("_", " ") for step in steps)
    return Edit(name, edited, is_safe, touched)


def _code(program, command):
    """Return the text of a method, and of all definitions and fields that it names."""
    texts, words = {}, {command}
    while found := [
        each
        for each in program.definitions
        if each.name in words and each.name not in texts
    ]:
        for each in found:
            texts[each.name] = each.source
            words.update(re.findall(r"\w+", each.source))
    return texts, [each for each in program["App"].members if _name_of(each) in words]


def _substitute(program, pattern, replacement):
    for each in program.definitions:
        each.head = re.sub(pattern, replacement, each.head)
        each.members = [re.sub(pattern, replacement, line) for line in each.members]
        each.body = [re.sub(pattern, replacement, line) for line in each.body]


def _fresh_name(random):
    return f"new_{random.randrange(10**6)}"


def _classes(program):
    """Return the classes that have fields."""
    return [
        each
        for each in program.definitions
        if each.members and not each.is_method and each.name != "State"
    ]


# Safe edits.


def add_comments(program, random):
    for each in program.definitions:
        if each.is_method:
            each.body = ['"""Do it."""', "", *(f"{x}  # Why." for x in each.body)]
    program.prologue = "# A comment moves every line.\n\n" + program.prologue


def reformat(program, random):
    for each in program.definitions:
        lines = ast.unparse(ast.parse("\n".join(each.body))).splitlines()
        each.body = [line.replace("'", '"').replace(", ", ",\n    ") for line in lines]


def add_parentheses(program, random):
    _substitute(program, r"^(\s*(?:net|share) =|\s*return) ([^#]*)$", r"\1 (\2)")


def rename_local(program, random):
    _substitute(program, rf"\b{random.choice(LOCALS)}\b", _fresh_name(random))


def rename_class(program, random):
    if "class App" in program["App"].head:
        program["App"].head = program["App"].head.replace("class App", "class Shop")
        program["App"].body.append("hraftd_name = 'App'")


def add_command(program, random):
    body = ["self.total += number"]
    program.definitions.append(method(_fresh_name(random), ["number: int"], body))


def add_parameter(program, random):
    parameters = program[random.choice(["put", "fill", "pay"])].members
    parameters.append(declare(_fresh_name(random), random.choice(LEAVES)))


def add_default(program, random):
    parameters = program["pay"].members
    parameters[0] = parameters[0].partition(" = ")[0] + " = 4"


def add_field(program, random):
    cls, leaf = random.choice(_classes(program)), random.choice(LEAVES)
    if "TypedDict" in cls.head:
        cls.members.append(f"{_fresh_name(random)}: NotRequired[{leaf.hint}]")
    else:
        cls.members.append(declare(_fresh_name(random), leaf))


def add_enum_member(program, random):
    program["State"].members.append(f"{_fresh_name(random).upper()} = enum.auto()")


def add_to_union(program, random):
    _substitute(program, r": (int|str|bool|State) =", r": \1 | None =")


def loosen_constraint(program, random):
    _substitute(program, r"\b(le|max_length)=", r"\1=1")


def reorder_fields(program, random):
    for cls in _classes(program):
        # A command passes the fields of a receipt by position.
        if not re.search("NamedTuple|array_like|Receipt", cls.head):
            random.shuffle(cls.members)
            cls.members.sort(key=lambda member: " = " in member)


SAFE = [
    *(add_comments, reformat, add_parentheses, rename_local, rename_class),
    *(add_command, add_parameter, add_default, add_field),
    *(add_enum_member, add_to_union, loosen_constraint, reorder_fields),
]


# Blind edits of fields, enum members, parameters and the ways to define them.


def _pick_member(program, random):
    """Return the members of a definition, and an index among them."""
    choices = [each.members for each in program.definitions if each.members]
    # Few other edits leave data that can be decoded, but means something else.
    is_enum = program["State"].members and random.random() < 0.2
    members = program["State"].members if is_enum else random.choice(choices)
    return members, random.randrange(len(members))


def _name_of(member):
    return re.match(r"\w+", member)[0]


def _redeclare(member, name, random):
    if member.isidentifier():
        return name if random.random() < 0.5 else f"{name}=2"
    if ":" not in member:
        return f"{name} = {random.choice(['enum.auto()', '2', '8', repr('b')])}"
    leaf = random.choice(LEAVES)
    return declare(name, leaf) if random.random() < 0.8 else f"{name}: {leaf.hint}"


def delete_member(program, random):
    members, index = _pick_member(program, random)
    del members[index]


def move_member(program, random):
    members, index = _pick_member(program, random)
    members.insert(random.randrange(len(members)), members.pop(index))


def insert_member(program, random):
    members, index = _pick_member(program, random)
    member = _redeclare(members[index], _fresh_name(random), random)
    members.insert(index + random.randrange(2), member)


def replace_member(program, random):
    members, index = _pick_member(program, random)
    members[index] = _redeclare(members[index], _name_of(members[index]), random)


def rename_member(program, random):
    members, index = _pick_member(program, random)
    _substitute(program, rf"\b{_name_of(members[index])}\b", _fresh_name(random))


def change_default(program, random):
    members, index = _pick_member(program, random)
    declaration = members[index].partition(" = ")[0]
    members[index] = declaration
    for leaf in LEAVES:
        if declaration.endswith(f": {leaf.hint}") and random.random() < 0.7:
            members[index] += f" = {random.choice(leaf.values)}"


def change_annotation(program, random):
    members, index = _pick_member(program, random)
    members[index] = _mutate(members[index], random)


def change_everywhere(program, random):
    group = random.choice([_NUMBERS, _TYPES])
    present = [each for each in group if re.search(rf"\b{each}\b", program.source)]
    _substitute(program, rf"\b{random.choice(present)}\b", random.choice(group))


def redefine(program, random):
    definition = random.choice([each for each in program.definitions if each.heads])
    definition.head = random.choice(definition.heads)


def rename_definition(program, random):
    names = [each.name for each in program.definitions if each.name != "App"]
    _substitute(program, rf"\b{random.choice(names)}\b", _fresh_name(random))


OF_TYPES = [
    *(delete_member, move_member, insert_member, replace_member, rename_member),
    *(change_default, change_annotation, change_everywhere),
    *(redefine, rename_definition),
]


# Blind edits of commands, their helpers and their constants.

_NUMBERS = ["0", "1", "2", "3", "5", "9", "40", "50", "100"]
_TYPES = ["int", "float", "str", "Decimal"]

#: Tokens that can take each other's place.
_ALTERNATIVES = [
    _NUMBERS,
    _TYPES,
    ["+", "-", "*", "//"],
    ["+=", "-="],
    [">", ">=", "<"],
    ["max", "min", "sum"],
    ["'low'", "'high'"],
    ["amount", "times", "net", "step"],
    ["share", "floor", "RATE"],
    ["list", "Sequence"],
    ["HELD", "PAID", "SENT"],
]


def _mutate(line, random):
    """Replace one token in a line."""
    tokens = re.split(r"([\w']+|[-+*/<>=]+)", line)
    choices = [
        (index, other)
        for index, token in enumerate(tokens)
        for group in _ALTERNATIVES
        for other in group
        if token in group and other != token
    ]
    if choices:
        index, tokens[index] = random.choice(choices)
    return "".join(tokens)


def _pick_statement(program, random):
    places = [(d.body, n) for d in program.definitions for n in range(len(d.body))]
    return random.choice(places)


def change_statement(program, random):
    body, index = _pick_statement(program, random)
    body[index] = _mutate(body[index], random)


def delete_statement(program, random):
    body, index = _pick_statement(program, random)
    del body[index]


def copy_statement(program, random):
    body, index = _pick_statement(program, random)
    body.insert(random.randrange(len(body) + 1), body[index])


def indent_statement(program, random):
    body, index = _pick_statement(program, random)
    line = body[index]
    body[index] = line.strip() if line.startswith(" ") else f"    {line}"


OF_CODE = [
    *(change_statement, change_statement, change_statement),
    *(delete_statement, copy_statement, indent_statement),
]
