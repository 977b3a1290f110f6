"""Compares the ``.env`` parser with bash, python-dotenv and Node's dotenv."""

import io
import json
import re
import shutil
import subprocess
import sys
from itertools import product
from random import Random
from typing import TYPE_CHECKING

import pytest

from hraftd.cli.config_files.reading import read_settings
from hraftd.cli.exit_codes import FAILED, CommandError

from . import Shell

if TYPE_CHECKING:
    from pathlib import Path

# No combination of these is a command, a redirection or a path that a shell could run.
PIECES = [*"nté'\"\\#$~=:;` \n\xa0", "${X}", "\\\\"]


def generated_files() -> list[str]:
    rng = Random(1)
    values = ["".join(pair) for pair in product(["", *PIECES], repeat=2)]
    values += ["".join(rng.choices(PIECES, k=4)) for _ in range(300)]
    quotes = "", "'", '"'
    return [f"X='a b'\nA={it}{value}{it}\n" for value in values for it in quotes]


def read_with_python(files: list[str], directory: Path) -> list[str | None]:
    dotenv = pytest.importorskip("dotenv", reason="pip install python-dotenv")
    return [dotenv.dotenv_values(stream=io.StringIO(text)).get("A") for text in files]


def read_with_node(files: list[str], directory: Path) -> list[str | None]:
    node = shutil.which("node")
    probe = [node, "-e", "require('dotenv')"]
    if node is None or subprocess.run(probe, capture_output=True).returncode:
        pytest.skip("install Node.js, npm install dotenv, and set NODE_PATH")
    program = """
        const files = JSON.parse(require('fs').readFileSync(0, 'utf8'));
        console.log(JSON.stringify(files.map(text => require('dotenv').parse(text).A)));
    """
    command = [node, "-e", program]
    return json.loads(
        subprocess.check_output(command, input=json.dumps(files).encode())
    )


def read_with_bash(files: list[str], directory: Path) -> list[str | None]:
    """Return ``None`` for each file that bash does not accept as assignments."""
    bash = shutil.which("bash")
    if bash is None or sys.platform == "win32":
        pytest.skip("install bash")
    program = """
        PATH=$PWD
        while IFS= read -rd '' text; do
            (eval "$text" </dev/null 2>/dev/null && printf %s "${A+=}$A")
            printf '\\0'
        done
    """
    output = subprocess.check_output(
        [bash, "--norc", "-c", program],
        input="".join(f"{text}\0" for text in files).encode(),
        cwd=directory,
        env={"HOME": str(directory)},
    )
    return [value[1:] if value else None for value in output.decode().split("\0")[:-1]]


#: The forms that are accepted although this tool reads them differently from the rest.
_ONE_TOOL_LACKS = {
    read_with_python: re.compile(r"(?s)\nA=\s*'.*(\\[\\']|\$\{)"),
    read_with_node: re.compile(r"(?s)\$\{X\}|\nA=\s*'.*\\'"),
    read_with_bash: re.compile(r'(?s)\nA=".*\\n'),
}


@pytest.mark.slow
@pytest.mark.parametrize("judge", _ONE_TOOL_LACKS)
def test_accepted_value_is_what_the_other_tools_read(judge, tmp_path) -> None:
    files, path, compared = generated_files(), tmp_path / ".env", 0
    for text, theirs in zip(files, judge(files, tmp_path), strict=True):
        path.write_bytes(text.encode())
        try:
            ours = read_settings(str(path), None, "")["A"]
        except CommandError:
            continue
        if theirs is not None and not _ONE_TOOL_LACKS[judge].search(text):
            assert ours.value == theirs, text
            compared += 1
    assert compared > len(files) / 4


def test_only_a_disputed_line_is_refused(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    lines = [
        "export URL=https://example.com/a?b=c&d=e # comment",
        "TITLE = two words",
        r"DIRECTORY='C:\data'",
        "PASSWORD='pa$$w#rd'",
        'TEXT="it\'s\n#2"',
        "EMPTY= # nothing",
        "SECRET=abc#def",
    ]
    (tmp_path / ".env").write_text("\n".join(lines), "utf-8")
    ran = Shell().run("import .env")
    assert ran.status == FAILED
    # The value of TEXT takes up two lines.
    assert ".env, line 8: the value of 'SECRET'" in ran.err
    assert "abc" not in ran.err
