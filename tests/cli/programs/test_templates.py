"""The templates of ``hraftd render``: their files, filters and limits."""

import json
import platform
import re
import shlex
import tomllib
import tracemalloc
from pathlib import Path

import pytest
import yaml
from hypothesis import example, given
from hypothesis import strategies as st

from hraftd.cli.config_files.tree import MAX_DEPTH
from hraftd.cli.programs.settings import UnusableKeys
from hraftd.cli.programs.template import InvalidTemplate, Template
from hraftd.cli.templating import printing
from hraftd.cli.templating.conversions import to_json
from hraftd.common.paths import MAX_TEXT_FILE_BYTES

pytestmark = pytest.mark.medium

KEYS = {
    "host": "db.internal",
    "port": "8080",
    "workers": "9",
    "debug": "false",
    "mode": "0755",
    "blank": "",
    "nothing": "null",
    "update": "weekly",
    "owner/name": "x&y",
    "owner/address/city": "Oslo",
    "servers": '[{"host": "a", "port": 80, "backup": "no", "items": 2}]',
    "db/user": "x&y",
    "db/pool/size": "5",
    "routes//api": "a",
    "greeting": "hello %s",
}


@pytest.fixture(autouse=True)
def directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def rendered(text, encoding="utf-8", **keys):
    Path("t").write_bytes(text.encode(encoding))
    return Template(Path("t")).render({"keys": keys}).decode()


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_template_that_was_saved_on_windows_keeps_its_line_endings(encoding):
    text = "\xe9 {{ keys.a }}\r\nend\r\n"
    assert rendered(text, encoding, a="1\r\n2") == "\xe9 1\r\n2\r\nend\r\n"


def test_values_are_never_evaluated():
    assert rendered("{{ keys.a }}", a="{{ 1 + 1 }} <&>") == "{{ 1 + 1 }} <&>"


@pytest.mark.parametrize(
    "text",
    [
        '{{ keys["gone"] }}',
        '{{ keys["items"] }}',
        "{{ keys.gone }}",
        "{{ keys.values }}",
        '{{ keys.get("gone") }}',
        '{{ keys.get("gone") ~ ":80" }}',
        '{{ keys.get("gone") | upper }}',
        '{{ keys.get("gone") | int }}',
        '{{ [keys.get("gone"), "b"] | join(",") }}',
        '{{ [keys["gone"]] }}',
        '{{ keys["gone"] | int }}',
        '{{ "a" ~ keys["gone"] }}',
        '{% if keys["gone"] %}{% endif %}',
        "{{ kyes }}",
    ],
)
def test_missing_key_is_an_error_that_names_its_line(text):
    with pytest.raises(UnusableKeys, match=r"^t, line 2: "):
        rendered(f"\n{text}", a="1")


def test_template_can_provide_for_a_missing_key():
    text = '{{ keys["b"] | default(1) }} {{ keys.get("b", 2) }} {{ "b" in keys }}'
    assert rendered(text, a="") == "1 2 False"


@pytest.mark.parametrize(
    "expression",
    [
        'keys.get("b") or 1',
        'keys.get("b") | default(1)',
        '0 if keys.get("b") == "on" else 1',
        '1 if keys.get("b") is none else 0',
        '1 if keys.get("b") == none else 0',
        '0 if keys.get("b") != none else 1',
        '1 if keys.get("b", none) is none else 0',
        '0 if keys.get("a") is none else 1',
    ],
)
def test_template_can_test_the_result_of_get(expression):
    assert rendered(f"{{{{ {expression} }}}}", a="") == "1"


def test_template_can_loop_in_order_and_include_a_file_beside_it():
    Path("part").write_text("{{ name }}={{ value }} ")
    text = '{% for name, value in keys.items() %}{% include "part" %}{% endfor %}'
    assert rendered(text, b="2", a="1") == "a=1 b=2 "


def test_invalid_and_oversized_templates_are_refused(monkeypatch):
    with pytest.raises(InvalidTemplate, match=r"^t, line 2: "):
        rendered("\n{% if %}")
    with pytest.raises(InvalidTemplate, match="not valid UTF-8"):
        rendered("caf\xe9 au lait", "latin-1")
    assert rendered("x" * MAX_TEXT_FILE_BYTES)
    with pytest.raises(InvalidTemplate, match="larger than 8 MiB"):
        rendered("x" * (MAX_TEXT_FILE_BYTES + 1))
    monkeypatch.setattr(printing, "MAX_OUTPUT_BYTES", 100)
    with pytest.raises(UnusableKeys, match="too large"):
        rendered("{% for _ in range(10**12) %}x{% endfor %}")


