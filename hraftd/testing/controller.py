"""Starts and controls :mod:`hraftd.testing.host` from the tests' process."""

from __future__ import annotations

import os
import subprocess
import sys
from collections import deque
from contextlib import suppress
from queue import Empty, SimpleQueue
from threading import Thread
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

#: The requests to the host, one on each line.
START = "start"
STOP = "stop"
#: The prefix of the host's responses.
RESPONSE = "hraftd.testing: "

#: Seconds to wait for a response. The first one includes the host's imports.
_RESPONSE_TIMEOUT = 60.0

#: Seconds to wait for the host to exit before it is killed.
_EXIT_TIMEOUT = 2.0

#: How many hosts to try for one node. A test may have killed the host, or another
#: process may take a free port before the node listens on it.
_ATTEMPTS = 3

#: How many lines of the host's output an error shows.
_OUTPUT_LINES = 30

#: Variables that the host does not inherit: settings for a real cluster, and those that
#: make a subprocess measure coverage.
_NOT_INHERITED = ("HRAFTD_", "COV_CORE_", "COVERAGE_")


class HostError(Exception):
    """The process that hosts test nodes failed to start, exited or is unresponsive."""


class _HostProcess:
    def __init__(self, environment: Mapping[str, str]) -> None:
        try:
            self._process: Any = subprocess.Popen(
                # -P: do not import modules from the current directory.
                [sys.executable, "-P", "-m", "hraftd.testing.host"],
                env=environment,
                # On Windows a test could not delete the host's current directory.
                cwd=os.path.abspath(os.sep),
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=subprocess.STDOUT,
                # Ctrl-C in a debugger must not stop the node.
                start_new_session=True,
                creationflags=getattr(subprocess, "CREATE_NEW_PROCESS_GROUP", 0),
            )
        except OSError as error:
            raise HostError(f"cannot run {sys.executable}: {error}") from error
        self._owner = os.getpid()
        #: ``None`` marks the end of the output.
        self._responses: SimpleQueue[str | None] = SimpleQueue()
        self._output: deque[str] = deque(maxlen=_OUTPUT_LINES)
        # Only a thread can read a pipe with a timeout on Windows.
        self._reader = Thread(target=self._read, name="hraftd.testing", daemon=True)
        self._reader.start()

    def _read(self) -> None:
        with self._process.stdout as lines:
            for raw in lines:
                line = raw.decode("utf-8", "replace").rstrip()
                _, is_response, response = line.partition(RESPONSE)
                if is_response:
                    self._responses.put(response)
                else:
                    self._output.append(line)
        self._responses.put(None)

    def request(self, request: str) -> str:
        """
        Send a request to the host process, and return its response.

        :raises HostError: if the process exits or does not respond. The message
            includes the process's output.
        """
        # If the host has exited, the end of its output says so.
        with suppress(OSError):
            os.write(self._process.stdin.fileno(), f"{request}\n".encode())
        try:
            response = self._responses.get(timeout=_RESPONSE_TIMEOUT)
        except Empty:
            reason = f"the host process did not respond within {_RESPONSE_TIMEOUT:g} s"
        else:
            if response is not None:
                return response
            reason = f"the host process exited with status {self._process.wait()}"
        raise HostError("\n".join([reason, *self._output.copy()]))

    def close(self) -> None:
        """Stop the host process, and wait for it; in a forked child, do nothing."""
        if self._owner != os.getpid():
            return
        # Closing the pipe is not enough while a forked child of pytest has it open.
        with suppress(OSError):
            os.write(self._process.stdin.fileno(), b"\n")
        self._process.stdin.close()
        try:
            self._process.wait(_EXIT_TIMEOUT)
        except subprocess.TimeoutExpired:
            self._process.kill()
            self._process.wait()
        self._reader.join(_EXIT_TIMEOUT)


class Controller:
    """Runs one test node at a time, and restarts the host process if it fails."""

    def __init__(self, import_path: Sequence[str]) -> None:
        self._environment = {
            name: value
            for name, value in os.environ.items()
            if not name.startswith(_NOT_INHERITED)
        }
        self._environment["PYTHONPATH"] = os.pathsep.join(import_path)
        self._environment["PYTHONIOENCODING"] = "utf-8:backslashreplace"
        self._host: _HostProcess | None = None
        self._failures = 0
        self._last_error = ""

    def start_node(self) -> str:
        """
        Start an empty node, and return its HTTP address.

        :raises HostError: if several attempts in a row fail. After that, every call
            raises the same error without trying again.
        """
        while self._failures < _ATTEMPTS:
            try:
                endpoint = self._request(START)
            except HostError as error:
                self._failures += 1
                self._last_error = str(error)
            else:
                self._failures = 0
                return endpoint
        raise HostError(self._last_error)

    def stop_node(self) -> None:
        """Stop the node. If that fails, stop its host process instead."""
        with suppress(HostError):
            self._request(STOP)

    def close(self) -> None:
        """Stop the host process, if it is running."""
        host, self._host = self._host, None
        if host is not None:
            host.close()

    def _request(self, request: str) -> str:
        if self._host is None:
            self._host = _HostProcess(self._environment)
        try:
            return self._host.request(request)
        except BaseException:
            # After an interruption, a late response would be taken for the next one.
            self.close()
            raise
