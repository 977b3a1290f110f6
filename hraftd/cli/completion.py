"""
Shell completion scripts for commands, options and their values.

The scripts are self-contained, so the shell never has to run hraftd to complete a word.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from attrs import evolve

from hraftd.cli.parsing import COMMON, PROGRAM

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Mapping, Sequence

    from hraftd.cli.help_data import Command, Parameter


def _options(command: Command) -> str:
    return " ".join(name for option in command.options for name in option.names)


def _with_program(commands: Sequence[Command]) -> list[str]:
    return [command.name for command in commands if command.runs_program]


def _bash(commands: Sequence[Command]) -> Iterator[str]:
    names = [command.name for command in commands if command.name]
    yield from (
        "# Completion for bash, written by: hraftd completion bash",
        "_hraftd() {",
        "    local word=${COMP_WORDS[COMP_CWORD]}",
        "    local before=${COMP_WORDS[COMP_CWORD - 1]}",
        "    local command= words= i",
        "    # Bash splits --option=value into three words.",
        "    if [[ $word == = ]]; then",
        "        word=",
        "    elif [[ $before == = ]]; then",
        "        before=${COMP_WORDS[COMP_CWORD - 2]}",
        "    fi",
        "    for ((i = 1; i < COMP_CWORD; i++)); do",
        "        case ${COMP_WORDS[i]} in",
        f"        {' | '.join(names)})",
        "            command=${COMP_WORDS[i]}",
        "            break",
        "            ;;",
        "        esac",
        "    done",
        "    # After --, complete a program and then file names.",
        f"    if [[ $command == @({'|'.join(_with_program(commands))}) ]]; then",
        "        for ((; i < COMP_CWORD; i++)); do",
        "            [[ ${COMP_WORDS[i]} == -- ]] || continue",
        "            COMPREPLY=()",
        '            ((i + 1 == COMP_CWORD)) && COMPREPLY=($(compgen -c -- "$word"))',
        "            compopt -o default",
        "            return",
        "        done",
        "    fi",
        "    case $command:$before in",
    )
    # Options that take a value, grouped by the shell code that completes the value.
    valued: dict[str, list[str]] = {}
    for command in commands:
        for option in command.options:
            if option.value is not None:
                completes = f"words='{' '.join(option.choices)}'"
                if option.is_path:
                    completes = "compopt -o default"
                patterns = (f"{command.name}:{name}" for name in option.names)
                valued.setdefault(completes, []).extend(patterns)
    for completes, found in valued.items():
        yield f"    {' | '.join(found)}) {completes} ;;"
    for command in commands:
        words = [word for one in command.arguments for word in one.choices]
        if not command.name:
            words = [*names, "help"]
        yield f"    {command.name}:*)"
        yield f"        words='{' '.join(words)}'"
        yield f"        [[ $word == -* ]] && words='{_options(command)}'"
        if any(one.is_path for one in command.arguments):
            # Fall back to file names if none of the words match.
            yield "        compopt -o default"
        yield "        ;;"
    yield "    esac"
    yield '    COMPREPLY=($(compgen -W "$words" -- "$word"))'
    yield "}"
    yield "complete -F _hraftd hraftd"


def _quoted(text: str) -> str:
    """Return the text in single quotes, for zsh."""
    return "'" + text.replace("'", "'\\''") + "'"


def _zsh_value(one: Parameter) -> str:
    name = (one.value or "").replace(":", "\\:")
    if one.choices:
        return f"{name}:({' '.join(one.choices)})"
    return f"{name}:{'_files' if one.is_path else ' '}"


def _zsh(commands: Sequence[Command]) -> Iterator[str]:
    yield "#compdef hraftd"
    yield "# Completion for zsh, written by: hraftd completion zsh"
    yield "_hraftd_commands() {"
    yield "    local -a commands=("
    for command in commands:
        if command.name:
            yield f"        {_quoted(f'{command.name}:{command.about}')}"
    yield "    )"
    yield "    _describe command commands"
    yield "    _files -/"
    yield "}"
    yield "_hraftd() {"
    yield "    local word command="
    yield "    for word in ${words[2,CURRENT-1]}; do"
    yield "        case $word in"
    names = [command.name for command in commands if command.name]
    yield f"        {'|'.join(names)})"
    yield "            command=$word"
    yield "            break"
    yield "            ;;"
    yield "        esac"
    yield "    done"
    yield "    # After --, the command line of another program."
    yield "    local -i dashes=${words[(i)--]}"
    programs = "|".join(_with_program(commands))
    yield f"    if [[ $command == ({programs}) ]] && (( dashes < CURRENT )); then"
    yield "        shift $dashes words"
    yield "        (( CURRENT -= dashes ))"
    yield "        _normal"
    yield "        return"
    yield "    fi"
    yield "    case $command in"
    for command in commands:
        yield f"    '{command.name}')"
        yield "        _arguments \\"
        for option in command.options:
            text = option.brief.replace("[", "\\[").replace("]", "\\]")
            value = "" if option.value is None else f":{_zsh_value(option)}"
            for name in option.names:
                spec = f"{name}[{text}]{value}"
                yield f"            {_quoted(spec)} \\"
        if command.name:
            own = [one for one in command.arguments if one.value != PROGRAM]
            for position, one in enumerate(own, 2):
                yield f"            {_quoted(f'{position}:{_zsh_value(one)}')} \\"
        yield "            '1:command:_hraftd_commands'"
        yield "        ;;"
    yield "    esac"
    yield "}"
    yield "# Loaded from fpath, this file is the function; sourced, it defines it."
    yield 'if [[ ${funcstack[1]} == _hraftd ]]; then _hraftd "$@"'
    yield "else compdef _hraftd hraftd"
    yield "fi"


def _fish_quoted(text: str) -> str:
    return "'" + text.replace("\\", "\\\\").replace("'", "\\'") + "'"


def _fish(commands: Sequence[Command]) -> Iterator[str]:
    yield "# Completion for fish, written by: hraftd completion fish"
    yield "complete -c hraftd -f"
    names = " ".join(command.name for command in commands if command.name)
    for command in commands:
        if command.name:
            seen = f"__fish_seen_subcommand_from {command.name}"
            yield (
                f"complete -c hraftd -n 'not __fish_seen_subcommand_from {names}' "
                f"-a {command.name} -d {_fish_quoted(command.about)}"
            )
        else:
            seen = f"not __fish_seen_subcommand_from {names}"
        dashes = "contains -- -- (commandline -opc)"
        own = f"{seen}; and not {dashes}" if command.runs_program else seen
        begin = f"complete -c hraftd -n '{own}'"
        for option in command.options:
            spelled = " ".join(
                f"-l {name[2:]}" if name.startswith("--") else f"-s {name[1:]}"
                for name in option.names
            )
            value = ""
            if option.choices:
                value = f" -x -a '{' '.join(option.choices)}'"
            elif option.value is not None:
                value = " -r -F" if option.is_path else " -x"
            yield f"{begin} {spelled}{value} -d {_fish_quoted(option.brief)}"
        for one in command.arguments:
            if one.choices:
                yield f"{begin} -a '{' '.join(one.choices)}'"
            elif one.is_path and command.name:
                yield f"{begin} -F"
        if command.runs_program:
            after_dashes = f"{seen}; and {dashes}"
            programs = "(__fish_complete_command)"
            yield f"complete -c hraftd -n '{after_dashes}' -F -a '{programs}'"
    # Complete a node's data directory once the word looks like a path.
    typed = 'string match -qr "[./~]" -- (commandline -ct)'
    seen = f"not __fish_seen_subcommand_from {names}"
    yield f"complete -c hraftd -n '{seen}; and {typed}' -F"


_SCRIPTS: Mapping[str, Callable[[Sequence[Command]], Iterator[str]]] = {
    "bash": _bash,
    "fish": _fish,
    "zsh": _zsh,
}


def script(shell: str, commands: Sequence[Command]) -> Iterator[str]:
    """
    Yield the lines of the script for a shell.

    :param commands: all commands, starting with the command line of a node.
    """
    node, *others = commands
    # These options may also precede the command.
    common = {
        option.names[0]: option
        for command in others
        for option in command.options
        if option.names[0] in COMMON
    }
    known = {name for option in node.options for name in option.names}
    added = [one for name, one in common.items() if name not in known]
    node = evolve(node, options=(*node.options, *added))
    return _SCRIPTS[shell]((node, *others))