def test_lack_of_memory_is_explained(monkeypatch):
    def exhausted(_):
        raise MemoryError

    monkeypatch.setattr("hraftd.cli.programs.template.Buffer", exhausted)
    with pytest.raises(UnusableKeys, match="too large for the available memory"):
        rendered("x")


def test_each_line_of_each_file_keeps_its_ending():
    Path("part").write_bytes(b"p\r\n")
    text = 'a\n{# \r\n #}b\r\n{% if 1 -%}\n\nc\r{% endif %}{% include "part" %}\n'
    text += "{% filter indent(1) %}d\r\ne{% endfilter %}{% raw %}\n\r\n{% endraw %}"
    assert rendered(text) == "a\nb\r\nc\rp\r\n\nd\r\n e\n\r\n"


def test_only_an_absent_file_is_optional():
    Path("default").write_text("d")
    text = '{% include "local" ignore missing %}{% include ["local", "default"] %}'
    assert rendered(text) == "d"
    with pytest.raises(UnusableKeys, match="cannot read local"):
        rendered('{% include "local" %}')
    Path("local").mkdir()
    with pytest.raises(UnusableKeys, match="cannot read local"):
        rendered(text)


@pytest.mark.parametrize(
    ("expression", "expected"),
    [
        # Values are text.
        ("keys.debug ~ keys.mode ~ keys.servers[1:2]", "false0755{"),
        ('keys.debug == "false" and keys.port != "80"', "True"),
        ('keys.host + ":" + keys.port', "db.internal:8080"),
        ('keys.host.split(".")[0] ~ keys.host[0] ~ keys.port[:2]', "dbd80"),
        ('"intern" in keys.host and keys.host | length', "11"),
        ("keys.port and (keys.blank or 1)", "1"),
        ("keys.port | tojson", '"8080"'),
        ("keys.update | upper", "WEEKLY"),
        ('{"8080": "x"}[keys.port]', "x"),
        ('"%s:%s" % (keys.host, keys.port)', "db.internal:8080"),
        ("(keys.greeting % keys.port) ~ (7 % 4)", "hello 80803"),
        ('"%(user)s" % keys.db ~ "{0[user]}".format(keys.db)', "x&yx&y"),
        ('"{0:>6}|{0:6}|".format(keys.port)', "  8080|8080  |"),
        ('"x" if false', ""),
        ('"%s:%s" | format(keys.host, 80) ~ "%(a)s" | format(a=1)', "db.internal:801"),
        ('"a" % ()', "a"),
        ('keys.host.startswith(("a", "d"))', "True"),
        ("keys.host[:2] | first", "d"),
        ("keys.host + keys.port", "db.internal8080"),
        ('keys.port == "8080.0" or keys.blank == keys.nothing', "False"),
        ("keys.host is string and keys.host is not number", "True"),
        ('{80: "x", "weekly": "y"}[keys.update]', "y"),
        ('"a\\nb" | indent(keys.update)', "a\nweeklyb"),
        ('keys.port in ("80", keys.host) or keys.host == 1', "False"),
        ("keys.host == none or keys.port < keys.servers", "True"),
        ('"x" + keys.port ~ keys.host * 2', "x8080db.internaldb.internal"),
        ('"{:.2}".format(keys.host)', "db"),
        ("keys.blank | list | length", "0"),
        ('{"a": 1}.items | default(2)', "2"),
        ("keys.port + keys.host", "8080db.internal"),
        ('("x" if false) | to_json', '""'),
        # Conversions.
        ('keys.debug | bool or keys.get("gone") | bool', "False"),
        ("keys.port | int + 1", "8081"),
        ('keys.mode | int(base=8) ~ " " ~ "0x10" | int ~ " " ~ "08" | int', "493 16 8"),
        ("keys.host | int(7)", "7"),
        ("keys.host | int(7, base=16)", "7"),
        ("""('["abc"]' | from_json)[0] | first""", "a"),
        ("true | int ~ 10 | int(base=16)", "110"),
        ("""('["[1]"]' | from_json)[0] | length""", "3"),
        ("(keys.servers | from_json)[0].items + 1", "3"),
        ("keys.gone | default([]) | from_json | length", "0"),
        ('keys.servers | from_json | map(attribute="port") | to_json', "[80]"),
        ('keys.servers | from_json | join(",", "host")', "a"),
        ("[1] | to_nice_json", "[\n    1\n]"),
        # Sections.
        ('keys.db.pool.size ~ keys["db/pool"].size', "55"),
        ('keys.db | join(",") ~ ("db" in keys) ~ ("d" in keys)', "pool,userTrueFalse"),
        ("keys.owner | tojson", '{"address": {"city": "Oslo"}, "name": "x&y"}'),
        ("(keys | tojson | from_json).debug", "false"),
        ('keys["routes//api"]', "a"),
        ('"gone/user" in keys or "db/gone" in keys', "False"),
        ("keys.db is sameas keys.db", "True"),
        # HTML is escaped only on request.
        ('"<" | tojson + keys.db.user', '"<"x&y'),
        ('"<" | safe + keys.db.user', "<x&y"),
        ('"<" | e + keys.db.user', "&lt;x&y"),
        ('{"a": keys.db.user, "b": none} | xmlattr', ' a="x&amp;y"'),
        ('{"a": keys.db.user} | urlencode ~ " " | urlencode', "a=x%26y%20"),
        ("80 | urlencode", "80"),
        # Ansible's names.
        ('"\xe9" | b64encode ~ "w6\\nk=" | b64decode', "w6k=\xe9"),
        (r'keys.host | regex_replace("(D.)\\..*", "\\1", ignorecase=true)', "db"),
        (r'keys.host | regex_search("[a-z]+")', "db"),
        (r'keys.host | regex_search("(.)(.)", "\\2", "\\1") | join', "bd"),
        ('keys.host | regex_findall("n.") | join(",")', "nt,na"),
        ('"a.b" | regex_escape', r"a\.b"),
        (r'"a\nb" | regex_findall("^.", multiline=true) | join', "ab"),
        ('keys | select("match", "db") | join(",")', "db/pool/size,db/user"),
        ('keys.host is search("int") and keys.host is not match("int")', "True"),
        ('"a/b" | basename ~ "a/b" | dirname ~ "a,b" | split(",") | last', "bab"),
    ],
)
def test_expression(expression, expected):
    assert rendered(f"{{{{ {expression} }}}}", **KEYS) == expected


