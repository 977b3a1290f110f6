"""What each format of ``hraftd import`` means, and how a broken file is reported."""

import io
import sys
import tracemalloc
from importlib.metadata import version
from pathlib import Path
from typing import TYPE_CHECKING

import pytest
import yaml

from hraftd.cli.config_files import json_format, reading, toml_format
from hraftd.cli.config_files.reading import read_settings
from hraftd.cli.exit_codes import FAILED, USAGE, CommandError

if TYPE_CHECKING:
    from collections.abc import Iterator

#: Written by etcdctl 3.4.23 and Consul 1.7.3.
SAMPLES = Path(__file__).parent / "config_samples"


@pytest.fixture(autouse=True)
def in_scratch_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


@pytest.fixture(params=["libyaml", "python"])
def either_loader(request: pytest.FixtureRequest) -> Iterator[None]:
    with pytest.MonkeyPatch.context() as patch:
        if request.param == "python":
            patch.setattr(yaml, "__with_libyaml__", False)
        yield


def read(name: str, content: str | bytes, form: str | None = None) -> dict[str, str]:
    Path(name).write_bytes(content.encode() if isinstance(content, str) else content)
    return {key: one.value for key, one in read_settings(name, form, "").items()}


def error(name: str, content: str | bytes) -> str:
    with pytest.raises(CommandError) as stop:
        read(name, content)
    assert stop.value.status == FAILED
    return stop.value.line


def test_json_values_are_imported_as_written() -> None:
    text = """{"a": {"b": 1.10, "c": -0, "d": 1E3, "none": {}}, "e": null, "f": true,
        "list": [1.10, "ü", null, {"x": [NaN]}], "empty": []}"""
    assert read("a.json", text) == {
        "a/b": "1.10",
        "a/c": "-0",
        "a/d": "1E3",
        "e": "",
        "f": "true",
        "list": '[1.10, "ü", null, {"x": ["NaN"]}]',
        "empty": "[]",
    }


def test_toml_values_are_imported_as_written() -> None:
    text = """
version = 1.10  # a comment
mode = 0o755
db.port = 5_432
on = true
db.since = 1979-05-27 07:32:00Z # another one
list = [1.10, 0xFF, true, "1", {a.b = false}, [07:32:00]]
[[hosts]]
name = 'C:\\new'
[x.y]
z = {w = +inf}
[[hosts]]
name = "tab\\t"
[other]
[x.v]
"a.b" = 1
[hosts.tls]
on = false
"""
    assert read("a.toml", text) == {
        "version": "1.10",
        "mode": "0o755",
        "db/port": "5_432",
        "on": "true",
        "db/since": "1979-05-27 07:32:00Z",
        "list": '[1.10, "0xFF", true, "1", {"a": {"b": false}}, ["07:32:00"]]',
        "hosts": r'[{"name": "C:\\new"}, {"name": "tab\t", "tls": {"on": false}}]',
        "x/y/z/w": "+inf",
        "x/v/a.b": "1",
    }


@pytest.mark.usefixtures("either_loader")
def test_yaml_values_are_imported_as_written() -> None:
    text = """---
version: 1.10
mode: 0755
on: no
010: ~
blank:
text: |
  two
  lines
list: [1.10, 0755, no, "1", !!str 2, null, {a: }]
---
"""
    assert read("a.yaml", text) == {
        "version": "1.10",
        "mode": "0755",
        "on": "no",
        "010": "",
        "blank": "",
        "text": "two\nlines\n",
        "list": '[1.10, "0755", "no", "1", "2", null, {"a": null}]',
    }


@pytest.mark.usefixtures("either_loader")
def test_yaml_merge_prefers_explicit_keys_and_then_the_first_merged_mapping() -> None:
    text = """
a: &a {x: 1, y: &one 1}
b: &b {x: 2, z: 2}
c: {y: 3, <<: [*a, *b], "<<": *one}
"""
    merged = {key: value for key, value in read("a.yml", text).items() if key > "c"}
    assert merged == {"c/x": "1", "c/y": "3", "c/z": "2", "c/<<": "1"}


