"""Loads a student's file, and explains what keeps it from running."""

import ast
import faulthandler
import sys
from collections.abc import Iterator
from contextlib import contextmanager, redirect_stderr, redirect_stdout
from io import StringIO
from os import _exit
from pathlib import Path
from threading import Event, Thread, get_ident
from traceback import StackSummary, extract_stack, extract_tb
from types import ModuleType
from typing import Any, TextIO
from unittest.mock import patch

from hraftd.raft import messages

_NO_WAITING = "a server must not wait or start threads; call host.set_timer, and return"
_DEBUGGING = "To use a debugger, call breakpoint() in your code, and add --debug."

#: How many of the student's lines a traceback shows.
_TRACEBACK_LINES = 3

#: Seconds after which a method counts as stuck.
_STUCK_SECONDS = 3
_STUCK = f"""\
The examiner waits only {_STUCK_SECONDS} s for a call. Is this loop endless?
{_DEBUGGING}
"""

#: A call into C may keep all threads from running. It ends after this many seconds.
_FROZEN_SECONDS = 15

#: How many characters are kept of what servers print.
_MAX_OUTPUT = 100_000

_MODELS = ("hraftd.course.solution", "hraftd.course.full_solution")

#: The course's classes that have namesakes in hraftd's own Raft.
_NAMESAKES = ("Snapshot", "InstallSnapshot", "InstallSnapshotResponse", "Configuration")
_WRONG_IMPORT = """Import {} from hraftd.course.host.
hraftd.raft.messages has other classes with the same names, which do not work here."""

_ASYNC = """defines {} with async def, but the host has no event loop and awaits
    nothing. Use a plain def, and host.set_timer to act later."""
_CLOCK = """imports {}, but the examiner's time is simulated, and real clocks do not
    follow it. If your server decides anything by a clock, use host.set_timer."""


def say(text: str) -> None:
    sys.stdout.write(text)
    sys.stdout.flush()


def imported_model() -> bool:
    """Return whether anything in this process has imported a model solution."""
    return any(name in sys.modules for name in _MODELS)


class _Output(StringIO):
    """Drops what a server prints without end."""

    def write(self, text: str) -> int:
        return super().write(text) if self.tell() < _MAX_OUTPUT else len(text)