@pytest.mark.parametrize(
    ("expression", "advice"),
    [
        ("1 if keys.debug", "| bool"),
        ("keys.debug == false", "| bool"),
        ("1 if (keys.servers | from_json)[0].backup", "| bool"),
        ("keys.debug | int(0)", "| bool"),
        ("keys.host | bool", "not true, false"),
        ("keys.host | int", "not a number"),
        ("keys.blank | float", "not a number"),
        ("keys.mode | int", "base=8"),
        ("keys.port is number", "| int"),
        ("keys.debug is string", "| bool"),
        ("keys.host > 1", "is text, not a number"),
        ("[1] + keys.servers", "| from_json"),
        ("keys.port + 1", "| int"),
        ("1 + keys.port", "| int"),
        ("keys.host.name | default(1)", "the key 'host' is text, not a list"),
        ("keys.port + keys.gone", "no key 'gone'"),
        ("keys.port == keys.gone", "no key 'gone'"),
        ("keys.blank == none", "null"),
        ("keys.host[keys.workers]", "| int"),
        ("keys.host | items | list", "| from_json"),
        ("keys.port * 2", "| int"),
        ("keys.port % 2", "| int"),
        ('"a" % keys.port', "not all arguments converted"),
        ("keys.port + keys.workers", "| int"),
        ("[keys.port, keys.workers] | max", "| int"),
        ('{8080: "x"}.get(keys.port, "y")', "| int"),
        ('"x" | indent(keys.workers)', "| int"),
        ('"{:05}".format(keys.port)', "| int"),
        ("range(keys.workers) | length", "| int"),
        ("keys.host | first", ".split("),
        ("keys.servers[0]", "| from_json"),
        ("keys.servers[1:] | length", "| from_json"),
        ("keys.servers.host | default(1)", "| from_json"),
        ("keys.servers | tojson", "| from_json"),
        ("keys.db | tojson", "key by key, with | int"),
        ('{"a": [keys.db] | select} | to_nice_json', "key by key"),
        ('keys.host | regex_replace("n", "", true)', "positional"),
        ("keys.blank is none", "null"),
        ("keys.host | from_json", "'host' is not valid JSON"),
        ("keys.host | b64decode", "'host' is not text in base64"),
        ("keys.routes | length", "full names"),
        ('keys.host | regex_search("x")', "| default"),
        ('lookup("file", "x")', "the only lookup"),
        ('"a".upper', "call it with ()"),
        ('keys.host.split(".")', "| join"),
    ],
)
def test_doubtful_expression_fails_with_advice_and_without_the_value(
    expression, advice
):
    with pytest.raises(UnusableKeys, match=re.escape(advice)) as caught:
        rendered(f"{{{{ {expression} }}}}", **KEYS)
    assert not re.search("8080|internal|0755", str(caught.value))