def test_null_is_an_empty_value_unless_it_is_quoted() -> None:
    text = "a: null\nb: NULL\nc: 'null'\nd: '~'\nnull: [~, Null]"
    expected = {"a": "", "b": "", "c": "null", "d": "~", "null": "[null, null]"}
    assert read("a.yaml", text) == expected


def test_variables_in_env_files_are_expanded_from_the_file() -> None:
    text = """# A comment.
export A='$HOME/${B}'
B = "two\\nlines ${A}" # a comment
C='it is # not one'
D=
E=a${D}b=${C}
F= # nothing
"""
    assert read(".env", text) == {
        "A": "$HOME/${B}",
        "B": "two\nlines $HOME/${B}",
        "C": "it is # not one",
        "D": "",
        "E": "ab=it is # not one",
        "F": "",
    }


@pytest.mark.parametrize(
    "value",
    [
        *(
            "${PATH}",
            "${LATER}",
            "${A}",
            "$X",
            "${X:-y}",
            "$${X}",
            "a#b",
            "`id`",
            "~/a",
        ),
        *(r'"\${X}"', r'"a\tb"', r'"C:\new"', r'"C:\data\reports"'),
    ],
)
def test_env_value_that_tools_read_differently_is_refused(value: str) -> None:
    message = error(".env", f"X=1\nA={value}\nLATER=1")
    assert message.startswith(".env, line 2: ")
    assert "single quotes" in message
    bare = value.strip('"')
    assert read(".env", f"A='{bare}'") == {"A": bare}


def test_variables_cannot_expand_without_bound() -> None:
    lines = [f"V{it + 1}={f'${{V{it}}}' * 10}" for it in range(30)]
    assert "too much data" in error(".env", "\n".join(["V0=x", *lines]))


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16", "utf-16-le", "utf-16-be"])
@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("A.JSON", '{\n"a": "ü\\n✓"\n}\n'),
        ("a.Toml", 'a = """ü\n✓"""\n'),
        ("a.yml.example", "a: |-\n  ü\n  ✓\n"),
        (".env.production", 'a="ü\n✓"\n'),
        ("app.env", "a='ü\n✓'"),
    ],
)
def test_windows_encodings_and_line_endings_are_accepted(
    name: str, text: str, encoding: str
) -> None:
    assert read(name, text.replace("\n", "\r\n").encode(encoding)) == {"a": "ü\n✓"}


def test_format_option_overrides_the_file_extension() -> None:
    assert read("a.json", "a: 1", "yaml") == {"a": "1"}


def test_only_json_is_autodetected_if_the_file_has_no_extension() -> None:
    assert read("settings", ' {"a": 1}') == {"a": "1"}
    with pytest.raises(
        CommandError, match="settings: unknown format; use --format"
    ) as stop:
        read("settings", "[a]\nb = 1")
    assert stop.value.status == USAGE


def test_parse_error_in_standard_input_includes_the_line_number(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(b"A=1\nA=2")))
    with pytest.raises(
        CommandError, match="standard input, line 2: 'A' is already set"
    ):
        read_settings("-", "env", "")


def test_empty_json_input_is_an_error() -> None:
    assert error("dump", "") == "dump: the input is empty"
    assert error("a.json", "\n") == "a.json: the input is empty"
    assert read(".env", "") == read("a.yaml", "") == read("a.toml", "") == {}


def test_missing_file_is_an_error() -> None:
    with pytest.raises(CommandError, match=r"absent\.json: No such file"):
        read_settings("absent.json", None, "")


DUMPED = {
    "app/db/host": "db.example.com",
    "app/empty": "",
    "app/grüße": "zwei\nZeilen ✓",
}


@pytest.mark.parametrize(
    ("sample", "expected"),
    [("etcdctl", DUMPED), ("etcdctl-empty", {}), ("consul", {"app/": "", **DUMPED})],
)
def test_real_etcdctl_and_consul_dumps_are_imported(
    sample: str, expected: dict[str, str]
) -> None:
    assert read("dump", (SAMPLES / f"{sample}.json").read_bytes()) == expected


