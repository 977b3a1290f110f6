"""
Fuzzes the command-line parsers.

Any arguments must run a node or a command, show help, or exit with a one-line error.
"""

import io
from contextlib import redirect_stderr, redirect_stdout
from random import Random
from unittest.mock import patch

from hraftd.cli.arguments.parsing import read_options
from hraftd.cli.commands import COMMANDS
from hraftd.cli.exit_codes import CommandError
from hraftd.cli.tap import Options
from hraftd.common.printable import printable

from .mutation import mutated
from .watching import attempt

_NAMES = ["join", *(name for name, *_ in (*Options.optParameters, *Options.optFlags))]

_WORDS = [
    *(f"--{name}" for name in _NAMES),
    *(f"-{name}" for name in _NAMES),
    *("--help", "-h", "--version", "--yes", "--", "-", "", "recover", "-n", "--id=x"),
]

_VALUES = [
    *("node0", "localhost:11000", ":0", ":11000", "0.0.0.0:80", "[::]:1", "[::1]:12"),
    *("tcp:80", "tcp:port=80:interface=\\:\\:1", "unix:/x", "ssl:1", "tcp:", "a:b"),
    *("error", "redirect", "forward", "none", "auto", "strong", "-1", "0", "1e3", "²"),
    *("9" * 5000, "a,b:1,c:2", ",", "~", "~nobody.of.this.name/x", "a\nb", "\0", "\t"),
    *("\ud800", "é", "\u2028", "x" * 300, "%s", "{}", "--id", "data", "/", ".", " "),
]


def _words(rng: Random) -> list[str]:
    words: list[str] = []
    for _ in range(rng.choice((0, 1, 1, 2, 3, 5))):
        word = rng.choice(_WORDS)
        if rng.random() < 0.5:
            word = f"--{rng.choice(_NAMES)}"
        value = rng.choice(_VALUES)
        if rng.random() < 0.1:
            word = _changed(rng, word)
        if rng.random() < 0.2:
            value = _changed(rng, value)
        match rng.randrange(3):
            case 0:
                words.append(word)
            case 1:
                words.append(f"{word}={value}")
            case _:
                words += (word, value)
    if rng.random() < 0.2:
        words.append(rng.choice(_VALUES))
    return words


def _changed(rng: Random, word: str) -> str:
    """Mutate an argument, and decode it as the system would, even if invalid."""
    data = mutated(rng, word.encode("utf-8", "surrogatepass"))
    return data.decode("utf-8", "surrogateescape")


def parse_at_random(seed: int, attempts: int, first: int = 0) -> int:
    """Parse random command lines; return how many would run something."""
    run = 0
    for number in range(first, first + attempts):
        rng = Random(f"{seed} {number}")
        words = _words(rng)
        with attempt(seed, number, words):
            name = None if rng.random() < 0.8 else rng.choice(list(COMMANDS))
            run += _parses(words, name)
    return run


def _parses(words: list[str], name: str | None) -> bool:
    printable, code = _parsed(words, name)
    if code == "runs":
        assert not printable
        return True
    if isinstance(code, str):
        # It is printed, and the process ends with status 1 or 2.
        assert code.startswith("hraftd"), code
        assert code.isprintable(), code
        assert not printable
    else:
        # Help, or the version.
        assert not code
        assert printable
    return False


def _parsed(words: list[str], name: str | None) -> tuple[str, object]:
    """
    Return the output, and how the process would have exited.

    :param name: the command; ``None`` for a node.
    """
    output = io.StringIO()
    # The version is known only if hraftd is installed.
    version = patch("importlib.metadata.version", return_value="0")
    try:
        with redirect_stdout(output), redirect_stderr(output), version:
            if name is None:
                Options().parseOptions(words)
            else:
                read_options(name, words)
    except SystemExit as ended:
        return output.getvalue(), ended.code
    except CommandError as stop:
        return output.getvalue(), f"hraftd {name}: {printable(stop.line)}"
    return output.getvalue(), "runs"
