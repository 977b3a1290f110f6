"""Runs a test's code in another thread or process."""

import os
import subprocess
import sys
import threading
from typing import TYPE_CHECKING, Any

import pytest

if TYPE_CHECKING:
    from collections.abc import Callable


def in_thread(function: Callable[[], object]) -> tuple[threading.Thread, list[Any]]:
    """Call a function in another thread; its result or error will be in the list."""
    outcome: list[Any] = []

    def run() -> None:
        try:
            outcome.append(function())
        except Exception as error:
            outcome.append(error)

    thread = threading.Thread(target=run, daemon=True)
    thread.start()
    return thread, outcome


def run(program: str) -> tuple[str, str]:
    done = subprocess.run(
        [sys.executable, "-c", program], capture_output=True, text=True, timeout=60
    )
    assert done.returncode == 0, done.stderr
    return done.stdout, done.stderr


def forks(test: Callable[..., None]) -> Callable[..., None]:
    skip = pytest.mark.skipif(not hasattr(os, "fork"), reason="there is no fork")
    quiet = pytest.mark.filterwarnings("ignore:.*multi-threaded:DeprecationWarning")
    return skip(quiet(test))


def in_child(work: Callable[[], object]) -> str:
    """Call a function in a forked process; return the repr of its result or error."""
    read, write = os.pipe()
    if not (child := os.fork()):
        try:
            os.write(write, repr(work()).encode())
        except BaseException as error:
            os.write(write, repr(error).encode())
        finally:
            os._exit(0)
    os.close(write)
    with os.fdopen(read) as pipe:
        result = pipe.read()
    os.waitpid(child, 0)
    return result