@pytest.mark.parametrize(
    ("sample", "reason"),
    [
        ("etcdctl-limit", "truncated"),
        ("etcdctl-keys-only", "without --keys-only"),
        ("etcdctl-binary", "the value of 'bin/blob' is binary"),
    ],
)
def test_incomplete_or_binary_etcdctl_dumps_are_refused(
    sample: str, reason: str
) -> None:
    message = error("dump", (SAMPLES / f"{sample}.json").read_bytes())
    assert message.startswith("dump, line 1: ")
    assert reason in message


ETCD = '{"header": {"cluster_id": 1, "revision": 1},\n'

#: The extension, the content, the line at fault, and a part of the message.
BROKEN = [
    ("json", '{"a": {"x": "\\":"},\n"b": 1,\n"a": 2}', 3, "already set on line 1"),
    ("json", '{"a": {\n"b": 1},\n"a/b": 2}', 3, "'a/b' is already set on line 2"),
    ("json", '{"a": [{"b": 1,\n"b": 2}]}', 2, "'b' is already set"),
    ("json", '{\n"a": [,]}', 2, "Expecting value"),
    ("json", '{\n"a": [1,,]}', 2, "Expecting value"),
    ("json", '{\n"a": 1/**/2}', 2, "(column 11)"),
    ("json", '{\n# why\n"a": 1}', 2, "must begin with //"),
    ("json", '{"a": 1}\n/*/', 2, "comment is not closed"),
    ("json", '{/* "a":\n*/ "a": 1, // :\n"a": 2}', 3, "already set on line 2"),
    ("properties", "a=1\\\n2\n\na:3", 4, "'a' is already set on line 1"),
    ("properties", "\na=C:\\users", 2, "four hexadecimal digits"),
    ("properties", "\na=\\ud800", 2, "surrogate"),
    ("properties", "```properties\na=1\n```", 1, "Markdown code fence"),
    ("properties", "a\xa0=\xa01", 1, "non-breaking space"),
    ("env", "A='a\\\\b\\'c'", 1, "in double quotes"),
    ("env", "A='open\nB='2'", 1, "expected NAME=VALUE"),
    ("json", '{"a": 1}\n{"b": 2}', 2, "Extra data"),
    ("json", '{\n"a": "\\ud800"}', 2, "surrogate"),
    ("json", '{\n"": "1"}', 2, "only with --prefix"),
    ("json", '[{"name": "a", "value": "text"}]', 1, "expected a JSON object"),
    ("json", '[{"key": "a", "flags": 0,\n"value": "!"}]', 2, "not base64"),
    ("json", '[\n{"key": "a", "value": "MQ=="}]', 2, "no 'flags' field"),
    ("json", '[\n{"key": "a", "flags": 0}]', 2, "no 'value' field"),
    ("json", '[\n{"key": 1, "flags": 0, "value": ""}]', 2, "must be a string"),
    ("json", ETCD + '"count": 3}', 2, "--count-only"),
    ("json", ETCD + '"kvs": [1]}', 2, "is missing its key"),
    ("json", ETCD + '"members": []}', 1, "expected the output of etcdctl get"),
    ("json", '{"a":\n' + "[" * 5000, 2, "nested more than"),
    ("toml", "a = 1\na = 2\n\nb = 3\n", 2, "already set on line 1"),
    ("toml", "[a]\nb = 1\n[a]\nc = 1\nd = 1\n", 3, "twice"),
    ("toml", "a = [\n1]\n[[a]]\n", 3, "invalid TOML"),
    ("toml", "a = []\n[[a]]\n[a.b]\n", 2, "invalid TOML"),
    ("toml", "[t]\na = {b = 1, b = 2}\n", 2, "already exists"),
    ("toml", '"a/b" = true\n\n[a]\nb = 2\n', 4, "'a/b' is already set on line 1"),
    ("toml", '\n"a/b" = 1\nx = 1\na = {b = 2}\n', 4, "already set on line 2"),
    ("toml", '"a/b" = 1\n\n[[a.b]]\nc = 1\n', 3, "already set on line 1"),
    ("toml", "a = 1\nb = text\n", 2, "invalid TOML"),
    ("toml", "\na = " + "[" * 5000, 2, "nested more than"),
    ("toml", "\n" + "a." * 60 + "a = 1", 2, "nested more than"),
    ("env", "A=1\n\n\nnot a setting\n", 4, "expected NAME=VALUE"),
    ("env", "A=1\nB\n", 2, "expected NAME=VALUE"),
    ("env", 'A=1\nB="open\nC=2\n', 2, "expected NAME=VALUE"),
    ("env", '"A"=1', 1, "expected NAME=VALUE"),
    ("env", 'A="1\n2"\n\nexport A=2', 4, "'A' is already set on line 1"),
    ("env", b"A=1\nB=gr\xfc\xdfe", 2, "not valid UTF-8"),
    ("env", b"A=1\n" + "B=2\n".encode("utf-16-le"), 2, "mixed encodings"),
]