@pytest.mark.parametrize(
    "value", ["[1]", "none", "keys", "keys.db", '"a b".split() | map("upper")', "range"]
)
@pytest.mark.parametrize(
    "use",
    [
        "X",
        'X ~ ""',
        "X | upper",
        "X | string",
        "X | quote",
        "[X] | join",
        '{"a": X} | urlencode',
        '{"a": [X]} | xmlattr',
        '"%s" % (X,)',
        '"%s" | format(X)',
        '"{}".format(X)',
        '"a" | replace("a", X)',
    ],
)
def test_python_objects_never_reach_the_file(use, value):
    with pytest.raises(UnusableKeys, match=r"be written|no value"):
        rendered(f"{{{{ {use.replace('X', f'({value})')} }}}}", **KEYS)


def test_macro_named_format_takes_any_argument():
    text = "{% macro format(it) %}{{ it | length }}{% endmacro %}"
    assert rendered(text + "{{ namespace(format=format).format([0, 0]) }}") == "2"


def test_sections_nest_as_deeply_as_in_an_imported_file():
    text = "{{ keys" + ".a" * MAX_DEPTH + " | join }}"
    assert rendered(text, **{"a/" * MAX_DEPTH + "b/c": "1"}) == "b"


def test_template_can_ask_for_html_escaping():
    text = "{% autoescape true %}{{ keys.a }}{{ keys.a | safe }}{{ keys.a | e }}"
    assert rendered(text + "{% endautoescape %}", a="<") == "&lt;<&lt;"


def test_quoted_value_is_one_word_in_a_shell():
    assert shlex.split(rendered("{{ keys.a | quote }}", a="it's $a")) == ["it's $a"]


def test_template_can_read_the_environment_and_the_host_name(monkeypatch):
    monkeypatch.setenv("ZONE", "a")
    monkeypatch.setattr(platform, "node", lambda: "web1.example")
    text = '{{ lookup("env", "ZONE") }} {{ ansible_env.ZONE }} {{ ansible_hostname }}'
    text += ' {{ ansible_nodename }} {{ lookup("env", "NO_ZONE") | default("b") }}'
    assert rendered(text) == "a a web1 web1.example b"
    with pytest.raises(UnusableKeys, match="no environment variable 'NO_ZONE'"):
        rendered('{{ lookup("env", "NO_ZONE") }}')


def test_deeply_nested_key_does_not_break_other_lookups():
    assert rendered("{{ keys.b | default(1) }}", **{"a/" * 2000 + "a": ""}) == "1"


@given(st.lists(st.text() | st.floats(allow_nan=False, allow_infinity=False)))
@example(["\U0001f600\x7f\x85\u2028\ufeff\uffff", '\\" 1e5', 1e20, 1.25e-7])
def test_json_means_the_same_in_toml_and_yaml(items):
    text = to_json(items)
    assert json.loads(text) == items
    assert tomllib.loads(f"a = {text}")["a"] == items
    assert yaml.safe_load(f"a: {text}")["a"] == items


@pytest.mark.parametrize(
    "text",
    [
        "LOOP",
        "{% set text %}LOOP{% endset %}",
        "{% macro lines() %}LOOP{% endmacro %}{{ lines() }}",
        "{% filter upper %}LOOP{% endfilter %}",
        "{{ range(keys.n | int) | join }}",
    ],
)
def test_output_limit_is_reached_before_much_more_memory_is_used(monkeypatch, text):
    limit = 200_000
    monkeypatch.setattr(printing, "MAX_OUTPUT_BYTES", limit)
    loop = "{% for n in range(keys.n | int) %}{{ n }}\n{% endfor %}"
    Path("t").write_text(text.replace("LOOP", loop))
    template = Template(Path("t"))
    tracemalloc.start()
    try:
        with pytest.raises(UnusableKeys, match="too large"):
            template.render({"keys": {"n": str(limit)}})
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak < 3 * limit


def test_output_may_be_as_large_as_the_limit(monkeypatch):
    monkeypatch.setattr(printing, "MAX_OUTPUT_BYTES", 4)
    assert rendered("{{ keys.a }}", a="\xe9\xe9") == "\xe9\xe9"
    with pytest.raises(UnusableKeys, match="too large"):
        rendered("{{ keys.a }}.", a="\xe9\xe9")
