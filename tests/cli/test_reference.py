"""``hraftd completion`` and ``hraftd manual``, using the real shells if installed."""

import re
import shutil
from typing import TYPE_CHECKING

import pytest

from hraftd.cli.arguments.parsing import SHELLS
from hraftd.cli.commands import COMMANDS
from hraftd.cli.help.completion import script
from hraftd.cli.help.manual import page
from hraftd.cli.help.reference import all_commands

from . import real

if TYPE_CHECKING:
    from pathlib import Path

#: What the user has typed, in the project's folder, and the expected completions.
TYPED = [
    ("hraftd st", {"status"}),
    ("hraftd get --ra", {"--raw"}),
    ("hraftd get --level li", {"linearizable"}),
    ("hraftd --endpoint a:1 restore --y", {"--yes"}),
    ("hraftd --endp", {"--endpoint"}),
    ("hraftd completion ", set(SHELLS)),
    ("hraftd --on-follower ", {"error", "redirect", "forward"}),
    (
        "hraftd recover --",
        {
            "--yes",
            "--despite-leader",
            "--despite-newer",
            "--bump-index",
            "--help",
            "--version",
        },
    ),
    ("hraftd get --timeout ", set()),
    ("hraftd get --backup pyproject.t", {"pyproject.toml"}),
    ("hraftd inspect pyproject.t", {"pyproject.toml"}),
    ("hraftd get pyproject.t", set()),
    ("hraftd lock a --wai", {"--wait"}),
    ("hraftd lock a -- ls --tt", set()),
    ("hraftd get --raw --le", {"--level"}),
    ("hraftd inspect --json pyproject.t", {"pyproject.toml"}),
]


def run(*arguments: str) -> str:
    """Run a program and return its output."""
    if shutil.which(arguments[0]) is None:
        pytest.skip(f"{arguments[0]} is not installed")
    done = real.run_line(arguments)
    assert done.returncode == 0, done.stderr
    return done.stdout


@pytest.fixture
def scripts(tmp_path: Path) -> Path:
    for shell in SHELLS:
        lines = script(shell, all_commands())
        (tmp_path / shell).write_text("\n".join(lines) + "\n", "utf-8")
    return tmp_path


@pytest.mark.medium
@pytest.mark.parametrize(("typed", "proposed"), TYPED)
def test_bash_completes_commands_options_and_values(
    scripts: Path, typed: str, proposed: set[str]
) -> None:
    """The function is called as Bash calls it, with the words already split."""
    program = f"""
        compopt() {{ :; }}
        source {scripts / "bash"}
        COMP_WORDS=({typed.replace(":", " : ")})
        [[ {typed!r} == *" " ]] && COMP_WORDS+=("")
        COMP_CWORD=$((${{#COMP_WORDS[@]}} - 1))
        _shtab_hraftd
        printf "%s\\n" "${{COMPREPLY[@]}}"
    """
    assert set(run("bash", "-c", program).split()) == proposed


@pytest.mark.medium
@pytest.mark.parametrize(("typed", "proposed"), TYPED)
def test_fish_completes_commands_options_and_values(
    scripts: Path, typed: str, proposed: set[str]
) -> None:
    found = run("fish", "-c", f"source {scripts / 'fish'}; complete -C {typed!r}")
    assert {line.partition("\t")[0] for line in found.splitlines()} == proposed


@pytest.mark.parametrize("shell", SHELLS)
def test_script_loads_without_a_message(scripts: Path, shell: str) -> None:
    setup = "autoload -U compinit; compinit -u -D; " if shell == "zsh" else ""
    assert run(shell, "-c", f"{setup}source {scripts / shell} 2>&1") == ""


def test_zsh_script_tells_flags_from_options_and_leaves_a_command_open() -> None:
    text = "\n".join(script("zsh", all_commands()))
    assert '"--raw[do not print a trailing newline]"' in text
    assert '"(*)::the command' in text


def test_zsh_loads_the_script_and_registers_the_completion(scripts: Path) -> None:
    """It is installed as the manual says."""
    (scripts / "zsh").rename(scripts / "_hraftd")
    program = (
        f"fpath+={scripts}; autoload -U compinit; compinit -u -D; "
        "autoload +X _hraftd && print $_comps[hraftd]"
    )
    assert run("zsh", "-f", "-c", program) == "_hraftd\n"


def test_man_page_renders_and_covers_every_command_and_option(tmp_path: Path) -> None:
    lines = list(page(all_commands(), "1.0"))
    text = "\n".join(lines).replace("\\-", "-")
    assert set(COMMANDS) <= set(re.findall(r"^\.SS hraftd ([\w-]+)", text, re.M))
    for command in all_commands():
        for option in command.options:
            if option.names[-1] != "--help":
                assert f"\\fB{option.names[0]}\\fR" in text
    (tmp_path / "hraftd.1").write_text("\n".join(lines) + "\n", "utf-8")
    assert run("mandoc", "-Tlint", str(tmp_path / "hraftd.1")) == ""


@pytest.mark.slow
def test_manual_and_completion_commands_print_to_stdout() -> None:
    """An unknown shell is an error."""
    assert real.run("manual").stdout.startswith(".TH HRAFTD 1 ")
    assert real.run("completion", "bash").stdout.endswith("-F _shtab_hraftd hraftd\n")
    refused = real.run("completion", "csh")
    assert refused.returncode == 2
    assert "invalid choice: 'csh'" in refused.stderr