BOMB = "a0: &a0 [x, x]\n" + "".join(
    f"a{n + 1}: &a{n + 1} [*a{n}, *a{n}]\n" for n in range(40)
)
CHAIN = "a0: &a0 [x]\n" + "".join(f"a{n + 1}: &a{n + 1} [*a{n}]\n" for n in range(60))

BROKEN_YAML = [
    ("a: 1\nb: 2\n'a': 3", 3, "'a' is already set on line 1"),
    ("a:\n  b: 1\na/b: 2", 3, "'a/b' is already set on line 2"),
    ("a: &a 1\n---\nb: *a", 3, "undefined or recursive"),
    ("\n- a", 2, "expected a mapping"),
    ("a: 1\nb: c: d", 2, "invalid YAML"),
    ("a:\n\tb: 1", 2, "not tabs"),
    ("a:\n\xa0\xa0b: 1", 2, "non-breaking space"),
    ("```yaml\na: 1\n```", 1, "Markdown code fence"),
    ("a: üüüü\nb: \x1b\n\n", 2, "U+001B"),
    ("a: 1\nb: !!binary AAAA", 2, "unsupported tag '!!binary'"),
    ("a: !Ref b", 1, "unsupported tag '!Ref'"),
    ("a: {{ b }}", 1, "{{ template }}, put it in quotes"),
    ("a: &a\n  b: *a", 2, "undefined or recursive"),
    ("a:\n  <<: 1", 2, "accepts only mappings"),
    ("a:\n  <<: {b: 1}\n  <<: {b: 2}", 3, "'<<' is already set"),
    ("\na: " + "[" * 200, 2, "nested more than"),
    (BOMB, 17, "aliases expand"),
    (f"a: &a {'x' * 100_000}\nb: [{'*a, ' * 400}]", 2, "aliases expand"),
    (CHAIN, 50, "nested more than"),
]


@pytest.mark.medium
@pytest.mark.parametrize(
    ("extension", "content", "line", "reason"),
    BROKEN,
    ids=[f"{case[0]}-{number}" for number, case in enumerate(BROKEN)],
)
def test_parse_error_includes_the_file_name_and_line_number(
    extension: str, content: str | bytes, line: int, reason: str
) -> None:
    message = error(f"a.{extension}", content)
    assert message.startswith(f"a.{extension}, line {line}: ")
    assert reason in message


@pytest.mark.medium
@pytest.mark.usefixtures("either_loader")
@pytest.mark.parametrize(
    ("content", "line", "reason"), BROKEN_YAML, ids=range(len(BROKEN_YAML))
)
def test_yaml_error_includes_the_file_name_and_line_number(
    content: str, line: int, reason: str
) -> None:
    message = error("a.yaml", content)
    assert message.startswith(f"a.yaml, line {line}: ")
    assert reason in message


