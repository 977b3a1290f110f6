"""
A template gives what plain Jinja2 gives for the imported file, or names a filter.

The judge reads the file with the format's usual library, not with hraftd's code.
"""

import json
import re
import tomllib
from functools import cache

import jinja2
import pytest
import tomlkit
import yaml
from hypothesis import given, settings
from hypothesis import strategies as st

from hraftd.cli.config_files.reading import read_settings
from hraftd.cli.programs.settings import UnusableKeys
from hraftd.cli.programs.template import Template

pytestmark = pytest.mark.medium

FORMATS = {
    "json": (json.dumps, json.loads),
    "yaml": (yaml.safe_dump, yaml.safe_load),
    "toml": (tomlkit.dumps, tomllib.loads),
}

#: Uses of a value as a condition, a number, a list or a mapping.
EXPRESSIONS = [
    *("1 if A else 0", "not A", "1 if A and B else 0", "[A] | select | list | length"),
    *("A == true", "A != false", "A == 0", "A == 1.5", "A == []", "A == none"),
    *("A in [0, 1]", "{0: 1, 1: 2}.get(A, 3)", "A > 1", "1 <= A", "A + 1", "1 - A"),
    *("A * 2", "A / 2", "A // 2", "-A", "A | abs", "A | round", "[A, B] | sum"),
    *("A | int", "A | float", "A is odd", "range(A) | length", "[5, 6][A]"),
    *("A is number", "A is string", "A is mapping", "A is sequence", "A is boolean"),
    *("A is none", "A is false", "A is iterable", "A is defined", "'a' in keys"),
    *("A | length", "A | list | length", "A | first == 1", "A | last == 1"),
    *("A[0] == 1", "A[1:] | list | length", "1 in A", "'x' in A", "A.count('x')"),
    *("A.x == 1", "A.x is defined", "A['x'] | default(7) == 7", "A.get('x', 7) == 7"),
    *(
        "A.items() | list | length",
        "A | items | list | length",
        "A | dictsort | length",
    ),
    *("keys.get('a', 7) == 7", "A | default(7, true) == 7"),
    "A | tojson if A is mapping else 0",
]

#: Uses of two values, which the store can tell apart only if both have the same type.
PAIRS = ["A < B", "A >= B", "A == B", "A + B == B + A", "[A, B] | min == A"]

TEXTS = st.sampled_from(
    ["x", "xy", "", "0", "1", "10", "1.5", "false", "True", "no", "null", "[]", "[1]"]
) | st.text("x01 .+e", max_size=3)
NUMBERS = st.integers(-2, 12) | st.sampled_from([0.0, 1.0, 1.5, 1e-7])
SCALARS = TEXTS | NUMBERS | st.booleans() | st.none()
#: An empty mapping outside a list is left out, because it is imported as no key.
VALUES = st.recursive(
    SCALARS,
    lambda inner: (
        st.lists(inner, max_size=3)
        | st.dictionaries(st.sampled_from("xy"), inner, min_size=1)
    ),
    max_leaves=4,
)


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    return tmp_path_factory.mktemp("imported")


@cache
def compile_both(folder, expression):
    spelled = re.sub(r"\b[AB]\b", lambda it: f"keys.{it[0].lower()}", expression)
    text = f"{{{{ {spelled} }}}}"
    (folder / "t").write_text(text)
    judge = jinja2.Template(text, undefined=jinja2.StrictUndefined)
    return Template(folder / "t"), judge


def import_text(folder, extension, text):
    path = folder / f"settings.{extension}"
    path.write_text(text)
    found = read_settings(str(path), None, "", None)
    return {"keys": {key: setting.value for key, setting in found.items()}}


def check(folder, extension, text, expressions):
    original = FORMATS[extension][1](text)
    variables = import_text(folder, extension, text)
    for expression in expressions:
        template, judge = compile_both(folder, expression)
        try:
            expected = judge.render(keys=original)
        except Exception:
            # The expression makes no sense for this type.
            continue
        try:
            found = template.render(variables).decode()
        except UnusableKeys as error:
            found = str(error)
            if re.search(r"\| \w+|is not a number|no key", found):
                continue
        assert found == expected, expression


@settings(max_examples=200, derandomize=True, deadline=None)
@given(extension=st.sampled_from([*FORMATS]), a=VALUES, b=SCALARS)
def test_value_acts_as_in_the_file_or_fails(folder, extension, a, b):
    # TOML has no null.
    if extension != "toml" or "None" not in repr([a, b]):
        check(folder, extension, FORMATS[extension][0]({"a": a, "b": b}), EXPRESSIONS)


@settings(max_examples=100, derandomize=True, deadline=None)
@given(
    st.tuples(NUMBERS, NUMBERS)
    | st.tuples(TEXTS, TEXTS)
    | st.tuples(st.lists(NUMBERS), st.lists(NUMBERS))
)
def test_two_values_compare_as_in_the_file_or_fail(folder, pair):
    check(folder, "json", json.dumps(dict(zip("ab", pair, strict=True))), PAIRS)


@pytest.mark.parametrize(
    ("extension", "spelling"),
    [
        *(("yaml", it) for it in ("No", "OFF", "on", "~", "0x0", "00", "010", ".inf")),
        *(("yaml", it) for it in ("+0", "-0.0", "0b1", "1_0", "[no]", "[0x1]")),
        *(("toml", it) for it in ("0o0", "0x1f", "0e0", "+1", "inf", "[+1]")),
    ],
)
def test_other_spellings_act_as_in_the_file_or_fail(folder, extension, spelling):
    text = "a: {}\nb: 1" if extension == "yaml" else "a = {}\nb = 1"
    check(folder, extension, text.format(spelling), EXPRESSIONS + PAIRS)


@settings(max_examples=100, derandomize=True, deadline=None)
@given(st.booleans() | st.integers() | st.floats(-9, 9) | st.lists(VALUES))
def test_filter_that_is_advised_gives_the_original_value(folder, value):
    name = {bool: "bool", int: "int", float: "float", list: "from_json"}[type(value)]
    (folder / "converted").write_text(f"{{{{ keys.a | {name} | to_json }}}}")
    variables = import_text(folder, "yaml", yaml.safe_dump({"a": value}))
    assert json.loads(Template(folder / "converted").render(variables)) == value
