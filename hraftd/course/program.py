"""Loads a student's file, and explains what keeps it from running."""

import ast
import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager, redirect_stderr, redirect_stdout
from io import StringIO
from pathlib import Path
from threading import Event, Thread, get_ident
from traceback import StackSummary, extract_stack, extract_tb
from types import ModuleType
from typing import Any
from unittest.mock import patch

_NO_WAITING = "a server must not wait or start threads; call host.set_timer, and return"
_DEBUGGING = "To use a debugger, call breakpoint() in your code, and add --debug."

#: How many of the student's lines a traceback shows.
_TRACEBACK_LINES = 3

#: Seconds after which a method counts as stuck.
_STUCK_SECONDS = 3
_STUCK = f"""The marker waits only {_STUCK_SECONDS} s for a call. Is this loop endless?
{_DEBUGGING}
"""

_ASYNC = """defines {} with async def, but the host has no event loop and awaits
    nothing. Use a plain def, and host.set_timer to act later."""
_CLOCK = """imports {}, but the marker's time is simulated, and real clocks do not
    follow it. If your server decides anything by a clock, use host.set_timer."""


def say(text: str) -> None:
    sys.stdout.write(text)
    sys.stdout.flush()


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
        self._output = StringIO()
        #: The turn that a server is in, if any.
        self.running: object = None
        sys.path.append(str(self.path.parent))

    def start(self, me: str, *arguments: object) -> Any:
        """Return a new server. Like a process, it has its own copy of the module."""
        # Dataclasses, pickle and typing look for a class's globals in sys.modules.
        module = ModuleType(f"student_{me}")
        module.__file__ = str(self.path)
        sys.modules[module.__name__] = module
        exec(self._code, vars(module))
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
        Yield a hint for the first use of each feature that the marker cannot simulate.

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
        return f"{lines}{type(error).__name__}: {error}"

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
    def supervised(self) -> Iterator[None]:
        """Skip breakpoints, refuse to wait, and end the process if a method hangs."""
        done, marker_thread, terminal = Event(), get_ident(), sys.stdout

        def exit_if_stuck() -> None:
            turn, seconds = None, 0
            while not done.wait(1):
                is_same_turn = turn is not None and turn is self.running
                seconds = seconds + 1 if is_same_turn else 0
                turn = self.running
                if seconds == _STUCK_SECONDS:
                    stack = extract_stack(sys._current_frames()[marker_thread])
                    terminal.write(f"stuck.\n\n{self._own_lines(stack)}{_STUCK}")
                    terminal.flush()
                    os._exit(1)

        def refuse(*_: object) -> None:
            raise RuntimeError(_NO_WAITING)

        def refuse_input(*_: object) -> None:
            raise RuntimeError(f"a server must not wait for input. {_DEBUGGING}")

        def skip(*_: object, **__: object) -> None:
            pass

        Thread(target=exit_if_stuck, daemon=True).start()
        try:
            with (
                patch("sys.breakpointhook", skip),
                patch("pdb.Pdb.set_trace", skip),
                patch("time.sleep", refuse),
                patch("builtins.input", refuse_input),
                patch("threading.Thread.start", refuse),
            ):
                yield
        finally:
            done.set()