def test_oversized_files_are_not_parsed(monkeypatch: pytest.MonkeyPatch) -> None:
    # The limits: 1 MiB of TOML, 8 MiB of properties, 400,000 nodes (a line is a key and
    # a value), and 1000 %TAG lines.
    assert "TOML file is limited to" in error("a.toml", "?" * (2 << 20))
    assert "split it" in error("a.toml", f"a=[{'1,' * 500_000}]")
    assert "split it" in error("a.toml", f"{'a.' * 40}b=1\n" * 10_000)
    assert "split it" in error("a.env", "?\n" * 300_000)
    assert "split it" in error("a.properties", "?\n" * 300_000)
    assert "limited to 8 MiB" in error("a.properties", "?" * (9 << 20))
    assert "%TAG lines" in error("a.yaml", "%TAG ! ?\n" * 2000)
    monkeypatch.setattr(json_format, "MAX_NODES", 10)
    assert "split it" in error("a.json", "//\n" * 40)
    assert "split it" in error("a.json", "[" + "?," * 20)
    monkeypatch.setattr(reading, "MAX_SIZE", 10)
    assert "larger than" in error("a.yaml", "?" * 11)


@pytest.mark.parametrize(
    ("text", "nodes"),
    [
        ("a = 1.5\nb = 'x, [y]' # c = 1\n", 4),
        ("a.b = 1", 4),
        ("a = [1, 2, 3]", 5),
        ("a = {b = 1, c = 2}", 6),
    ],
)
def test_toml_limit_counts_names_and_values(
    monkeypatch: pytest.MonkeyPatch, text: str, nodes: int
) -> None:
    monkeypatch.setattr(toml_format, "MAX_NODES", nodes)
    assert read("a.toml", text)
    monkeypatch.setattr(toml_format, "MAX_NODES", nodes - 1)
    assert "split it" in error("a.toml", text)


@pytest.mark.parametrize(
    ("limit", "extension", "text", "needed"),
    [
        ("reading.MAX_SIZE", "env", "a=1", 3),
        ("flattening.MAX_SIZE", "env", "ab=c\nd=e", 5),
        ("flattening.MAX_DEPTH", "json", '{"a": {"b": 1}}', 2),
        ("flattening.MAX_DEPTH", "json", '{"a": [{"b": [[1]]}]}', 5),
        ("env_format.MAX_NODES", "env", "a=1\nb=2\n", 4),
        ("env_format.MAX_SIZE", "env", "a=xx\nb=${a}${a}", 6),
        ("json_format.MAX_DEPTH", "json", '{"a": [], "b": []}', 2),
        ("json_format.MAX_NODES", "json", '{"a": 1}', 3),
        ("json_format.MAX_NODES", "json", '{"a": 1}' + "/**/" * 9, 4),
        ("properties_format.MAX_NODES", "properties", "a=1\nb=2\n", 4),
        ("properties_format.MAX_CHARACTERS", "properties", "a=1", 3),
        ("toml_format.MAX_CHARACTERS", "toml", "a=1", 3),
        ("yaml_format.MAX_DEPTH", "yaml", "a: [[1]]", 3),
        ("yaml_format.MAX_NODES", "yaml", "a: 1", 3),
        ("yaml_format.MAX_NODES", "yaml", "a: &a [1]\nb: *a", 7),
        ("yaml_format.MAX_SIZE", "yaml", "a: &a xx\nb: *a", 6),
        ("yaml_format._MAX_TAG_DIRECTIVES", "yaml", "\n%TAG !a! x\n---\na: 1", 1),
    ],
)
def test_file_may_reach_a_limit_but_not_exceed_it(
    monkeypatch: pytest.MonkeyPatch, limit: str, extension: str, text: str, needed: int
) -> None:
    monkeypatch.setattr(f"hraftd.cli.config_files.{limit}", needed)
    assert read(f"a.{extension}", text)
    monkeypatch.setattr(f"hraftd.cli.config_files.{limit}", needed - 1)
    error(f"a.{extension}", text)


@pytest.mark.parametrize(("documents", "end"), [(10, ", 20);"), (11, ", 20, ...);")])
def test_error_lists_the_first_ten_documents(documents: int, end: str) -> None:
    assert end in error("a.yaml", "---\na: 1\n" * documents)


def test_total_size_of_flattened_key_names_is_limited() -> None:
    members = ", ".join(f'"{number}": 1' for number in range(400))
    assert "exceed 32 MiB" in error("a.json", f'{{"{"x" * 100_000}": {{{members}}}}}')