class Program:
    """A student's file, which may import the modules beside it."""

    def __init__(self, path: Path) -> None:
        self.path = path.resolve()
        source = path.read_bytes()
        if b"\0" in source:
            raise ValueError("Python cannot read its encoding; save it as UTF-8")
        self._tree = ast.parse(source, path.name)
        self._code = compile(self._tree, self.path, "exec")
        #: Takes what the servers print. Log handlers keep it, so it is never replaced.
        self._output = _Output()
        #: The turn that a server is in, if any.
        self.running: object = None
        #: The variables of the latest copy of the module.
        self._globals: dict[str, object] = {}
        sys.path.append(str(self.path.parent))

    def start(self, me: str, *arguments: object) -> Any:
        """Return a new server. Like a process, it has its own copy of the module."""
        # Dataclasses, pickle and typing look for a class's globals in sys.modules.
        module = ModuleType(f"student_{me}")
        module.__file__ = str(self.path)
        sys.modules[module.__name__] = module
        self._globals = vars(module)
        exec(self._code, self._globals)
        if not hasattr(module, "Server"):
            raise NameError(f"the class in {self.path.name} must be named Server")
        return module.Server(me, *arguments)

    def empty_methods(self, step: int) -> Iterator[str]:
        """Yield the methods that have a task in this step, but no code."""
        for node in ast.walk(self._tree):
            if isinstance(node, ast.FunctionDef):
                has_task = f"Step {step}:" in (ast.get_docstring(node) or "")
                statements = [ast.unparse(statement) for statement in node.body[1:]]
                if has_task and all(text in ("pass", "...") for text in statements):
                    yield node.name

    def hints(self) -> Iterator[str]:
        """
        Yield a hint for the first use of each feature that cannot be simulated.

        Such a use is not a mistake in itself: a server may print the time, for example.
        """
        found: dict[str, str] = {}
        for node in ast.walk(self._tree):
            match node:
                case ast.AsyncFunctionDef(name=name):
                    hint = _ASYNC
                case ast.alias(name=name) | ast.ImportFrom(module=str(name)) if (
                    name in ("time", "datetime")
                ):
                    hint = _CLOCK
                case _:
                    continue
            place = f"{self.path.name}, line {node.lineno},"
            found.setdefault(hint, f"{place} {hint.format(name)}")
        yield from found.values()

    def explain(self, error: BaseException) -> str:
        """Describe an exception, after the student's lines that led to it."""
        lines = self._own_lines(extract_tb(error.__traceback__))
        text = f"{lines}{type(error).__name__}: {error}"
        if names := ", ".join(sorted(set(self._wrong_classes()))):
            text += f"\n\n{_WRONG_IMPORT.format(names)}"
        return text

    def _wrong_classes(self) -> Iterator[str]:
        """Yield the namesakes that the file uses. Merely importing one does no harm."""
        for node in ast.walk(self._tree):
            match node:
                case ast.Name(id=name):
                    used = self._globals.get(name)
                case ast.Attribute(value=ast.Name(id=module), attr=name) if (
                    self._globals.get(module) is messages
                ):
                    used = getattr(messages, name, None)
                case _:
                    continue
            yield from (it for it in _NAMESAKES if used is getattr(messages, it))

    def _own_lines(self, stack: StackSummary) -> str:
        """Return the innermost lines of a stack that the student has written."""
        lines = [
            f"{file.name}, line {frame.lineno}, in {frame.name}: {frame.line}\n"
            for frame in stack
            if (file := Path(frame.filename)).parent == self.path.parent
        ]
        return "".join(lines[-_TRACEBACK_LINES:])

    @contextmanager
    def captured(self) -> Iterator[StringIO]:
        """Collect what the servers print or log."""
        self._output.seek(0)
        self._output.truncate()
        with redirect_stdout(self._output), redirect_stderr(self._output):
            yield self._output

    @contextmanager
    def supervised(self, report: TextIO) -> Iterator[None]:
        """
        Skip breakpoints, refuse to wait, and end the process if a method hangs.

        :param report: the file that is told where it hangs.
        """
        done = Event()
        examiner_thread = get_ident()

        def postpone_exit() -> None:
            faulthandler.dump_traceback_later(_FROZEN_SECONDS, file=report, exit=True)

        def exit_if_stuck() -> None:
            turn = None
            seconds = 0
            while not done.wait(1):
                postpone_exit()
                is_same_turn = turn is not None and turn is self.running
                seconds = seconds + 1 if is_same_turn else 0
                turn = self.running
                if seconds == _STUCK_SECONDS:
                    stack = extract_stack(sys._current_frames()[examiner_thread])
                    report.write(f"stuck.\n\n{self._own_lines(stack)}{_STUCK}")
                    report.flush()
                    _exit(1)

        def refuse(*_: object) -> None:
            raise RuntimeError(_NO_WAITING)

        def refuse_input(*_: object) -> None:
            raise RuntimeError(f"a server must not wait for input. {_DEBUGGING}")

        def refuse_exit(*_: object) -> None:
            raise RuntimeError("a server must not end the process")

        def skip(*_: object, **__: object) -> None:
            pass

        postpone_exit()
        watchdog = Thread(target=exit_if_stuck, daemon=True)
        watchdog.start()
        try:
            with (
                patch("sys.breakpointhook", skip),
                patch("pdb.Pdb.set_trace", skip),
                patch("os._exit", refuse_exit),
                patch("time.sleep", refuse),
                patch("builtins.input", refuse_input),
                patch("threading.Thread.start", refuse),
            ):
                yield
        finally:
            done.set()
            watchdog.join()
            faulthandler.cancel_dump_traceback_later()