@pytest.mark.parametrize("value", [r"\\server\share", r"pa\\ss", "C:\\data\\", r"\n\""])
def test_single_quotes_in_env_files_keep_backslashes(value: str) -> None:
    text = f"A='{value}'\nB='{value}' # it's\n"
    assert read(".env", text) == {"A": value, "B": value}


def test_escaped_quotes_in_env_files() -> None:
    text = "\n".join([r"A='it\'s'", r'B="\d"'])
    assert read(".env", text) == {"A": "it's", "B": "\\d"}


@pytest.mark.parametrize("name", ["appsettings.json", "a.jsonc", "settings"])
def test_json_may_have_comments_and_trailing_commas(name: str) -> None:
    text = r"""// It's "quoted
    {"url": "http://x/*y*/", /* "old": [1,
        2], */ "path": "C:\\", // \
     "text": "\",]//", "list": [1, [2,], 3 , /**/ ], "last": {"a": true,},
    } // end"""
    assert read(name, text) == {
        "url": "http://x/*y*/",
        "path": "C:\\",
        "text": '",]//',
        "list": "[1, [2], 3]",
        "last/a": "true",
    }


def test_properties_are_read_as_java_reads_them() -> None:
    lines = [
        "# A comment is not continued. \\",
        "db.url = jdbc:x://h?a=b # kept ",
        "  ! Another comment.",
        "!---",
        "colon:=1",
        'space "${a}"',
        "bare",
        r"a\ b\=c\\=C:\\new\t\d",
        "list=a,\\",
        "   #b",
        r"text=ü\u00fc\ud83d\ude00",
        "last=1\\",
    ]
    assert read("a.properties", "\n".join(lines)) == {
        "db.url": "jdbc:x://h?a=b # kept ",
        "colon": "=1",
        "space": '"${a}"',
        "bare": "",
        "a b=c\\": "C:\\new\td",
        "list": "a,#b",
        "text": "üü😀",
        "last": "1",
    }


#: Files on which a careless parser needs quadratic time, which would take hours, or
#: memory for each character. A fragment is repeated between a start and an end.
REPETITIVE = [
    ("env", "a=x", " ", "y"),
    ("env", "a='", "x", "'"),
    ("env", 'a="', "\\n", '"'),
    ("json", '{"a": "', "\\n", '"}'),
    ("json", '{"a": 1 /*', "/* ", "*/}"),
    ("properties", "a=x", " ", "y"),
    ("properties", "a=", "xxxxxxxxxxxxxxxxxx\\\n", ""),
]


@pytest.mark.medium
@pytest.mark.parametrize(("extension", "start", "piece", "end"), REPETITIVE)
def test_long_values_need_memory_in_proportion_to_their_size(
    extension: str, start: str, piece: str, end: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    size = 1_000_000
    monkeypatch.setattr(reading, "MAX_SIZE", 2 * size)
    text = start + piece * (size // len(piece)) + end
    tracemalloc.start()
    try:
        assert list(read(f"a.{extension}", text)) == ["a"]
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    # The factor is a generous allowance for copies of the text, not a product limit.
    assert peak < 25 * size


@pytest.mark.medium
def test_thousands_of_toml_tables_may_be_out_of_order() -> None:
    """Parsing this file as a whole would take tomlkit many minutes."""
    tables = [f"a.{part}.n{number}" for number in range(3000) for part in "xy"]
    text = "".join(f"[{table}]\nv = 1\n" for table in tables)
    assert len(read("a.toml", text)) == len(tables)


def test_toml_statements_may_span_lines() -> None:
    text = 'a = """\n[x] \\""" #\n""""\n"b=" = [ # ]\n\'\\\', "]",\n]\n'
    assert read("a.toml", text) == {
        "a": '[x] """ #\n"',
        "b=": r'["\\", "]"]',
    }


@pytest.mark.skipif(
    tuple(map(int, version("tomlkit").split(".")[:2])) < (0, 15),
    reason="earlier versions of tomlkit read only TOML 1.0",
)
def test_inline_tables_of_toml_1_1_may_span_lines() -> None:
    assert read("a.toml", "c = {\nd = 1,\n}") == {"c/d": "1"}
